// Does the IO of a node's engine, and collects what the engine reports to the page.

import { type ToPage, transferOf } from "./messages.js";
import type { Bytes } from "./payload.js";
import type { WorkerHost } from "./platform.js";
import { type Feed, Sockets } from "./sockets.js";

/** Beyond these unsent bytes, packets are dropped, which QUIC sees as congestion. */
const PIPE_QUEUE_BYTES = 128 * 1024;

/** A peer can send much longer messages than any packet of a link. */
const PACKET_BYTES_MAX = 2048;

/** What the engine calls: ../src/shell.rs. */
export class Shell {
  readonly sockets: Sockets;
  readonly #host: WorkerHost;
  readonly #feed: Feed;
  /** A pipe has no channel until the page has passed it. */
  readonly #pipes = new Map<number, RTCDataChannel | null>();
  #reports: ToPage[] = [];
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(host: WorkerHost, feed: Feed) {
    this.sockets = new Sockets(host, feed);
    this.#host = host;
    this.#feed = feed;
  }

  report(report: ToPage): void {
    this.#reports.push(report);
  }

  postReports(): void {
    // The page reads nothing after `ended`, but the same turn may answer further calls.
    const batch = this.#reports.sort((a, b) => Number(a.type === "ended") - Number(b.type === "ended"));
    if (batch.length === 0) return;
    this.#reports = [];
    this.#host.post(batch, batch.flatMap((it) => ("bytes" in it ? transferOf(it.bytes) : [])));
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.sockets.closeAll();
  }

  openSocket(id: number, url: string): void {
    this.sockets.open(id, url);
  }

  send(id: number, bytes: Bytes, isDroppable: boolean): void {
    this.sockets.send(id, bytes, isDroppable);
  }

  closeSocket(id: number): void {
    this.sockets.close(id);
  }

  openPipe(pipe: number, isClient: boolean, stun: string[]): void {
    this.#pipes.set(pipe, null);
    this.report({ type: "openPipe", pipe, isClient, stun });
  }

  takeChannel(pipe: number, channel: RTCDataChannel): void {
    if (!this.#pipes.has(pipe)) return;
    this.#pipes.set(pipe, channel);
    channel.binaryType = "arraybuffer";
    channel.onopen = () => this.#feed((engine) => engine.pipeOpened(pipe));
    channel.onmessage = ({ data }: MessageEvent<unknown>) => {
      if (!(data instanceof ArrayBuffer) || data.byteLength > PACKET_BYTES_MAX) return;
      this.#feed((engine) => engine.pipeReceived(pipe, new Uint8Array(data)));
    };
  }

  connectPipe(pipe: number, remote: string): void {
    this.report({ type: "connectPipe", pipe, remote });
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
    this.report({ type: "closePipe", pipe });
  }

  setTimer(milliseconds: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#feed((engine) => engine.timeout()), Math.ceil(milliseconds));
  }

  /** A call without a result has no `outcome`. */
  answer(id: number, outcome: string | undefined): void {
    const last = this.#reports.at(-1);
    if (outcome !== undefined) this.report({ type: "answer", id, outcome });
    else if (last?.type === "done") last.ids.push(id);
    else this.report({ type: "done", ids: [id] });
  }

  reply(id: number, bytes: Bytes): void {
    this.report({ type: "reply", id, bytes: bytes.slice() });
  }

  emit(fields: string, bytes: Bytes, sizes: Uint32Array): void {
    this.report({ type: "events", fields, bytes: bytes.slice(), sizes: [...sizes] });
  }

  ended(): void {
    this.report({ type: "ended" });
  }
}
