// Node.js as a platform. It takes the embedded copies, so that a bundled server needs no file.

import { resolve } from "node:path";

import { embeddedEngine } from "../embedded.js";
import type { Platform } from "../platform.js";
import { shared } from "../waiting.js";
import { lookUp } from "./addresses.js";
import { fileStore, memoryStore } from "./stores.js";
import { startThread } from "./threads.js";

/**
 * A test that fakes the time replaces the global one. To import it from "node:process" would open
 * the standard input, and make a blocking read of that fail.
 */
const nextTick = process.nextTick.bind(process);

export const platform: Platform = {
  loadEngine: shared(async () => WebAssembly.compile(await embeddedEngine())),
  startThread,
  // A tick that a microtask has queued runs once no microtask is left.
  afterMicrotasks: (action) => void Promise.resolve().then(() => nextTick(action)),
  lookUp,
  identityStore: (name, file) => (file === undefined ? memoryStore(name) : fileStore(resolve(file))),
};
