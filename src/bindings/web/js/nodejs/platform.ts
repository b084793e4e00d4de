// Node.js as a platform. It takes the embedded copies, so that a bundled server needs no file.

import { once } from "node:events";
import { resolve } from "node:path";
import { Worker } from "node:worker_threads";

import { embeddedEngine } from "../embedded.js";
import { describe } from "../error.js";
import type { ToPage } from "../messages.js";
import type { EngineThread, Platform } from "../platform.js";
import { shared } from "../waiting.js";
import { type DialRequest, serveDial } from "./dials.js";
import { readSettings } from "./settings.js";
import { fileStore, memoryStore } from "./stores.js";
import type { DialFailure } from "./websocket.js";

async function startThread(): Promise<EngineThread> {
  const { source } = await import("./embedded-nodejs-worker.js");
  // The program's loaders and preloaded modules are not for this thread, whether a flag or
  // NODE_OPTIONS names them. Without its flags, the worker is outside the permission model, so it
  // must open no file, and connect only as settings.ts allows.
  const worker = new Worker(source, { eval: true, execArgv: [], env: {}, workerData: readSettings() });
  await once(worker, "message");
  let failure: DialFailure | undefined;
  return {
    listen(receive, fail) {
      worker.on("error", (error) => fail(describe(error)));
      worker.on("message", (message: ToPage | DialRequest) => {
        if (message.type === "dial") serveDial(message.port, (latest) => (failure = latest));
        else receive(message);
      });
    },
    post: (message, transfer) => worker.postMessage(message, transfer as ArrayBuffer[]),
    stop: () => void worker.terminate(),
    dialError: () => failure && Object.assign(new Error(failure.message), { code: failure.code }),
  };
}

export const platform: Platform = {
  loadEngine: shared(async () => WebAssembly.compile(await embeddedEngine())),
  startThread,
  identityStore: (name, file) => (file === undefined ? memoryStore(name) : fileStore(resolve(file))),
};
