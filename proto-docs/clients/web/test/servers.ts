// The servers of the tests in Node.js. All of them listen on loopback.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdtempDisposableSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import type { Duplex } from "node:stream";
import { after } from "node:test";

const HOST = "127.0.0.1";

/** Writes ca.pem, and the cert.pem and key.pem that it certifies. */
function makeCertificates(directory: string): void {
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
  for (const rest of [
    "-subj /CN=private-ca -keyout ca.key -out ca.pem",
    `-subj /CN=service -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:${HOST} -addext basicConstraints=CA:FALSE`,
  ]) {
    execFileSync("openssl", `${request} ${rest}`.split(" "), { cwd: directory, stdio: "pipe" });
  }
  chmodSync(`${directory}/key.pem`, 0o600);
}

export interface Service extends AsyncDisposable {
  /** Takes both ws:// and wss://. */
  port: number;
}

export async function startService(program: string, directory: string, moreFlags = ""): Promise<Service> {
  makeCertificates(directory);
  const flags = `--chain-addr ${HOST}:0 --dis-addr ${HOST}:0 --udp-addr ${HOST}:0 --http-addr off --client-tls-cert cert.pem --client-tls-key key.pem ${moreFlags}`;
  const child = spawn(program, flags.trim().split(" "), { cwd: directory, env: {}, stdio: ["ignore", "pipe", "pipe"] });
  const exited = once(child, "exit");
  let port = 0;
  for await (const line of createInterface(child.stdout)) {
    port = Number(/EMNetChain Server listening on .*:(\d+)/.exec(line)?.[1] ?? 0);
    if (port) break;
  }
  if (!port) assert.fail((await child.stderr.toArray()).join(""));
  child.stdout.resume();
  child.stderr.resume();
  return {
    port,
    async [Symbol.asyncDispose]() {
      child.kill("SIGKILL");
      await exited;
    },
  };
}

/** Starts the service of a test file, which stops after its last test. The directory has its certificates. */
export async function startSharedService(): Promise<{ program: string; directory: { path: string }; service: Service }> {
  const program = process.env.EMNETCHAIN_BINARY ?? assert.fail("set EMNETCHAIN_BINARY to the service's program");
  const directory = mkdtempDisposableSync(`${tmpdir()}/emnetchain-`);
  const service = await startService(program, directory.path);
  after(async () => {
    await service[Symbol.asyncDispose]();
    directory.remove();
  });
  return { program, directory, service };
}

async function listen(server: net.Server): Promise<number> {
  await once(server.listen(0, HOST), "listening");
  return (server.address() as net.AddressInfo).port;
}

/**
 * Two ways to the service, which count their connections: an address that leads there directly,
 * and an HTTP proxy that leads there whatever it is asked for.
 */
export class Routes implements Disposable {
  address = "";
  proxyUrl = "";
  direct = 0;
  proxied = 0;
  /** The connections of which neither side has closed. */
  open = 0;
  /** Sees what the service sends. If it returns true, nothing more reaches that client. */
  withholds: (chunk: Buffer) => boolean = () => false;
  readonly #sockets = new Set<Duplex>();
  readonly #front = net.createServer();
  readonly #proxy = http.createServer();

  static async to({ port }: Service): Promise<Routes> {
    const routes = new Routes();
    routes.#front.on("connection", (client) => {
      routes.direct++;
      routes.#splice(client, port);
    });
    routes.#proxy.on("connect", (_, client) => {
      routes.proxied++;
      client.write("HTTP/1.1 200 OK\r\n\r\n");
      routes.#splice(client, port);
    });
    routes.address = `${HOST}:${String(await listen(routes.#front))}`;
    routes.proxyUrl = `http://${HOST}:${String(await listen(routes.#proxy))}`;
    return routes;
  }

  #splice(client: Duplex, port: number): void {
    const server = net.connect({ host: HOST, port, noDelay: true });
    this.open++;
    void Promise.race([once(client, "close"), once(server, "close")]).catch(() => undefined).then(() => this.open--);
    server.on("data", (chunk: Buffer) => {
      if (this.withholds(chunk)) client.cork();
    });
    for (const [from, to] of [[client, server], [server, client]] as const) {
      this.#sockets.add(from);
      from.on("error", () => to.destroy()).pipe(to);
    }
  }

  /** Breaks the connections that are open. */
  cut(): void {
    for (const socket of this.#sockets) socket.destroy();
    this.#sockets.clear();
  }

  [Symbol.dispose](): void {
    this.#front.close();
    this.#proxy.close();
    this.cut();
  }
}
