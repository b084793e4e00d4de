// WebKitGTK for browser.js. Puppeteer cannot drive it, so this offers the few calls that its tests
// need over plain WebDriver: one tab, which loads a page and evaluates scripts, without a console.

import { spawn } from "node:child_process";
import { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

const PORT = 4444;

const COLLECT_ERRORS = `window.uncaught = [];
  addEventListener("error", (event) => uncaught.push(event.message));
  addEventListener("unhandledrejection", (event) => uncaught.push(String(event.reason)));`;

// The driver may return before the page's modules have run. This also reports a module that fails.
const AWAIT_MODULES = `Promise.all([...document.querySelectorAll("script[type=module][src]")].map((it) => import(it.src))).then(() => {})`;

const EVALUATE = `const [script, done] = arguments;
  Promise.resolve(script).then(eval)
    .then((value) => ({ value }), (error) => ({ failure: error + "\\n" + error.stack }))
    .then((outcome) => done(JSON.stringify({ ...outcome, uncaught: uncaught.splice(0) })));`;

async function request(method, path, body) {
  const response = await fetch(`http://127.0.0.1:${PORT}${path}`, { method, body: JSON.stringify(body) });
  const { value } = await response.json();
  if (!response.ok) throw new Error(`${value.error}: ${value.message}`);
  return value;
}

async function waitForDriver() {
  for (const deadline = Date.now() + 60_000; ; await sleep(100)) {
    try {
      return await request("GET", "/status");
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

export async function launchWebKit() {
  // It has no headless mode. The process group holds the X server, the driver and the browser.
  const driver = spawn("xvfb-run", ["--auto-servernum", "WebKitWebDriver", `--port=${PORT}`], { detached: true, stdio: "ignore" });
  process.on("exit", () => process.kill(-driver.pid));
  await waitForDriver();
  const { sessionId, capabilities } = await request("POST", "/session", { capabilities: { alwaysMatch: { timeouts: { script: 120_000 } } } });
  const session = `/session/${sessionId}`;
  const page = Object.assign(new EventEmitter(), {
    async goto(url) {
      await request("POST", `${session}/url`, { url });
      await request("POST", `${session}/execute/sync`, { script: COLLECT_ERRORS, args: [] });
      await page.evaluate(AWAIT_MODULES);
    },
    async evaluate(script) {
      const { value, failure, uncaught } = JSON.parse(await request("POST", `${session}/execute/async`, { script: EVALUATE, args: [script] }));
      for (const error of uncaught) page.emit("pageerror", error);
      if (failure) throw new Error(failure);
      return value;
    },
  });
  return {
    version: () => `WebKitGTK/${capabilities.browserVersion}`,
    newPage: () => page,
    close: () => request("DELETE", session),
  };
}
