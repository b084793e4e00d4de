// A text that all members edit at once. `?url=` chooses the service, `?room=` the room, and `?name=` the name.
// The text lasts as long as any member has it open. keeper.js is a member that keeps it on disk.

import { EMNetChainProvider } from "emnetchain/yjs";
import { simpleDiffStringWithCursor } from "lib0/diff";
import * as Y from "yjs";

const area = /** @type {HTMLTextAreaElement} */ (document.querySelector("textarea"));
const output = /** @type {HTMLOutputElement} */ (document.querySelector("output"));
const show = (/** @type {unknown} */ text) => document.getElementById("status")?.replaceChildren(String(text));

const query = new URLSearchParams(location.search);
const name = query.get("name") ?? "guest";
const doc = new Y.Doc();
const text = doc.getText();
const provider = new EMNetChainProvider(query.get("url") ?? `ws://${location.hostname}:8081`, query.get("room") ?? "editor", doc, { name });
const { awareness } = provider;

// A relative position stays with its character while other members edit the text before it.
const relative = (/** @type {number} */ index) => Y.createRelativePositionFromTypeIndex(text, index, -1);
const absolute = (/** @type {Y.RelativePosition} */ at) => Y.createAbsolutePositionFromRelativePosition(at, doc)?.index ?? 0;

function shareCursor() {
  awareness.setLocalState({ name, start: relative(area.selectionStart), end: relative(area.selectionEnd) });
}

function showCursors() {
  const cursors = [...awareness.getStates().values()].map((state) => `${state.name} at ${absolute(state.end)}`);
  output.value = cursors.sort().join(", ");
}

area.addEventListener("input", () => {
  const { index, remove, insert } = simpleDiffStringWithCursor(text.toString(), area.value, area.selectionEnd);
  doc.transact(() => {
    text.delete(index, remove);
    text.insert(index, insert);
  });
  shareCursor();
});
text.observe(({ transaction }) => {
  if (transaction.local) return;
  const { start, end } = awareness.getLocalState() ?? {};
  area.value = text.toString();
  area.setSelectionRange(absolute(start), absolute(end));
  showCursors();
});
document.addEventListener("selectionchange", shareCursor);
awareness.on("change", showCursors);
shareCursor();

provider.on("status", ({ status }) => show(status === "connected" ? "Online" : "Offline"));
provider.on("connection-error", show);
