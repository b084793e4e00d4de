// A node's WebSockets.

import type { Engine } from "./engine/engine.js";
import { describe } from "./error.js";
import type { Bytes } from "./payload.js";
import type { WorkerHost } from "./platform.js";
import { HELD_AFTER_MS, Redial } from "./redial.js";

/** Beyond these unsent bytes, packets are dropped, which QUIC sees as congestion. */
const QUEUE_BYTES = 128 * 1024;

export const ABNORMAL_CLOSURE = 1006;
export const POLICY_VIOLATION = 1008;

/** Passes an input to the engine, which acts on it in its next turn. */
export type Feed = (input: (engine: Engine) => void) => void;

export class Sockets {
  readonly #host: WorkerHost;
  readonly #feed: Feed;
  readonly #sockets = new Map<number, WebSocket>();
  readonly #redials = new Map<string, Redial>();
  #early: WebSocket | undefined;

  constructor(host: WorkerHost, feed: Feed) {
    this.#host = host;
    this.#feed = feed;
  }

  /** Dials the first URL of a `join`, so that the handshake runs while the engine loads. */
  dialEarly(url: string): void {
    try {
      if (/^wss?:\/\/[^@?#]+(\?insecure)?$/.test(url)) this.#early = this.#host.dial(new URL(".", url));
    } catch {
      // The engine's own dial reports it.
    }
  }

  open(id: number, url: string): void {
    const redial = this.#redials.get(url) ?? new Redial(url);
    this.#redials.set(url, redial);
    this.#openAt(id, redial.first(), redial);
  }

  #openAt(id: number, target: string, redial: Redial): void {
    let socket: WebSocket;
    try {
      socket = this.#dial(new URL(target));
    } catch (error) {
      // The browser's own policy, as for ws:// from an HTTPS page.
      this.#feed((engine) => engine.socketClosed(id, POLICY_VIOLATION, describe(error)));
      return;
    }
    const closed = (code: number, reason: string): void => {
      socket.onerror = socket.onclose = null;
      if (code === ABNORMAL_CLOSURE) redial.noteFailed(target);
      if (this.#sockets.delete(id)) this.#feed((engine) => engine.socketClosed(id, code, reason));
    };
    socket.binaryType = "arraybuffer";
    // Not every platform sends `close` after a failed handshake, and Firefox sends no `open` if the
    // service closes at once, as it does to refuse a page.
    socket.onerror = () => closed(ABNORMAL_CLOSURE, "");
    socket.onclose = ({ code, reason }) => closed(code, reason);
    const opened = (): void => {
      socket.onerror = null;
      redial.noteOpened(target);
      this.#feed((engine) => engine.socketOpened(id));
    };
    if (socket.readyState === WebSocket.OPEN) opened();
    else socket.onopen = opened;
    socket.onmessage = ({ data }: MessageEvent<ArrayBuffer>) => this.#feed((engine) => engine.socketReceived(id, new Uint8Array(data)));
    this.#sockets.set(id, socket);
    if (!redial.mayBeHeld(target)) return;
    setTimeout(() => {
      if (socket.readyState !== WebSocket.CONNECTING) return;
      socket.onerror = socket.onclose = null;
      socket.close();
      this.#openAt(id, redial.newPath(), redial);
    }, HELD_AFTER_MS);
  }

  send(id: number, bytes: Bytes, isDroppable: boolean): void {
    const socket = this.#sockets.get(id);
    if (socket?.readyState !== WebSocket.OPEN) return;
    // Node.js may read the bytes later, when the engine has reused its memory.
    if (!isDroppable || socket.bufferedAmount < QUEUE_BYTES) socket.send(bytes.slice());
  }

  close(id: number): void {
    const socket = this.#sockets.get(id);
    this.#sockets.delete(id);
    socket?.close();
  }

  closeAll(): void {
    this.#early?.close();
    for (const id of this.#sockets.keys()) this.close(id);
  }

  #dial(url: URL): WebSocket {
    const early = this.#early;
    this.#early = undefined;
    // The service sends nothing first. If it has refused or closed that socket, a new one learns why.
    if (early?.url === url.href && early.readyState <= WebSocket.OPEN) return early;
    early?.close();
    return this.#host.dial(url);
  }
}
