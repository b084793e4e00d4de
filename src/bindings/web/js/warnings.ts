// Logs a node's failure and its lasting trouble, for programs that ignore those events.

import type { NodeEvent } from "./events.js";

/** Shorter trouble, such as a failover, is routine. The Rust and Python clients wait as long. */
const LASTING_MS = 5000;

export class Warnings {
  #trouble = "";
  /** It stays set after it has fired, so that each outage is logged once. */
  #timer: ReturnType<typeof setTimeout> | undefined;

  /** An error that ends a node while it `isJoining` is not logged, because `join` rejects with it. */
  observe(event: NodeEvent, isJoining: boolean): void {
    if (event.type === "status" && event.trouble) {
      this.#trouble = event.trouble.text;
      this.#timer ??= setTimeout(() => console.warn(`emnetchain: still retrying: ${this.#trouble}`), LASTING_MS);
    } else if (event.type === "status" || event.type === "close") {
      this.stop();
    }
    if (event.type === "close" && event.error && !isJoining) {
      console.warn(`emnetchain: the node has ended: ${event.error.message} (${event.error.code})`);
    }
  }

  /** Cancels the warning about the current trouble. */
  stop(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }
}
