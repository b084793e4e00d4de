// The worker that the nodes of a thread share. It runs as long as it has a node.

import { MessageChannel, Worker } from "node:worker_threads";

import { describe } from "../error.js";
import type { ToPage, ToWorker } from "../messages.js";
import type { EngineThread } from "../platform.js";
import type { Caller } from "./caller-like-socket.js";
import { type DialRequest, serveDial } from "./dials.js";
import { EXIT_CALL, flushAtExit } from "./exit.js";
import { readSettings } from "./settings.js";
import type { DialFailure } from "./websocket.js";

class NodeWorker {
  static #current: NodeWorker | undefined;

  readonly hasExited = new Int32Array(new SharedArrayBuffer(4));
  /** For each node, the function that learns of the worker's crash. */
  readonly #nodes = new Set<(cause: string) => void>();
  readonly #worker: Worker;

  static get(source: string): NodeWorker {
    return (this.#current ??= new NodeWorker(source));
  }

  private constructor(source: string) {
    // The program's loaders and preloaded modules are not for this thread, whether a flag or
    // NODE_OPTIONS names them. Without its flags, the worker is outside the permission model, so it
    // must open no file, and connect only as settings.ts allows.
    this.#worker = new Worker(source, { eval: true, execArgv: [], env: {}, workerData: this.hasExited });
    this.#worker.on("error", (error) => {
      this.#retire();
      for (const fail of this.#nodes) fail(describe(error));
    });
  }

  /** Returns a function to call when the node has ended. */
  add(caller: Caller, fail: (cause: string) => void): () => void {
    this.#nodes.add(fail);
    this.#worker.postMessage(caller, [caller.port]);
    return () => {
      if (this.#nodes.delete(fail) && this.#nodes.size === 0) this.#retire();
    };
  }

  #retire(): void {
    if (NodeWorker.#current === this) NodeWorker.#current = undefined;
    void this.#worker.terminate();
  }
}

export async function startThread(isResumable: boolean): Promise<EngineThread> {
  const { source } = await import("./embedded-nodejs-worker.js");
  const settings = readSettings();
  const worker = NodeWorker.get(source);
  // Unlike the worker's own port, this one can be read while the process exits.
  const { port1: port, port2 } = new MessageChannel();
  let remove: () => void;
  // The worker may crash before the node listens.
  const crash = new Promise<string>((resolve) => (remove = worker.add({ port: port2, settings }, resolve)));
  let failure: DialFailure | undefined;
  let receive: ((batch: ToPage[]) => void) | undefined;
  let forget: (() => void) | undefined;
  port.on("message", (message: ToPage[] | DialRequest) => {
    if (Array.isArray(message)) receive?.(message);
    else serveDial(message.port, (latest) => (failure = latest));
  });
  return {
    listen(listener) {
      const end = (): void => port.postMessage({ type: "end", id: EXIT_CALL, isLeaving: !isResumable } satisfies ToWorker);
      forget = flushAtExit({ port, hasExited: worker.hasExited, end, listener });
      receive = (batch) => listener.receive(batch);
      void crash.then((cause) => listener.fail(cause));
    },
    post: (message, transfer) => port.postMessage(message, transfer as ArrayBuffer[]),
    stop() {
      forget?.();
      port.close();
      remove();
    },
    dialError: () => failure && Object.assign(new Error(failure.message), { code: failure.code }),
  };
}
