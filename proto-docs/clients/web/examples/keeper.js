// Keeps Yjs documents on disk, so that they outlast their editors: node keeper.js URL DIRECTORY ROOM...
// It is an ordinary member of each room, so it needs whatever token the room demands.

import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { EMNetChainProvider } from "emnetchain/yjs";
import * as Y from "yjs";

/** Each save rewrites the file, so the changes of this time share one. */
const SAVE_DELAY_MS = 500;

const [url, directory, ...rooms] = process.argv.slice(2);
if (!url || !directory || rooms.length === 0) {
  console.error("usage: node keeper.js URL DIRECTORY ROOM...");
  process.exit(2);
}
mkdirSync(directory, { recursive: true });

for (const room of rooms) {
  const [doc, file] = [new Y.Doc(), join(directory, `${encodeURIComponent(room)}.yjs`)];
  // A damaged file ends the program, before a save could replace it.
  if (existsSync(file)) Y.applyUpdate(doc, readFileSync(file));
  /** @type {NodeJS.Timeout | undefined} */
  let timer;
  const save = () => {
    timer = undefined;
    // A crash leaves the old file or the new one, and never half of it.
    writeFileSync(`${file}.new`, Y.encodeStateAsUpdate(doc), { flush: true });
    renameSync(`${file}.new`, file);
    console.log(`${room} is saved`);
  };
  doc.on("update", () => (timer ??= setTimeout(save, SAVE_DELAY_MS)));
  process.on("exit", () => timer && save());

  const provider = new EMNetChainProvider(url, room, doc, { name: "keeper" });
  provider.awareness.setLocalState(null);
  provider.on("sync", (isSynced) => isSynced && console.log(`${room} is kept`));
  provider.on("connection-error", (error) => console.error(`${room}: ${error}`));
  // Only a refusal ends a provider, and a keeper without its room must not look healthy.
  provider.on("status", ({ status }) => status === "disconnected" && process.exit(1));
}
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit());
