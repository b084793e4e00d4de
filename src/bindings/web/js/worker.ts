// Runs the engine, and does its IO. A worker's timers and sockets go on while the page is hidden or
// its main thread is busy.

import { Engine, initSync } from "./engine/engine.js";
import { describe } from "./error.js";
import { type JoinRequest, toEngineJson, type ToPage, type ToWorker } from "./messages.js";
import type { Bytes } from "./payload.js";
import { Sockets } from "./sockets.js";

/** Beyond these unsent bytes, packets are dropped, which QUIC sees as congestion. */
const PIPE_QUEUE_BYTES = 128 * 1024;

/** A peer can send much longer messages than any packet of a link. */
const PACKET_BYTES_MAX = 2048;

function post(message: ToPage | "loaded", transfer: Transferable[] = []): void {
  postMessage(message, { transfer });
}

/** What the engine calls: ../src/shell.rs. */
class Shell {
  readonly engine: Engine;
  readonly #sockets: Sockets;
  /** A pipe has no channel until the page has passed it. */
  readonly #pipes = new Map<number, RTCDataChannel | null>();
  #packets: [number, ArrayBuffer][] = [];
  readonly #nextTask = new MessageChannel();
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(options: string, identity: Uint8Array, sockets: Sockets) {
    this.#sockets = sockets;
    this.engine = new Engine(options, identity, this);
    this.#nextTask.port1.onmessage = () => {
      for (const [pipe, packet] of this.#packets.splice(0)) {
        this.engine.pipeReceived(pipe, new Uint8Array(packet));
      }
    };
  }

  openSocket(id: number, url: string): void {
    this.#sockets.open(id, url, this.engine);
  }

  send(id: number, bytes: Bytes, isDroppable: boolean): void {
    this.#sockets.send(id, bytes, isDroppable);
  }

  closeSocket(id: number): void {
    this.#sockets.close(id);
  }

  openPipe(pipe: number, isClient: boolean, stun: string[]): void {
    this.#pipes.set(pipe, null);
    post({ type: "openPipe", pipe, isClient, stun });
  }

  takeChannel(pipe: number, channel: RTCDataChannel): void {
    if (!this.#pipes.has(pipe)) return;
    this.#pipes.set(pipe, channel);
    channel.binaryType = "arraybuffer";
    channel.onopen = () => this.engine.pipeOpened(pipe);
    // The packets that are waiting come before the next task, and so share one turn of the engine.
    channel.onmessage = ({ data }: MessageEvent<unknown>) => {
      if (!(data instanceof ArrayBuffer) || data.byteLength > PACKET_BYTES_MAX) return;
      if (this.#packets.push([pipe, data]) === 1) this.#nextTask.port2.postMessage(null);
    };
  }

  connectPipe(pipe: number, remote: string): void {
    post({ type: "connectPipe", pipe, remote });
  }

  sendPackets(pipe: number, bytes: Bytes, segmentSize: number): void {
    const channel = this.#pipes.get(pipe);
    if (channel?.readyState !== "open" || channel.bufferedAmount >= PIPE_QUEUE_BYTES) return;
    try {
      for (let at = 0; at < bytes.length; at += segmentSize) {
        channel.send(bytes.subarray(at, at + segmentSize));
      }
    } catch {
      // It has closed just now. The link's checks notice that.
    }
  }

  closePipe(pipe: number): void {
    this.#pipes.delete(pipe);
    post({ type: "closePipe", pipe });
  }

  setTimer(milliseconds: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.engine.timeout(), Math.ceil(milliseconds));
  }

  answer(id: number, outcome: string): void {
    post({ type: "answer", id, outcome });
  }

  emit(fields: string, view: Bytes, cost: number): void {
    const bytes = view.slice();
    post({ type: "event", fields, bytes, cost }, [bytes.buffer]);
  }

  ended(): void {
    post({ type: "ended" });
  }
}

let shell: Shell | undefined;

function start({ engine, options, identity }: JoinRequest): void {
  const sockets = new Sockets(options.urls);
  try {
    initSync({ module: engine });
  } catch (error) {
    const advice = /CSP|security policy/i.test(describe(error)) ? "; add 'wasm-unsafe-eval' to script-src" : "";
    post({ type: "ended", error: { code: "failed", message: `cannot compile the engine (${describe(error)})${advice}` } });
    return;
  }
  try {
    shell = new Shell(toEngineJson(options), identity, sockets);
    post({ type: "started", key: shell.engine.key() });
  } catch (error) {
    post({ type: "ended", error: { code: "invalid", message: describe(error) } });
  }
}

addEventListener("message", ({ data: message }: MessageEvent<ToWorker>) => {
  switch (message.type) {
    case "join":
      start(message);
      break;
    case "call":
      shell?.engine.call(message.id, message.call, message.bytes);
      break;
    case "cancel":
      shell?.engine.cancel(message.id);
      break;
    case "read":
      shell?.engine.read(message.cost);
      break;
    case "end":
      shell?.engine.end(message.id, message.isLeaving);
      break;
    case "channel":
      shell?.takeChannel(message.pipe, message.channel);
      break;
    case "described":
      shell?.engine.pipeDescribed(message.pipe, JSON.stringify(message.end));
      break;
  }
});
post("loaded");
