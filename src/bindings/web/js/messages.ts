// What the page and its worker tell each other.

import { bounded } from "./arguments.js";
import type { ErrorFields } from "./error.js";
import type { Bytes } from "./payload.js";

export type EngineCode = WebAssembly.Module | ArrayBuffer;

export type HostAddress = [host: string, ip: string];

export interface JoinRequest {
  engine: EngineCode;
  /** `Options` in ../src/lib.rs. */
  options: { urls: string[]; addresses: HostAddress[]; graceMs: number; takeRequests: boolean };
  identity: Uint8Array;
}

/**
 * Returns JSON that the engine can read. `slice` may cut a text inside an emoji, and leave half of a
 * surrogate pair, which UTF-8 cannot hold. It becomes U+FFFD, as in the text of a message.
 */
export function toEngineJson(value: unknown): string {
  return JSON.stringify(value, (_, it: unknown) => (typeof it === "string" ? bounded(it).replace(/\p{Surrogate}/gu, "\ufffd") : it));
}

/** Transfers a large buffer. To copy a small one is quicker. */
export function transferOf({ buffer, length }: Bytes): Transferable[] {
  return length < 4096 ? [] : [buffer];
}

/** `Call` in ../src/calls.rs. */
export type Call =
  | "broadcast"
  | "flush"
  | "isClosed"
  | "linked"
  | "linkStats"
  | "rejected"
  | { flushTo: string }
  | { sendTo: string }
  | { request: { to: string; timeoutMs: number } }
  | { respond: { to: string; number: string; reason?: string } }
  | { setAccessToken: string }
  | { setData: string }
  | { setState: { epoch: number; version: number } }
  | { removeMember: { id: string; reason: string; banMs: number } }
  | { setClosed: boolean };

export type Outcome = { value: unknown } | { error: ErrorFields };

/** `PipeEnd` in the engine. */
export interface PipeEnd {
  ufrag: string;
  pwd: string;
  fingerprint: string;
  candidates?: string[];
}

/** `taken` is that of `UnreliableQuota`. */
export type JoinMessage = { type: "join"; taken: Int32Array } & JoinRequest;

/** What the engine must get in order. */
export type EngineCall =
  | { type: "call"; id: number; call: string; bytes: Bytes; hasSignal: boolean }
  | { type: "unreliable"; to: string | undefined; bytes: Bytes }
  | { type: "cancel"; id: number }
  | { type: "end"; id: number; isLeaving: boolean };

export type ToWorker =
  | { type: "dial"; url: string }
  | JoinMessage
  | EngineCall
  | { type: "read"; cost: number }
  | { type: "channel"; pipe: number; channel: RTCDataChannel }
  | { type: "described"; pipe: number; end: PipeEnd };

export type PipeMessage =
  | { type: "openPipe"; pipe: number; isClient: boolean; stun: string[] }
  | { type: "connectPipe"; pipe: number; remote: string }
  | { type: "closePipe"; pipe: number };

/** Events with the same fields, and their payloads one after another. */
export interface EventRun {
  type: "events";
  fields: string;
  bytes: Bytes;
  sizes: number[];
}

/** The worker posts these in batches. `done` answers calls that have no result. */
export type ToPage =
  | { type: "started"; key: string }
  | { type: "done"; ids: number[] }
  | { type: "answer"; id: number; outcome: string }
  | { type: "reply"; id: number; bytes: Bytes }
  | { type: "taken"; count: number }
  | EventRun
  | { type: "ended"; error?: ErrorFields }
  | { type: "crashed"; cause: string }
  | PipeMessage;
