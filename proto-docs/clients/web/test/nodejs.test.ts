// The built package under the settings of a Node.js process. It needs openssl, and the service:
// `EMNETCHAIN_BINARY=/path/to/EMNetChain node --test test/nodejs.test.ts`.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, mkdtempDisposableSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { inspect, promisify } from "node:util";

import { join, type Node, type NodeEvent, type NodeEventMap } from "emnetchain";

import { Routes, startService, startSharedService } from "./servers.ts";

const PACKAGE = dirname(import.meta.dirname);
const TIMEOUT_MS = 90_000;
const PATIENTLY = { timeout: TIMEOUT_MS };
const PERMISSION = ["--permission", "--allow-worker", `--allow-fs-read=${PACKAGE}`];

const { program, directory, service } = await startSharedService();
const CA = `${directory.path}/ca.pem`;

/** How a program is started. `setup` is code that runs first. */
interface Launch {
  flags?: string[];
  env?: NodeJS.ProcessEnv;
  setup?: string;
}

/** Runs code in a new process, which must succeed and exit by itself. It has `url`, and `patiently` for `join`. */
function run(url: string, { flags = [], env = {}, setup = "" }: Launch, code: string) {
  const source = `
    import assert from "node:assert/strict";
    import dns from "node:dns";
    import fs from "node:fs";
    import http from "node:http";
    import tls from "node:tls";
    ${setup};
    const { join } = await import("emnetchain");
    const [url, patiently] = [${JSON.stringify(url)}, { signal: AbortSignal.timeout(${String(TIMEOUT_MS / 2)}) }];
    ${code}`;
  const options = { cwd: PACKAGE, env, timeout: TIMEOUT_MS };
  return promisify(execFile)(process.execPath, [...flags, "--input-type=module", "--eval", source], options);
}

function newRoom(scheme = "ws", address = `127.0.0.1:${String(service.port)}`): string {
  return `${scheme}://${address}/${crypto.randomUUID()}`;
}

