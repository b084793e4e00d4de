// The worker's entry in Node.js. It runs all nodes of the calling thread.

import { type MessagePort, parentPort, type Transferable, workerData } from "node:worker_threads";

import type { ToWorker } from "../messages.js";
import { NodeRunner } from "../runner.js";
import { type Caller, dialler } from "./caller-like-socket.js";

/** exit.ts explains it. */
const hasExited = workerData as Int32Array;
process.on("exit", () => Atomics.store(hasExited, 0, 1));

// Each node has a port of its own, and ends when that is closed.
(parentPort as MessagePort).on("message", (caller: Caller) => {
  const { port } = caller;
  const runner = new NodeRunner({
    post: (batch, transfer) => port.postMessage(batch, transfer as Transferable[]),
    dial: dialler(caller),
    inNextTask: setImmediate,
  });
  port.on("message", (message: ToWorker) => runner.handle(message));
  port.once("close", () => runner.stop());
});
