// What a page sends and receives, to and from bytes.

import { RELIABLE_BYTES_MAX, ROOM_STATE_BYTES_MAX, UNRELIABLE_BYTES_MAX } from "./engine/limits.js";
import { describe, EMNetChainError } from "./error.js";

/** `Uint8Array<ArrayBuffer>`, written so that TypeScript before 5.7 reads it as `Uint8Array`. */
export type Bytes = ReturnType<Uint8Array["slice"]>;

/** A string is sent as UTF-8, and `{ json: value }` as the UTF-8 of that value's JSON. */
export type Data = string | ArrayBuffer | ArrayBufferView | Blob | { readonly json: unknown };

/** @internal */
export const LIMITS = {
  reliable: { subject: "the message", bytes: RELIABLE_BYTES_MAX },
  unreliable: { subject: "the unreliable message", bytes: UNRELIABLE_BYTES_MAX },
  state: { subject: "the room's state", bytes: ROOM_STATE_BYTES_MAX },
};

type Limit = (typeof LIMITS)[keyof typeof LIMITS];

function checkSize(size: number, { subject, bytes }: Limit): void {
  if (size > bytes) throw new EMNetChainError({ code: "too_large", message: `${subject} is over its limit of ${String(bytes)} bytes` });
}

/** Returns a lower bound of the bytes that a value takes in JSON, without those of its children. */
function leastSize(value: unknown): number {
  if (typeof value === "string") return value.length;
  // Each element takes at least a digit and a comma.
  return Array.isArray(value) || ArrayBuffer.isView(value) ? 2 * ((value as { length?: number }).length ?? 0) : 0;
}

function toJson(data: unknown, limit: Limit): string {
  // Any further key would be lost in silence.
  if (!Object.hasOwn(Object(data) as object, "json") || Object.keys(data as object).join() !== "json") {
    throw new TypeError("the data must be a string, bytes, a Blob or { json: value }");
  }
  let size = 0;
  // It sees each value before that is encoded, and so ends the work once the limit is passed.
  function measure(this: unknown, key: string, value: unknown): unknown {
    const isOmitted = value === undefined || typeof value === "function" || typeof value === "symbol";
    if (!isOmitted) checkSize((size += (Array.isArray(this) ? 0 : key.length) + leastSize(value)), limit);
    return value;
  }
  const text = JSON.stringify((data as { json: unknown }).json, measure) as string | undefined;
  if (text === undefined) throw new TypeError("JSON has no form for this value");
  return text;
}

function copy(data: Exclude<Data, Blob>, limit: Limit): Bytes {
  if (data instanceof ArrayBuffer) return copy(new Uint8Array(data), limit);
  if (ArrayBuffer.isView(data)) {
    checkSize(data.byteLength, limit);
    return new Uint8Array(data.buffer, data.byteOffset, data.byteLength).slice();
  }
  const text = typeof data === "string" ? data : toJson(data, limit);
  // Each unit of UTF-16 takes one to three bytes.
  checkSize(text.length, limit);
  return new TextEncoder().encode(text);
}

/**
 * Returns what no later change of the data affects, so that the caller may reuse it at once.
 * @internal
 */
export function snapshot(data: Data, limit = LIMITS.reliable): Bytes | Blob {
  const body = data instanceof Blob ? data : copy(data, limit);
  checkSize(sizeOf(body), limit);
  return body;
}

/** @internal */
export function sizeOf(body: Bytes | Blob): number {
  return body instanceof Blob ? body.size : body.length;
}

/** @internal */
export async function read(blob: Blob): Promise<Bytes> {
  try {
    return new Uint8Array(await blob.arrayBuffer());
  } catch (error) {
    throw new EMNetChainError({ code: "invalid", message: `cannot read the Blob: ${describe(error)}`, cause: error });
  }
}

/** What another member sends must not make a listener throw. */
function fromJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

const texts = new WeakMap<Bytes, string>();
const values = new WeakMap<Bytes, unknown>();

function textOf(this: { bytes: Bytes }): string {
  const text = texts.get(this.bytes) ?? new TextDecoder("utf-8", { ignoreBOM: true }).decode(this.bytes);
  texts.set(this.bytes, text);
  return text;
}

function jsonOf(this: { bytes: Bytes }): unknown {
  const value = values.get(this.bytes) ?? fromJson(textOf.call(this));
  values.set(this.bytes, value);
  return value;
}

/**
 * Adds the fields of a `Payload`. All payloads share their getters: with getters of its own, each
 * event would take V8 half as long again to create.
 * @internal
 */
export function withBytes<T extends object>(target: T, bytes: Bytes): T {
  Object.defineProperty(target, "bytes", { value: bytes, enumerable: true });
  Object.defineProperty(target, "text", { get: textOf, enumerable: true });
  return Object.defineProperty(target, "json", { get: jsonOf });
}
