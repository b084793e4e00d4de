// Flushes the nodes that still run when the process exits, as by `process.exit`.
//
// An `exit` listener cannot await, but the worker runs on. So it blocks, and reads the nodes' ports itself.

import { type MessagePort, receiveMessageOnPort } from "node:worker_threads";

import type { Outcome, ToPage } from "../messages.js";
import type { ThreadListener } from "../platform.js";
import type { DialRequest } from "./dials.js";

/** A process that fails anyway waits only this long, as a Python program does. */
const HURRIED_MS = 2000;

const POLL_MS = 5;

const CRASHED = "the node has crashed, so messages may be lost";

/** The id of the call that ends a node here. A node's own calls count from 1. */
export const EXIT_CALL = 0;

/** A node whose worker runs. */
export interface RunningNode {
  /** Has the worker's messages about this node. */
  port: MessagePort;
  /** The worker sets its only element when it ends, even by a crash. */
  hasExited: Int32Array;
  /** Has the node flush and end, unless it is doing so already. */
  end(): void;
  listener: ThreadListener;
}

const running = new Set<RunningNode>();

/** Returns a function to call when the node has ended. */
export function flushAtExit(node: RunningNode): () => void {
  if (running.size === 0) process.on("exit", flushAll);
  running.add(node);
  return () => {
    if (running.delete(node) && running.size === 0) process.off("exit", flushAll);
  };
}

function flushAll(code: number): void {
  const deadline = code === 0 ? Infinity : performance.now() + HURRIED_MS;
  for (const node of running) node.end();
  for (const node of running) {
    const loss = awaitEnd(node, deadline) ?? (node.listener.hasBacklog() ? "a Blob was not sent; await your sends" : undefined);
    if (loss === undefined) continue;
    console.warn(`emnetchain: at exit: ${loss}`);
    if (code === 0) process.exitCode = 1;
  }
}

/** Blocks until the node has ended, and returns why messages may be lost. */
function awaitEnd({ port, hasExited, listener }: RunningNode, deadline: number): string | undefined {
  let loss: string | undefined;
  const unsent = new Set(listener.accepted);
  for (let batch = listener.unread(); ; ) {
    for (const report of batch) {
      if (report.type === "ended") return loss ?? (unsent.size > 0 ? "the node had ended before its last messages were sent" : undefined);
      if (report.type === "done") for (const id of report.ids) unsent.delete(id);
      if (report.type === "crashed") return CRASHED;
      if (report.type === "answer") loss ??= lossIn(report.id, JSON.parse(report.outcome) as Outcome);
    }
    // Read first, so that the worker's last messages are not missed.
    const isGone = Atomics.load(hasExited, 0) !== 0;
    const message = receiveMessageOnPort(port)?.message as ToPage[] | DialRequest | undefined;
    batch = Array.isArray(message) ? message : [];
    if (message) continue;
    if (isGone) return CRASHED;
    if (performance.now() >= deadline) return loss ?? "the node has not finished leaving, so messages may be lost";
    Atomics.wait(hasExited, 0, 0, POLL_MS);
  }
}

/** Each loss is reported once, perhaps to a `flush` or `leave` whose caller will never resume. */
function lossIn(id: number, outcome: Outcome): string | undefined {
  if ("value" in outcome || outcome.error.isExpected) return undefined;
  return id === EXIT_CALL || outcome.error.messages !== undefined ? outcome.error.message : undefined;
}