/** Joins the room of a URL from this process, and bypasses its route. The node leaves after the test. */
async function joinDirectly(t: TestContext, url: string): Promise<Node> {
  const node = await join(`ws://127.0.0.1:${String(service.port)}${new URL(url).pathname}`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  t.after(() => node.leave().catch(() => undefined));
  return node;
}

async function next<Type extends NodeEvent["type"]>(node: Node, type: Type): Promise<NodeEventMap[Type]> {
  for await (const event of node) if (event.type === type) return event as NodeEventMap[Type];
  assert.fail(`the node has ended without ${type}`);
}

/** A megabyte is more than a socket may queue, so it passes only if the socket reports its progress. */
const TALK = `
  const [ada, bob] = [await join(url, patiently), await join(url, patiently)];
  await bob.sendTo(ada.id, new Uint8Array(1 << 20));
  for await (const event of ada) if (event.type === "message" && event.bytes.length === 1 << 20) break;
  await Promise.allSettled([ada.leave(), bob.leave()]);`;

const TRUST = `tls.setDefaultCACertificates([fs.readFileSync("${CA}", "utf8")])`;
const UNDICI = `const undici = await import("undici")`;

const nodeProxies: Record<string, (proxy: string) => Launch> = {
  "--use-env-proxy": (proxy) => ({ flags: ["--use-env-proxy"], env: { HTTP_PROXY: proxy, HTTPS_PROXY: proxy } }),
  NODE_USE_ENV_PROXY: (proxy) => ({ env: { NODE_USE_ENV_PROXY: "1", HTTP_PROXY: proxy, HTTPS_PROXY: proxy } }),
  "http.setGlobalProxyFromEnv": (proxy) => ({ setup: `http.setGlobalProxyFromEnv({ http_proxy: "${proxy}", https_proxy: "${proxy}" })` }),
};

const customProxies: Record<string, (proxy: string) => Launch> = {
  "a global ProxyAgent": (proxy) => ({ setup: `${UNDICI}; undici.setGlobalDispatcher(new undici.ProxyAgent("${proxy}"))` }),
  "an interceptor of the global dispatcher": (proxy) => ({
    setup: `${UNDICI}; const agent = new undici.ProxyAgent("${proxy}");
      undici.setGlobalDispatcher(undici.getGlobalDispatcher().compose(() => agent.dispatch.bind(agent)))`,
  }),
  "the later of two proxy settings": (proxy) => ({
    flags: ["--use-env-proxy"],
    env: { HTTP_PROXY: proxy, NO_PROXY: "127.0.0.1" },
    setup: `http.setGlobalProxyFromEnv({ http_proxy: "${proxy}", no_proxy: "other.test" })`,
  }),
  "a dispatcher that overrides NO_PROXY": (proxy) => ({
    flags: ["--use-env-proxy"],
    env: { HTTP_PROXY: proxy, NO_PROXY: "127.0.0.1" },
    setup: `${UNDICI}; undici.setGlobalDispatcher(new undici.EnvHttpProxyAgent({ noProxy: "" }))`,
  }),
};

function trusting(launch: Launch): Launch {
  return { ...launch, setup: `${launch.setup ?? ""}; ${TRUST}` };
}

describe("proxies", () => {
  for (const [name, launch] of Object.entries({ ...nodeProxies, ...customProxies })) {
    test(`every connection obeys ${name}`, PATIENTLY, async () => {
      using routes = await Routes.to(service);
      const { env, ...rest } = launch(routes.proxyUrl);
      await run(newRoom("wss", routes.address), { ...rest, env: { ...env, NODE_EXTRA_CA_CERTS: CA } }, TALK);
      assert.deepEqual([routes.direct, routes.proxied > 0], [0, true]);
    });
  }

  const exemptions: Record<string, (proxy: string) => Launch> = {
    "with NO_PROXY": (proxy) => ({ flags: ["--use-env-proxy"], env: { HTTP_PROXY: proxy, NO_PROXY: "127.0.0.1" } }),
    "without --use-env-proxy": (proxy) => ({ env: { HTTP_PROXY: proxy } }),
    "with a dispatcher that replaces the proxy": (proxy) => ({
      env: { NODE_USE_ENV_PROXY: "1", HTTP_PROXY: proxy },
      setup: `${UNDICI}; undici.setGlobalDispatcher(new undici.Agent())`,
    }),
  };
  for (const [name, launch] of Object.entries(exemptions)) {
    test(`a node connects directly ${name}`, PATIENTLY, async () => {
      using routes = await Routes.to(service);
      await run(newRoom("ws", routes.address), launch(routes.proxyUrl), "await (await join(url, patiently)).leave()");
      assert.deepEqual([routes.direct > 0, routes.proxied], [true, 0]);
    });
  }

  test("a node that reconnects obeys a proxy that was set after its join", PATIENTLY, async (t) => {
    using routes = await Routes.to(service);
    const code = `
      const node = await join(url, patiently);
      http.setGlobalProxyFromEnv({ https_proxy: "${routes.proxyUrl}" });
      console.log("set");
      await process.stdin.toArray();
      await node.leave();`;
    const running = run(newRoom("wss", routes.address), { env: { NODE_EXTRA_CA_CERTS: CA } }, code);
    t.after(() => running.child.kill());
    await Promise.race([running, new Promise((resolve) => running.child.stdout?.once("data", resolve))]);
    // On a busy machine, the settings may come too late for one dial.
    const isProxied = (): void => {
      if (routes.proxied === 0) routes.cut();
      assert.notEqual(routes.proxied, 0);
    };
    await t.waitFor(isProxied, { interval: 2000, timeout: TIMEOUT_MS / 2 });
    running.child.stdin?.end();
    await running;
  });
});

describe("trust", { concurrency: 2 }, () => {
  const refusals: Record<string, Launch> = {
    "by default": {},
    "after tls.setDefaultCACertificates has dropped its CA": { env: { NODE_EXTRA_CA_CERTS: CA }, setup: `tls.setDefaultCACertificates(tls.getCACertificates("bundled"))` },
  };
  for (const [name, launch] of Object.entries(refusals)) {
    test(`the error names a certificate that is not trusted ${name}`, PATIENTLY, async () => {
      const code = `
        const error = await join(url).then((node) => node.leave(), (error) => error);
        assert.equal(error?.code, "unavailable");
        assert.match(error.message, /certificate is not trusted.*NODE_EXTRA_CA_CERTS/);
        assert.equal(error.cause.code, "UNABLE_TO_VERIFY_LEAF_SIGNATURE");`;
      await run(newRoom("wss"), launch, code);
    });
  }

  const ways: Record<string, Launch> = {
    NODE_EXTRA_CA_CERTS: { env: { NODE_EXTRA_CA_CERTS: CA } },
    "--use-system-ca": { flags: ["--use-system-ca"], env: { SSL_CERT_FILE: CA } },
    "--use-openssl-ca": { flags: ["--use-openssl-ca"], env: { SSL_CERT_FILE: CA } },
    "tls.setDefaultCACertificates": { setup: TRUST },
    "NODE_TLS_REJECT_UNAUTHORIZED, set from code": { setup: `process.env.NODE_TLS_REJECT_UNAUTHORIZED = "0"` },
    "a global Agent": { setup: `${UNDICI}; undici.setGlobalDispatcher(new undici.Agent({ connect: { ca: fs.readFileSync("${CA}") } }))` },
    "a replaced tls.connect": { setup: `const { connect } = tls; tls.connect = (options) => connect({ ...options, ca: fs.readFileSync("${CA}") })` },
  };
  for (const [name, launch] of Object.entries(ways)) {
    test(`a node trusts a private CA by ${name}`, PATIENTLY, async () => {
      await run(newRoom("wss"), launch, "await (await join(url, patiently)).leave()");
    });
  }

  test("a node obeys --tls-max-v1.2, which the service refuses", PATIENTLY, async () => {
    const code = `
      const error = await join(url).then((node) => node.leave(), (error) => error);
      assert.match(error?.cause.code, /^ERR_SSL_/);`;
    await run(newRoom("wss"), { flags: ["--tls-max-v1.2"], env: { NODE_EXTRA_CA_CERTS: CA } }, code);
  });

  test("the doctor says how Node.js trusts a private CA", PATIENTLY, async () => {
    await assert.rejects(promisify(execFile)(program, ["doctor", newRoom("wss")]), { stdout: /NODE_EXTRA_CA_CERTS/ });
  });
});

describe("permissions", () => {
  const denials: Record<string, Launch> = {
    "without --allow-net": { flags: PERMISSION },
    "after process.permission.drop": { flags: [...PERMISSION, "--allow-net"], setup: `process.permission.drop("net")` },
  };
  for (const [name, launch] of Object.entries(denials)) {
    for (const host of ["127.0.0.1", "localhost"]) {
      test(`a join of ${host} is denied ${name}`, PATIENTLY, async () => {
        using routes = await Routes.to(service);
        const code = `
          const error = await join(url, patiently).then((node) => node.leave(), (error) => error);
          assert.equal(error?.code, "forbidden");
          assert.match(error.message, /--allow-net/);
          assert.equal(error.cause.code, "ERR_ACCESS_DENIED");`;
        await run(newRoom("ws", routes.address.replace("127.0.0.1", host)), launch, code);
        assert.equal(routes.direct, 0);
      });
    }
  }

  test("a join names the missing --allow-worker", PATIENTLY, async () => {
    const code = `
      const error = await join(url).catch((error) => error);
      assert.match(error.message, /--allow-worker/);
      assert.equal(error.cause.code, "ERR_ACCESS_DENIED");`;
    await run(newRoom(), { flags: PERMISSION.filter((flag) => flag !== "--allow-worker") }, code);
  });

  for (const scope of ["folder", "file"]) {
    test(`a new identityFile needs permission only for its ${scope}`, PATIENTLY, async () => {
      const [folder, file] = [`${directory.path}/${scope}`, `${directory.path}/${scope}/bot.id`];
      mkdirSync(folder);
      const allowed = scope === "file" ? file : folder;
      const flags = [...PERMISSION, "--allow-net", `--allow-fs-read=${allowed}`, `--allow-fs-write=${allowed}`];
      const code = `
        const node = await join(url, { ...patiently, identityFile: "${file}" });
        console.log(node.key);
        await node.leave();`;
      const [first, second] = [await run(newRoom(), { flags }, code), await run(newRoom(), { flags }, code)];
      assert.equal(first.stdout, second.stdout);
      assert.equal(statSync(file).mode & 0o777, 0o600);
      writeFileSync(file, `\ufeff${readFileSync(file, "utf8")}`, "utf16le"); // as PowerShell saves it
      assert.equal((await run(newRoom(), { flags }, code)).stdout, first.stdout);
    });
  }

  test("an identityFile without permission is refused", PATIENTLY, async () => {
    const code = `
      const error = await join(url, { identityFile: "${directory.path}/denied.id" }).catch((error) => error);
      assert.deepEqual([error.code, error.cause.code], ["invalid", "ERR_ACCESS_DENIED"]);`;
    await run(newRoom(), { flags: [...PERMISSION, "--allow-net"] }, code);
  });

  test("the worker runs no module that NODE_OPTIONS preloads", PATIENTLY, async () => {
    const [module, log] = [`${directory.path}/preload.cjs`, `${directory.path}/threads`];
    writeFileSync(module, `require("node:fs").appendFileSync("${log}", require("node:worker_threads").threadId + "\\n")`);
    await run(newRoom(), { env: { NODE_OPTIONS: `--require ${module}` } }, "await (await join(url, patiently)).leave()");
    assert.equal(readFileSync(log, "utf8"), "0\n");
  });
});

describe("a blocked thread", () => {
  const launches: typeof nodeProxies = {
    "no proxy": () => ({}),
    "an import of undici": () => ({ setup: UNDICI }),
    ...nodeProxies,
    "--permission": () => ({ flags: [...PERMISSION, "--allow-net", `--allow-fs-read=${CA}`] }),
  };
  for (const [name, launch] of Object.entries(launches)) {
    test(`its node receives and reconnects with a private CA and ${name}`, PATIENTLY, async (t) => {
      using routes = await Routes.to(service);
      const url = newRoom("wss", routes.address);
      const peer = await joinDirectly(t, url);
      // The read blocks the thread until the test ends the input.
      const code = `
        const node = await join(url, { ...patiently, graceMs: 30_000 });
        await node.broadcast("blocking");
        fs.readFileSync(0);
        for await (const event of node) if (event.text === "after") break;
        await node.leave().catch(() => undefined);`;
      const running = run(url, trusting(launch(routes.proxyUrl)), code);
      t.after(() => running.child.kill());
      const { from } = await Promise.race([next(peer, "message"), running.then(() => assert.fail("it has exited"))]);
      assert.ok(from);
      await peer.sendTo(from, "before");
      await peer.flushTo(from);
      routes.cut();
      await peer.sendTo(from, "after");
      await peer.flushTo(from);
      running.child.stdin?.end();
      await running;
      assert.equal(name in nodeProxies ? routes.direct : routes.proxied, 0);
    });
  }
});

describe("a thread that never returns to its event loop", () => {
  test("a send that has resolved is delivered", PATIENTLY, async (t) => {
    const url = newRoom();
    const peer = await joinDirectly(t, url);
    const code = `
      await using node = await join(url, patiently);
      for (const text of ["one", "two", "three"]) await node.broadcast(text);
      fs.readFileSync(0);`;
    const running = run(url, {}, code);
    t.after(() => running.child.kill());
    for (const text of ["one", "two", "three"]) assert.equal((await next(peer, "message")).text, text);
    running.child.stdin?.end();
    await running;
  });

  test("a flood of unreliable messages takes bounded memory, flows on, and costs no membership", PATIENTLY, async (t) => {
    const url = newRoom();
    const peer = await joinDirectly(t, url);
    const seen = new Set<string>();
    peer.addEventListener("left", ({ why }) => seen.add(String(why)));
    peer.addEventListener("message", ({ bytes }) => seen.add(bytes[0] ? "late" : "early"));
    // It outlasts the time after which a silent member is reported.
    const code = `
      await using node = await join(url, patiently);
      await node.linked();
      const [data, start, before] = [new Uint8Array(1000), performance.now(), process.memoryUsage.rss()];
      for (let elapsed = 0; elapsed < 8000; elapsed = performance.now() - start) node.broadcastUnreliable(data.fill(elapsed > 6000, 0, 1));
      assert.ok(process.memoryUsage.rss() - before < 200e6);`;
    await run(url, {}, code);
    await t.waitFor(() => assert.deepEqual(seen, new Set(["early", "late", "left"])), { timeout: TIMEOUT_MS / 2 });
  });
});

test("sends to a frozen member wait once its queue is full, and an aborted one is not sent", PATIENTLY, async (t) => {
  // At the relay's default rate, a full queue takes nine seconds.
  using folder = mkdtempDisposableSync(`${directory.path}/quick-`);
  await using quick = await startService(program, folder.path, "--relay-link-rate-max 1Gbit --relay-rate-max 1Gbit");
  const url = newRoom("ws", `127.0.0.1:${String(quick.port)}`);
  await using node = await join(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  const code = `
    await using node = await join(url, { ...patiently, graceMs: 30_000 });
    let count = 0;
    for await (const event of node) if (event.type === "message" && ++count && event.text === "end") break;
    console.log(count);`;
  const running = run(url, {}, code);
  t.after(() => running.child.kill("SIGKILL"));
  await node.linked();
  await t.waitFor(() => assert.equal(node.members.size, 2), { timeout: TIMEOUT_MS / 2 });
  const id = [...node.members.keys()][1] ?? assert.fail();
  await node.sendTo(id, "first");
  await node.flushTo(id);
  running.child.kill("SIGSTOP");
  const send = (size: number) => node.sendTo(id, new Uint8Array(size), { signal: AbortSignal.timeout(1000) }).then(() => true, () => false);
  let accepted = 0;
  while (accepted < 200 && (await send(64 << 10))) accepted++;
  // The engine's 10 MiB, and the page's 512 KiB.
  assert.ok(accepted <= 168, String(accepted));
  assert.equal(await send(1), false);
  running.child.kill("SIGCONT");
  await node.sendTo(id, "end");
  assert.equal((await running).stdout, `${String(accepted + 2)}\n`);
});

describe("the nodes of a process", () => {
  const COUNT_WORKERS = `const workers = []; process.on("worker", (worker) => workers.push(worker))`;
  const HEAR = `const hear = async (node) => { for await (const event of node) if (event.type === "message") return event.text; };`;

  test("share a worker, which outlasts each of them and ends with the last", PATIENTLY, async () => {
    const code = `${HEAR}
      const [ada, bob, cy] = await Promise.all([0, 1, 2].map((room) => join(url + (room >> 1), patiently)));
      await cy.leave();
      await assert.rejects(join(url, { name: "x".repeat(33) }), { code: "bad_message" });
      await ada.broadcast("still here");
      assert.deepEqual([await hear(bob), workers.length], ["still here", 1]);
      const exited = new Promise((resolve) => workers[0].once("exit", resolve));
      await Promise.allSettled([ada.leave(), bob.leave()]);
      await exited;
      await (await join(url, patiently)).leave();`;
    await run(newRoom(), { setup: COUNT_WORKERS }, code);
  });

  test("outlast the crash of one node's engine", PATIENTLY, async () => {
    // A call without its text throws inside the engine's interface, as a panic does.
    const code = `${HEAR}
      const [ada, bob, cy] = [await join(url, patiently), await join(url, patiently), await join(url + 2, patiently)];
      const { postMessage } = MessagePort.prototype;
      MessagePort.prototype.postMessage = function (message) { postMessage.call(this, { ...message, call: null }); };
      const spoilt = cy.flush();
      MessagePort.prototype.postMessage = postMessage;
      await assert.rejects(spoilt, { code: "failed", message: /the node has crashed/ });
      await ada.broadcast("still here");
      assert.equal(await hear(bob), "still here");
      await Promise.allSettled([ada.leave(), bob.leave()]);`;
    await run(newRoom(), {}, code);
  });

  test("all flush when the process exits", PATIENTLY, async (t) => {
    const url = newRoom();
    const peers = [await joinDirectly(t, `${url}0`), await joinDirectly(t, `${url}1`)];
    const code = `
      const nodes = [await join(url + 0, patiently), await join(url + 1, patiently)];
      for (const text of ["first", "last"]) for (const node of nodes) await node.broadcast(text);
      process.exit();`;
    await run(url, {}, code);
    for (const peer of peers) for (const text of ["first", "last"]) assert.equal((await next(peer, "message")).text, text);
  });
});

describe("a send that resolves although the service has ended its node", () => {
  const endings = {
    flush: `await assert.rejects(node.flush(), { code: /^(ended|lost)$/, message: /removed/i })`,
    leave: `await new Promise((resolve) => node.addEventListener("close", resolve));
      await assert.rejects(node.leave(), { code: "lost", messages: 1, message: /removed/i })`,
    "the exit": `process.on("exit", () => process.reallyExit(process.exitCode === 1 ? 0 : 1)); process.exit()`,
  };
  for (const [name, ending] of Object.entries(endings)) {
    test(`is reported by ${name}`, PATIENTLY, async (t) => {
      const url = newRoom();
      const host = await joinDirectly(t, url);
      // The blocked thread does not learn of the removal before it sends.
      const code = `
        const node = await join(url, patiently);
        await node.broadcast("first");
        fs.readFileSync(0);
        await node.broadcast("too late");
        ${ending}`;
      using routes = await Routes.to(service);
      const running = run(url.replace(new URL(url).host, routes.address), {}, code);
      t.after(() => running.child.kill());
      await host.removeMember((await next(host, "message")).from);
      await t.waitFor(() => assert.equal(routes.open, 0), { timeout: TIMEOUT_MS / 2 });
      running.child.stdin?.end();
      await running;
    });
  }
});

test("a join dials one of its URLs while its engine compiles, and keeps that connection", PATIENTLY, async (t) => {
  using first = await Routes.to(service);
  using second = await Routes.to(service);
  const url = newRoom("ws", first.address);
  const setup = `const { compile } = WebAssembly; WebAssembly.compile = async (bytes) => (await process.stdin.toArray(), compile(bytes))`;
  const running = run(`${url},${url.replace(first.address, second.address)}`, { setup }, "await (await join(url, patiently)).leave()");
  t.after(() => running.child.kill());
  await t.waitFor(() => assert.equal(first.direct + second.direct, 1), { timeout: TIMEOUT_MS / 2 });
  running.child.stdin?.end();
  await running;
  assert.equal(first.direct + second.direct, 1);
});

describe("await using", () => {
  test("leaves at the end of the block", PATIENTLY, async (t) => {
    const url = newRoom();
    const peer = await joinDirectly(t, url);
    await run(url, {}, "{ await using node = await join(url, patiently); }");
    assert.equal((await next(peer, "left")).why, "left");
  });

  test("keeps the identity of a node that has detached", PATIENTLY, async () => {
    const code = `
      let key;
      {
        await using node = await join(url, patiently);
        key = node.key;
        await node.detach();
      }
      await using node = await join(url, patiently);
      assert.equal(node.key, key);`;
    await run(newRoom(), {}, code);
  });
});

describe("a join that is aborted after the service has admitted it", () => {
  /** Aborts once the service has sent a message of this name, which the node never gets. */
  async function abortJoin(url: string, routes: Routes, name = "MEMBER"): Promise<void> {
    const abort = new AbortController();
    routes.withholds = (chunk) => {
      if (chunk.includes(`"${name}"`)) abort.abort();
      return abort.signal.aborted;
    };
    await assert.rejects(join(url, { graceMs: 30_000, signal: abort.signal }), { name: "AbortError" });
    routes.withholds = () => false;
  }

  for (const name of ["WELCOME", "MEMBER"]) {
    test(`leaves while it waits for ${name}`, PATIENTLY, async (t) => {
      using routes = await Routes.to(service);
      const url = newRoom("ws", routes.address);
      const peer = await joinDirectly(t, url);
      await abortJoin(url, routes, name);
      assert.equal((await next(peer, "left")).why, "left");
    });
  }

  test("keeps the id of a node that has detached", PATIENTLY, async () => {
    using routes = await Routes.to(service);
    const url = newRoom("ws", routes.address);
    const first = await join(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    await first.detach();
    await abortJoin(url, routes);
    await using again = await join(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    assert.equal(again.id, first.id);
  });
});

test("a huge argument is refused within a second, and without a copy", PATIENTLY, async () => {
  // Neither zeros nor a repeated string take memory until they are copied.
  const code = `
    await using node = await join(url, patiently);
    const [bytes, text] = [new Uint8Array(2 ** 30), "x".repeat(2 ** 28)];
    const payloads = [bytes, bytes.buffer, text, { json: [{ text }] }, { json: bytes }];
    const calls = {
      too_large: [
        ...payloads.flatMap((data) => [() => node.broadcast(data), () => node.setState(0, 0, data)]),
        () => node.setData(text),
        () => node.removeMember("n7", { reason: text }),
      ],
      invalid: [
        () => node.sendTo(text, ""),
        () => join(text),
        ...["room", "identityFile", "name", "data", "token"].map((name) => () => join(url, { [name]: text })),
      ],
    };
    for (const [code, list] of Object.entries(calls)) {
      for (const call of list) {
        const [start, { maxRSS }] = [process.threadCpuUsage(), process.resourceUsage()];
        await assert.rejects(call, { code });
        const { user, system } = process.threadCpuUsage(start);
        assert.ok(user + system < 1e6 && process.resourceUsage().maxRSS - maxRSS < 128 * 1024, String(call));
      }
    }`;
  await run(newRoom(), {}, code);
});

test("the older of two processes with one identityFile learns the cause of its end", PATIENTLY, async () => {
  const [url, identityFile] = [newRoom(), `${directory.path}/shared.id`];
  const older = await join(url, { identityFile, signal: AbortSignal.timeout(TIMEOUT_MS) });
  await run(url, {}, `await (await join(url, { ...patiently, identityFile: "${identityFile}" })).leave()`);
  await assert.rejects(next(older, "message"), { code: "taken_over", message: /same secret file or identity file/ });
});

describe("process.exit", () => {
  const SEND = `
    const node = await join(url, patiently);
    await node.linked();
    for (let count = 0; count < 200; count++) await node.broadcast(new Uint8Array(2000));`;

  for (const ending of ["process.exit(0)", "void node.leave(); process.exit()"]) {
    test(`${ending} delivers the last messages, and leaves`, PATIENTLY, async (t) => {
      const url = newRoom();
      const peer = await joinDirectly(t, url);
      const left = new Promise<NodeEventMap["left"]>((resolve) => peer.addEventListener("left", resolve));
      let received = 0;
      peer.addEventListener("message", () => received++);
      assert.equal((await run(url, {}, `${SEND} ${ending}`)).stderr, "");
      assert.equal((await left).why, "left");
      await t.waitFor(() => assert.equal(received, 200), { timeout: TIMEOUT_MS / 2 });
    });
  }

  const losses = {
    "a message is lost": `await node.sendTo(other.id, "unwanted")`,
    "a flush that nobody awaits has taken the error": `await node.sendTo(other.id, "unwanted"); void node.flush()`,
    "a Blob is unread": `void node.broadcast(new Blob(["late"]))`,
  };
  for (const [name, send] of Object.entries(losses)) {
    test(`it fails if ${name}`, PATIENTLY, async (t) => {
      const url = newRoom();
      const other = await join(url, { receive: false, signal: AbortSignal.timeout(TIMEOUT_MS) });
      t.after(() => other.leave());
      const code = `const [node, other] = [await join(url, patiently), { id: "${other.id}" }]; await node.linked(); ${send}; process.exit(0)`;
      await assert.rejects(run(url, {}, code), { code: 1, stderr: /emnetchain: at exit/ });
    });
  }

  test("it keeps the exit code, and the identity in a file", PATIENTLY, async () => {
    const url = newRoom();
    const start = `console.log((await join(url, { ...patiently, identityFile: "${directory.path}/exit.id" })).id);`;
    const { stdout } = await run(url, {}, `${start} process.exit()`);
    await assert.rejects(run(url, {}, `${start} process.exit(3)`), { code: 3, stdout });
  });
});

test("console.log shows the fields of a node, its state and its events", PATIENTLY, async (t) => {
  const url = newRoom();
  const [ada, bob] = [await joinDirectly(t, url), await joinDirectly(t, url)];
  await bob.sendTo(ada.id, "hello");
  const event = await next(ada, "message");
  assert.ok(event instanceof Event);
  assert.match(inspect(event), new RegExp(`^Event {\\s+type: 'message',.*from: '${bob.id}'.*text: 'hello'`, "s"));
  assert.match(inspect(ada), new RegExp(`^Node {\\s+id: '${ada.id}',.*members: Map.*text: ''`, "s"));
  assert.equal(inspect({ ada }, { depth: 0 }), "{ ada: [Node] }");
});
