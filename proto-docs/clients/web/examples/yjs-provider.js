// Keeps a Yjs document and its awareness (names and cursors) the same for all members of a room.

import { applyAwarenessUpdate, encodeAwarenessUpdate, removeAwarenessStates } from "y-protocols/awareness";
import * as Y from "yjs";

/** The first byte of a message. A state vector says what its sender has, and asks for the rest. */
const [STATE_VECTOR, UPDATE, AWARENESS] = [0, 1, 2];

/**
 * Runs until the node ends. The node's `data` must be the document's `clientID`.
 * @param {import("../dist/index.js").Node} node
 * @param {import("y-protocols/awareness").Awareness} awareness
 * @param {(error: unknown) => void} report
 */
export async function synchronise(node, awareness, report) {
  const { doc } = awareness;
  /** @type {Map<string, number>} */
  const clientIds = new Map();

  /** @type {(kind: number, payload: Uint8Array, to?: string) => void} */
  const send = (kind, payload, to) => {
    const message = new Uint8Array(1 + payload.length);
    message[0] = kind;
    message.set(payload, 1);
    (to ? node.sendTo(to, message) : node.broadcast(message)).catch(report);
  };
  // Changes from other members have the node as their origin, and must not be sent again.
  doc.on("update", (update, origin) => origin === node || send(UPDATE, update));
  awareness.on("update", (/** @type {unknown} */ _, /** @type {unknown} */ origin) => {
    if (origin === "local") send(AWARENESS, encodeAwarenessUpdate(awareness, [doc.clientID]));
  });

  for await (const event of node) {
    if (event.type === "joined") {
      // A late joiner and each earlier member get this event for each other, so both catch up.
      clientIds.set(event.member.id, Number(event.member.data));
      if (event.member.id !== node.id) send(STATE_VECTOR, Y.encodeStateVector(doc), event.member.id);
      awareness.setLocalState(awareness.getLocalState());
    } else if (event.type === "left" && event.id !== node.id) {
      removeAwarenessStates(awareness, [clientIds.get(event.id) ?? -1], node);
      clientIds.delete(event.id);
    } else if (event.type === "gap") {
      // The sender may have gone, so ask everybody for what was missed.
      send(STATE_VECTOR, Y.encodeStateVector(doc));
    } else if (event.type === "message" && event.from) {
      const [kind, payload] = [event.bytes[0], event.bytes.subarray(1)];
      try {
        if (kind === STATE_VECTOR) send(UPDATE, Y.encodeStateAsUpdate(doc, payload), event.from);
        if (kind === UPDATE) Y.applyUpdate(doc, payload, node);
        if (kind === AWARENESS) applyAwarenessUpdate(awareness, payload, node);
      } catch (error) {
        report(`${event.from} has sent a malformed message: ${error}`);
      }
    }
  }
}
