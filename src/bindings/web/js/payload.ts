// What a page sends and receives, to and from bytes.

import { describe, EMNetChainError } from "./error.js";

/** `Uint8Array<ArrayBuffer>`, written so that TypeScript before 5.7 reads it as `Uint8Array`. */
export type Bytes = ReturnType<Uint8Array["slice"]>;

/** A string is sent as UTF-8, and `{ json: value }` as the UTF-8 of that value's JSON. */
export type Data = string | ArrayBuffer | ArrayBufferView | Blob | { readonly json: unknown };

const MESSAGE_BYTES_MAX = 16 << 20;

function toJson(data: unknown): string {
  // Any further key would be lost in silence.
  if (Object.keys(data ?? {}).join() !== "json") {
    throw new TypeError("the data must be a string, bytes, a Blob or { json: value }");
  }
  const text = JSON.stringify((data as { json: unknown }).json) as string | undefined;
  if (text === undefined) throw new TypeError("JSON has no form for this value");
  return text;
}

function copy(data: Exclude<Data, Blob>): Bytes {
  if (data instanceof ArrayBuffer) return new Uint8Array(data.slice(0));
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength).slice();
  return new TextEncoder().encode(typeof data === "string" ? data : toJson(data));
}

/**
 * Returns what no later change of the data affects, so that the caller may reuse it at once.
 * @internal
 */
export function snapshot(data: Data, limit = MESSAGE_BYTES_MAX): Bytes | Blob {
  const body = data instanceof Blob ? data : copy(data);
  const size = body instanceof Blob ? body.size : body.length;
  if (size <= limit) return body;
  const message = `the message has ${String(size)} bytes, over the limit of ${String(limit)}`;
  throw new EMNetChainError({ code: "too_large", message });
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

/**
 * Adds the fields of a `Payload`.
 * @internal
 */
export function withBytes<T extends object>(target: T, bytes: Bytes): T {
  let text: string | undefined;
  let json: unknown;
  const decode = (): string => (text ??= new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes));
  return Object.defineProperties(target, {
    bytes: { value: bytes, enumerable: true },
    text: { get: decode, enumerable: true },
    json: { get: () => (json ??= fromJson(decode())) },
  });
}
