// The worker's part in each of its WebSockets. dials.ts has the calling thread's part.

import { MessageChannel, type MessagePort, type Transferable } from "node:worker_threads";

import type { Bytes } from "../payload.js";
import type { DialRequest, FromCaller, ToCaller } from "./dials.js";
import { adoptSettings, type Settings } from "./settings.js";
import { openPlainSocket, type PlainSocket } from "./websocket.js";

/** A calling thread that takes longer to report its settings is blocked, and its last ones apply. */
const SETTINGS_WAIT_MS = 250;

/** What the calling thread passes to the worker for each node. */
export interface Caller {
  port: MessagePort;
  settings: Settings;
}

/** All nodes share one copy, because its certificates take 200 kB. */
let latestSettings: Settings;

/** Returns the function that opens a new node's WebSockets. */
export function dialler({ port, settings }: Caller): (url: URL) => WebSocket {
  latestSettings = settings;
  return (url) => new CallerLikeSocket(url, port) as unknown as WebSocket;
}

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

  constructor(url: URL, caller: MessagePort) {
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
