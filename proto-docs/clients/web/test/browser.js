// A real browser for the tests in tests/network/web: `node browser.js chromium|firefox|webkit DIRECTORY`.
//
// It serves the directory on port 8000, unless that is "". Each line of input is a command, {id, tab, op, argument},
// and is answered by {id, value} or {id, error}. What a page logs as JSON is printed with its tab.
// Below /~POLICY/, the files have that content security policy.

import { execSync } from "node:child_process";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname, join } from "node:path";
import { createInterface } from "node:readline";
import { gzipSync } from "node:zlib";

import puppeteer from "puppeteer-core";

import { launchWebKit } from "./webkit.js";

const TYPES = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".wasm": "application/wasm" };

const [kind, root] = process.argv.slice(2);
const print = (object) => console.log(JSON.stringify(object));

const server = createServer(async (request, response) => {
  const { pathname } = new URL(request.url, "http://any");
  const [, policy, path] = /^(?:\/~([^/]*))?(.*)/.exec(pathname.replace(/\/$/, "/index.html"));
  try {
    const body = gzipSync(await readFile(join(root, path)));
    response.writeHead(200, {
      "content-type": TYPES[extname(path)] ?? "text/plain",
      "content-encoding": "gzip",
      "cache-control": "max-age=600",
      "access-control-allow-origin": "*",
      ...(policy && { "content-security-policy": decodeURIComponent(policy) }),
    });
    response.end(body);
  } catch {
    response.writeHead(404).end();
  }
});
if (root) server.listen(8000);

const find = (names) => execSync(names.map((name) => `command -v ${name}`).join(" || "), { encoding: "utf8" }).trim();
const browser = kind === "webkit" ? await launchWebKit() : await puppeteer.launch({
  protocolTimeout: 120_000,
  timeout: 120_000,
  acceptInsecureCerts: true,
  defaultViewport: { width: 800, height: 340 },
  ...(kind === "firefox"
    ? { browser: "firefox", executablePath: find(["firefox-esr", "firefox"]) }
    : {
        executablePath: find(["chromium", "chromium-browser"]),
        pipe: true,
        args: ["--disable-gpu", "--disable-component-update", "--ignore-certificate-errors", ...(process.getuid() === 0 ? ["--no-sandbox"] : [])],
        // A user's hidden tab is throttled.
        ignoreDefaultArgs: ["--disable-background-timer-throttling", "--disable-backgrounding-occluded-windows", "--disable-renderer-backgrounding"],
      }),
});

const tabs = new Map();

/** Firefox has no command for it, so all of its processes stop. */
async function setFrozen(page, isFrozen) {
  if (kind === "firefox") return process.kill(-browser.process().pid, isFrozen ? "SIGSTOP" : "SIGCONT");
  page.session ??= await page.createCDPSession();
  await page.session.send("Page.setWebLifecycleState", { state: isFrozen ? "frozen" : "active" });
}

const operations = {
  async open(_, url, tab) {
    const page = await browser.newPage();
    page.on("console", (message) => {
      const text = message.text();
      print(text.startsWith("{") ? { tab, ...JSON.parse(text) } : { tab, log: text });
    });
    // Firefox reports its console's notes on WebSockets, WebRTC and blocked loads as errors of the page.
    const isNote = (error) => kind === "firefox" && / wss?:\/\/|WebRTC: ICE failed|^Error: (Security Error: Content at|Content-Security-Policy:)/.test(error);
    page.on("pageerror", (error) => print({ tab, [isNote(error) ? "log" : "uncaught"]: String(error) }));
    tabs.set(tab, page);
    await page.goto(url, { timeout: 60_000 });
  },
  evaluate: (page, script) => page.evaluate(script),
  reload: async (page) => void (await page.reload()),
  async visit(page, url) {
    await page.goto(url);
    await page.goBack();
  },
  async crash(page) {
    const [session, crashed] = [await page.createCDPSession(), new Promise((resolve) => page.once("error", resolve))];
    session.send("Page.crash").catch(() => undefined); // it is never answered
    await crashed;
    await page.reload();
  },
  permit: (page, name) => page.browserContext().setPermission(new URL(page.url()).origin, { permission: { name }, state: "granted" }),
  close: (page) => page.close(),
  show: (page) => page.bringToFront(),
  freeze: setFrozen,
  type: (page, text) => page.type("input", text),
  point: (page, [x, y]) => page.mouse.move(x, y),
  resize: (page, [width, height]) => page.setViewport({ width, height }),
  async screenshot(page, path) {
    await page.screenshot({ path });
  },
};

async function perform({ id, tab, op, argument }) {
  try {
    print({ id, value: (await operations[op](tabs.get(tab), argument, tab)) ?? null });
  } catch (error) {
    print({ id, error: error.stack ?? String(error) });
  }
}

print({ id: 0, value: await browser.version() });
for await (const line of createInterface({ input: process.stdin })) void perform(JSON.parse(line));
if (kind === "firefox") await setFrozen(null, false);
await browser.close();
process.exit();
