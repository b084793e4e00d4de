// Fetches what another member has of a document. It comes in pieces that any member can continue,
// so a member that leaves midway costs only one piece.

import { createDecoder, readTailAsUint8Array, readUint8Array, readVarUint } from "lib0/decoding";
import { createEncoder, encode, length, toUint8Array, writeUint8Array, writeVarUint } from "lib0/encoding";
import { digest } from "lib0/hash/sha256";
import * as Y from "yjs";

/** A piece is a quarter of what has arrived so far, within these limits. */
const [PIECE_BYTES_MIN, PIECE_BYTES_MAX] = [32 << 10, 2 << 20];

/** The first byte of an answer. The update follows it, in Yjs's format V2, which is smaller. */
const [EQUAL, PARTIAL, COMPLETE] = [0, 1, 2];

/** Every update repeats all deletions, so equal documents exchange none. */
const fingerprint = (doc: Y.Doc): Uint8Array => digest(Y.encodeSnapshot(Y.snapshot(doc)));

/** Returns an update with the first `limit` bytes of what `known` lacks, unless that is all. Yjs itself cannot stop early. */
function encodePiece(doc: Y.Doc, known: Map<number, number>, limit: number): Uint8Array | undefined {
  const body = createEncoder();
  let clients = 0;
  for (const [client, structs] of [...doc.store.clients].sort(([a], [b]) => b - a)) {
    const clock = known.get(client) ?? 0;
    if (clock >= Y.getState(doc.store, client)) continue;
    const encoder = new Y.UpdateEncoderV1();
    let count = 0;
    for (const struct of structs.slice(Y.findIndexSS(structs, clock))) {
      struct.write(encoder, count++ === 0 ? clock - struct.id.clock : 0);
      if (length(body) + length(encoder.restEncoder) >= limit) break;
    }
    for (const number of [count, client, clock]) writeVarUint(body, number);
    writeUint8Array(body, encoder.toUint8Array());
    clients++;
    // The last byte is an empty set of deletions.
    if (length(body) >= limit) return concat(clients, toUint8Array(body), Uint8Array.of(0));
  }
  return undefined;
}

export function concat(first: number, ...parts: Uint8Array[]): Uint8Array {
  return encode((encoder) => {
    writeVarUint(encoder, first);
    for (const part of parts) writeUint8Array(encoder, part);
  });
}

/** A request has the size of the piece, the fingerprint, and the state vector. */
export function answer(doc: Y.Doc, request: Uint8Array): Uint8Array {
  const decoder = createDecoder(request);
  const limit = Math.min(readVarUint(decoder), PIECE_BYTES_MAX);
  if (readUint8Array(decoder, 32).join() === fingerprint(doc).join()) return concat(EQUAL);
  const vector = readTailAsUint8Array(decoder);
  const piece = encodePiece(doc, Y.decodeStateVector(vector), limit);
  return piece ? concat(PARTIAL, Y.convertUpdateFormatV1ToV2(piece)) : concat(COMPLETE, Y.encodeStateAsUpdateV2(doc, vector));
}

export class Download {
  readonly #doc: Y.Doc;
  /** They depend on each other in any order, so they are applied together. */
  readonly #pieces: Uint8Array[] = [];
  readonly #clocks = new Map<number, number>();

  constructor(doc: Y.Doc) {
    this.#doc = doc;
  }

  /** If `ask` fails, the next call continues where this one has stopped. */
  async run(ask: (request: Uint8Array) => Promise<Uint8Array>, origin: unknown): Promise<void> {
    for (let kind: number | undefined = PARTIAL; kind === PARTIAL; ) {
      const known = Y.decodeStateVector(Y.encodeStateVector(this.#doc));
      for (const [client, clock] of this.#clocks) known.set(client, Math.max(clock, known.get(client) ?? 0));
      const limit = Math.max(PIECE_BYTES_MIN, this.#pieces.reduce((sum, it) => sum + it.length, 0) >> 2);
      const reply = await ask(concat(limit, fingerprint(this.#doc), Y.encodeStateVector(known)));
      kind = reply[0];
      if (kind === EQUAL) return;
      const piece = reply.subarray(1);
      const clocks = [...Y.parseUpdateMetaV2(piece).to];
      if (kind === PARTIAL && clocks.every(([client, clock]) => clock <= (known.get(client) ?? 0))) throw new Error("a piece has nothing new");
      for (const [client, clock] of clocks) this.#clocks.set(client, clock);
      this.#pieces.push(piece);
    }
    this.#clocks.clear();
    Y.applyUpdateV2(this.#doc, Y.mergeUpdatesV2(this.#pieces.splice(0)), origin);
  }
}
