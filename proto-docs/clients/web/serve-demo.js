// Serves the demo, after `./build`.
//
//   node serve-demo.js                 `make demo`: on loopback only, and without a service
//   node serve-demo.js PROGRAM [IP]    `make demo-wifi`: also on the local network, with an instance
//                                      of PROGRAM that admits the page at each address
//
// Without IP, the local network is every private IPv4 address of this machine.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { networkInterfaces, tmpdir } from "node:os";
import { extname, join } from "node:path";
import { createInterface } from "node:readline";

const LOOPBACK = "127.0.0.1";
const PAGE_PORT = 8000;
/** The demo joins this port on the host that it was loaded from. */
const CHAIN_PORT = 8081;
const PRIVATE_IP = /^(10|172\.(1[6-9]|2\d|3[01])|192\.168)\./;
/** Other people may be on the network, so no other file of the checkout is served. */
const SERVED_PATH = /^\/(demo|dist|dist\/engine)\/[\w-]+\.(html|css|js|wasm)$/;
const TYPES = { ".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".wasm": "application/wasm" };

const origin = (ip) => `http://${ip}:${PAGE_PORT}`;

function fail(message) {
  console.error(message);
  process.exit(1);
}

async function respond(request, response) {
  const path = request.url.replace(/\?.*/, "").replace(/^\/demo\/$/, "/demo/index.html");
  // A phone's user need only type the address.
  if (path === "/" || path === "/demo") return response.writeHead(302, { location: "/demo/" }).end();
  const body = SERVED_PATH.test(path) && (await readFile(join(import.meta.dirname, path)).catch(() => null));
  if (!body) return response.writeHead(404).end();
  response.writeHead(200, { "content-type": TYPES[extname(path)], "cache-control": "no-cache" }).end(body);
}

async function serve(ip) {
  const server = createServer(respond).listen(PAGE_PORT, ip);
  await once(server, "listening").catch((error) => fail(`Cannot serve the demo: ${error.message}`));
}

/** Returns the addresses to offer to other devices, each with the name of its interface. */
function localNetwork(wanted) {
  const all = Object.entries(networkInterfaces()).flatMap(([name, addresses]) =>
    addresses.filter((it) => it.family === "IPv4" && !it.internal).map(({ address }) => ({ name, address })),
  );
  const chosen = all.filter(({ address }) => (wanted ? address === wanted : PRIVATE_IP.test(address)));
  if (chosen.length > 0) return chosen;
  const known = all.map(({ address }) => address).join(", ") || "none";
  return fail(
    `This machine has no ${wanted ? `address ${wanted}` : "private IPv4 address"} on a network (it has: ${known}).\n` +
      "Connect it to the Wi-Fi, or choose one of its addresses: make demo-wifi WIFI_IP=ADDRESS",
  );
}

/** Resolves once the instance listens. From then on, this process ends when the instance does. */
function startInstance(program, ips) {
  const data = mkdtempSync(join(tmpdir(), "emnetchain-demo-"));
  process.on("exit", () => rmSync(data, { recursive: true, force: true }));
  const flags = [
    ["--chain-addr", [LOOPBACK, ...ips].map((ip) => `${ip}:${CHAIN_PORT}`).join()],
    // Only legacy clients use the repair server, so any port will do.
    ["--dis-addr", `${LOOPBACK}:0`],
    ["--web-origins", ["loopback", ...ips.map(origin)].join()],
    ["--data-dir", data],
  ];
  const instance = spawn(program, flags.flat(), { stdio: ["ignore", "pipe", "inherit"] });
  instance.on("error", (error) => fail(`Cannot start the instance: ${error.message}`));
  instance.on("exit", (code) => process.exit(code ?? 1));
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => instance.kill());
  return new Promise((resolve) => createInterface({ input: instance.stdout }).once("line", resolve));
}

const [program, wantedIp] = process.argv.slice(2);
if (program) {
  const network = localNetwork(wantedIp);
  const ips = network.map(({ address }) => address);
  await Promise.all([LOOPBACK, ...ips].map(serve));
  await startInstance(program, ips);
  console.log(`\nOn this machine, open ${origin(LOOPBACK)}/demo/`);
  for (const { name, address } of network) console.log(`On a phone, open ${origin(address)}/demo/ (interface ${name})`);
  console.log(`Anybody on that network can join. A firewall must admit TCP ${PAGE_PORT} and ${CHAIN_PORT}, and UDP 3478.`);
} else {
  await serve(LOOPBACK);
  console.log(`Open ${origin(LOOPBACK)}/demo/`);
  console.log("The page needs the service. If it is not running, start it in another terminal: cargo run -- dev");
}
console.log("Press Ctrl-C to stop.");
