// What the page and its worker tell each other.

import { bounded } from "./arguments.js";
import type { ErrorFields } from "./error.js";
import type { Bytes } from "./payload.js";

export type EngineCode = WebAssembly.Module | ArrayBuffer;

export type HostAddress = [host: string, ip: string];

export interface JoinRequest {
  engine: EngineCode;
  /** `Options` in ../src/lib.rs. */
  options: { urls: string[]; addresses: HostAddress[]; graceMs: number };
  identity: Uint8Array;
}

/**
 * Returns JSON that the engine can read. `slice` may cut a text inside an emoji, and leave half of a
 * surrogate pair, which UTF-8 cannot hold. It becomes U+FFFD, as in the text of a message.
 */
export function toEngineJson(value: unknown): string {
  return JSON.stringify(value, (_, it: unknown) => (typeof it === "string" ? bounded(it).replace(/\p{Surrogate}/gu, "\ufffd") : it));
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
  | { sendTo: { to: string; isAbortable: boolean } }
  | { sendUnreliable: { to?: string } }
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

export type ToWorker =
  | ({ type: "join" } & JoinRequest)
  | { type: "call"; id: number; call: string; bytes: Uint8Array }
  | { type: "cancel"; id: number }
  | { type: "read"; cost: number }
  | { type: "end"; id: number; isLeaving: boolean }
  | { type: "channel"; pipe: number; channel: RTCDataChannel }
  | { type: "described"; pipe: number; end: PipeEnd };

export type PipeMessage =
  | { type: "openPipe"; pipe: number; isClient: boolean; stun: string[] }
  | { type: "connectPipe"; pipe: number; remote: string }
  | { type: "closePipe"; pipe: number };

export type ToPage =
  | { type: "started"; key: string }
  | { type: "answer"; id: number; outcome: string }
  | { type: "event"; fields: string; bytes: Bytes; cost: number }
  | { type: "ended"; error?: ErrorFields }
  | PipeMessage;
