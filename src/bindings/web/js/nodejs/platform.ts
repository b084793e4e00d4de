// Node.js as a platform. It takes the embedded copies, so that a bundled server needs no file.

import { once } from "node:events";
import { resolve } from "node:path";
import { MessageChannel, Worker } from "node:worker_threads";

import { embeddedEngine } from "../embedded.js";
import { describe } from "../error.js";
import type { ToPage, ToWorker } from "../messages.js";
import type { EngineThread, Platform } from "../platform.js";
import { shared } from "../waiting.js";
import { lookUp } from "./addresses.js";
import { type DialRequest, serveDial } from "./dials.js";
import { EXIT_CALL, flushAtExit } from "./exit.js";
import { readSettings } from "./settings.js";
import { fileStore, memoryStore } from "./stores.js";
import type { DialFailure } from "./websocket.js";
import type { WorkerData } from "./worker-globals.js";

async function startThread(isResumable: boolean): Promise<EngineThread> {
  const { source } = await import("./embedded-nodejs-worker.js");
  // Unlike the worker's own port, this one can be read while the process exits.
  const { port1: port, port2 } = new MessageChannel();
  const hasExited = new Int32Array(new SharedArrayBuffer(4));
  const workerData: WorkerData = { settings: readSettings(), port: port2, hasExited };
  // The program's loaders and preloaded modules are not for this thread, whether a flag or
  // NODE_OPTIONS names them. Without its flags, the worker is outside the permission model, so it
  // must open no file, and connect only as settings.ts allows.
  const worker = new Worker(source, { eval: true, execArgv: [], env: {}, workerData, transferList: [port2] });
  await once(worker, "message");
  let failure: DialFailure | undefined;
  let forget: (() => void) | undefined;
  return {
    listen(receive, fail, hasBacklog) {
      const end = (): void => worker.postMessage({ type: "end", id: EXIT_CALL, isLeaving: !isResumable } satisfies ToWorker);
      forget = flushAtExit({ port, hasExited, end, hasBacklog });
      worker.on("error", (error) => fail(describe(error)));
      port.on("message", (message: ToPage | DialRequest) => {
        if (message.type === "dial") serveDial(message.port, (latest) => (failure = latest));
        else receive(message);
      });
    },
    post: (message, transfer) => worker.postMessage(message, transfer as ArrayBuffer[]),
    stop() {
      forget?.();
      void worker.terminate();
    },
    dialError: () => failure && Object.assign(new Error(failure.message), { code: failure.code }),
  };
}

export const platform: Platform = {
  loadEngine: shared(async () => WebAssembly.compile(await embeddedEngine())),
  startThread,
  lookUp,
  identityStore: (name, file) => (file === undefined ? memoryStore(name) : fileStore(resolve(file))),
};
