// Gives a thread of Node.js the globals of a web worker, as far as ../worker.ts uses them.

import { MessageChannel, type MessagePort, parentPort, type Transferable, workerData } from "node:worker_threads";

import type { Bytes } from "../payload.js";
import type { DialRequest, FromCaller, ToCaller } from "./dials.js";
import { adoptSettings, type Settings } from "./settings.js";
import { openPlainSocket, type PlainSocket } from "./websocket.js";

/** A calling thread that takes longer to report its settings is blocked, and its last ones apply. */
const SETTINGS_WAIT_MS = 250;

/** What the calling thread passes to the worker. exit.ts explains `port` and `hasExited`. */
export interface WorkerData {
  settings: Settings;
  port: MessagePort;
  hasExited: Int32Array;
}

const parent = parentPort as MessagePort;
const { settings, port: caller, hasExited } = workerData as WorkerData;
let latestSettings = settings;
process.on("exit", () => Atomics.store(hasExited, 0, 1));

/** A WebSocket that connects as one of the calling thread does. ../sockets.ts uses only these members. */
class CallerLikeSocket {
  static readonly CONNECTING = 0;
  static readonly OPEN = 1;
  static readonly CLOSED = 3;

  readonly url: string;
  readyState: number = CallerLikeSocket.CONNECTING;
  onopen?: (() => void) | null;
  onmessage?: ((event: { data: ArrayBuffer }) => void) | null;
  onclose?: ((event: { code: number; reason: string }) => void) | null;

  readonly #port: MessagePort;
  /** Set until the dial has begun. */
  #settingsTimer: NodeJS.Timeout | undefined;
  /** Stays unset if the calling thread holds the socket. */
  #ownSocket: PlainSocket | undefined;
  #unwrittenByCaller = 0;

  constructor(url: URL) {
    this.url = url.href;
    const { port1, port2 } = new MessageChannel();
    this.#port = port1.on("message", (message: FromCaller) => this.#handle(message));
    caller.postMessage({ type: "dial", port: port2 } satisfies DialRequest, [port2]);
    this.#settingsTimer = setTimeout(() => this.#dial(), SETTINGS_WAIT_MS);
  }

  get bufferedAmount(): number {
    return this.#ownSocket?.bufferedAmount ?? this.#unwrittenByCaller;
  }

  /** Takes the bytes' buffer. */
  send(bytes: Bytes): void {
    if (this.#ownSocket) {
      this.#ownSocket.send(bytes);
    } else {
      this.#unwrittenByCaller += bytes.length;
      this.#post({ type: "send", bytes }, [bytes.buffer]);
    }
  }

  close(): void {
    this.readyState = CallerLikeSocket.CLOSED;
    clearTimeout(this.#settingsTimer);
    this.#ownSocket?.close();
    this.#port.close();
  }

  #post(message: ToCaller, transfer: Transferable[] = []): void {
    this.#port.postMessage(message, transfer);
  }

  #dial(): void {
    clearTimeout(this.#settingsTimer);
    this.#settingsTimer = undefined;
    if (adoptSettings(latestSettings)) this.#ownSocket = openPlainSocket(this.url, (event) => this.#handle(event));
    else this.#post({ type: "open", url: this.url });
  }

  #handle(message: FromCaller): void {
    if (this.readyState === CallerLikeSocket.CLOSED) return;
    switch (message.type) {
      case "settings":
        latestSettings = message.settings;
        if (this.#settingsTimer) this.#dial();
        break;
      case "written":
        this.#unwrittenByCaller -= message.bytes;
        break;
      case "open":
        this.readyState = CallerLikeSocket.OPEN;
        this.onopen?.();
        break;
      case "message":
        this.onmessage?.(message);
        break;
      case "close":
        if (this.#ownSocket) this.#post({ type: "closed", failure: message.failure });
        this.close();
        this.onclose?.(message);
        break;
    }
  }
}

Object.assign(globalThis, {
  WebSocket: CallerLikeSocket,
  // The calling thread awaits "loaded" on the worker itself, which also reports a failed start.
  postMessage: (message: unknown, { transfer }: { transfer: Transferable[] }) =>
    (message === "loaded" ? parent : caller).postMessage(message, transfer),
  addEventListener: parent.addEventListener.bind(parent),
});
