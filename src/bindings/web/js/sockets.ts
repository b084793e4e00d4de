// The worker's WebSockets.

import type { Engine } from "./engine/engine.js";
import { describe } from "./error.js";
import type { Bytes } from "./payload.js";
import { HELD_AFTER_MS, Redial } from "./redial.js";

/** Beyond these unsent bytes, packets are dropped, which QUIC sees as congestion. */
const QUEUE_BYTES = 128 * 1024;

export const ABNORMAL_CLOSURE = 1006;
export const POLICY_VIOLATION = 1008;

export class Sockets {
  readonly #sockets = new Map<number, WebSocket>();
  /** The hosts that a content security policy has blocked. */
  readonly #blocked = new Set<string>();
  readonly #redials = new Map<string, Redial>();
  #early: WebSocket | undefined;

  /** Dials the only URL of a `join` already, so that the handshake runs while the engine starts. */
  constructor([url = "", ...others]: string[]) {
    addEventListener("securitypolicyviolation", ({ blockedURI, disposition }) => {
      if (disposition === "enforce" && blockedURI.includes("://")) this.#blocked.add(new URL(blockedURI).host);
    });
    try {
      if (others.length === 0 && /^wss?:\/\/[^@?#]+$/.test(url)) this.#early = new WebSocket(new URL(".", url));
    } catch {
      // The engine's own dial reports it.
    }
  }

  open(id: number, url: string, engine: Engine): void {
    const redial = this.#redials.get(url) ?? new Redial(url);
    this.#redials.set(url, redial);
    this.#openAt(id, redial.first(), redial, engine);
  }

  #openAt(id: number, target: string, redial: Redial, engine: Engine): void {
    let socket: WebSocket;
    try {
      socket = this.#dial(new URL(target));
    } catch (error) {
      // The browser's own policy, as for ws:// from an HTTPS page.
      engine.socketClosed(id, POLICY_VIOLATION, describe(error));
      return;
    }
    const closed = (code: number, reason: string): void => {
      socket.onerror = socket.onclose = null;
      if (code === ABNORMAL_CLOSURE) redial.noteFailed(target);
      if (this.#sockets.delete(id)) engine.socketClosed(id, code, reason);
    };
    socket.binaryType = "arraybuffer";
    // Not every platform sends `close` after a failed handshake, and Firefox sends no `open` if the
    // service closes at once, as it does to refuse a page.
    socket.onerror = () => closed(ABNORMAL_CLOSURE, "");
    socket.onclose = ({ code, reason }) => closed(code, reason);
    socket.onopen = () => {
      socket.onerror = null;
      redial.noteOpened(target);
      engine.socketOpened(id);
    };
    socket.onmessage = ({ data }: MessageEvent<ArrayBuffer>) => engine.socketReceived(id, new Uint8Array(data));
    this.#sockets.set(id, socket);
    if (!redial.mayBeHeld(target)) return;
    setTimeout(() => {
      if (socket.readyState !== WebSocket.CONNECTING) return;
      socket.onerror = socket.onclose = null;
      socket.close();
      this.#openAt(id, redial.newPath(), redial, engine);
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

  #dial(url: URL): WebSocket {
    const early = this.#early;
    this.#early = undefined;
    if (early?.url === url.href && early.readyState === WebSocket.CONNECTING) return early;
    early?.close();
    if (this.#blocked.has(url.host)) {
      throw new Error(`the content security policy blocks ${url.origin}; add it to connect-src`);
    }
    return new WebSocket(url);
  }
}
