// Unpacks the worker's batches, in order.
//
// The promises that one event settles must run before the next event, as if each had a task of its
// own. Otherwise a loop that awaits one event after another, as with `once`, would miss some.

import { platform } from "#platform";

import type { EventRun, ToPage } from "./messages.js";
import type { Bytes } from "./payload.js";

/** An event's own fields. Those of one run share this object. */
export type EventFields = Readonly<{ type: string }>;

export interface InboxReader {
  report(report: Exclude<ToPage, EventRun>): void;
  event(fields: EventFields, bytes: Bytes): void;
  /** Whether a `for await` loop reads the events. It takes each message from a queue, so it misses none. */
  isLooping(): boolean;
}

export class Inbox {
  readonly #reader: InboxReader;
  #unread: ToPage[] = [];
  /** Set while it pauses or delivers. */
  #steps: Generator<undefined, void> | undefined;

  constructor(reader: InboxReader) {
    this.#reader = reader;
  }

  get unread(): readonly ToPage[] {
    return this.#unread;
  }

  push(batch: ToPage[]): void {
    for (const report of batch) this.#unread.push(report);
    if (this.#steps) return;
    this.#steps = this.#deliver();
    this.#resume();
  }

  /** Drops what is unread. */
  clear(): void {
    this.#unread = [];
  }

  readonly #resume = (): void => {
    if (this.#steps?.next().done === false) platform.afterMicrotasks(this.#resume);
    else this.#steps = undefined;
  };

  /** Yields where it must pause. */
  *#deliver(): Generator<undefined, void> {
    for (let report, isFirst = true; (report = this.#unread[0]); this.#unread.shift(), isFirst = false) {
      if (report.type !== "events") {
        if (report.type === "ended" && !isFirst) yield;
        this.#reader.report(report);
        continue;
      }
      const { bytes, sizes } = report;
      const fields = JSON.parse(report.fields) as EventFields;
      let at = 0;
      for (const size of sizes) {
        if (!isFirst && !(fields.type === "message" && this.#reader.isLooping())) yield;
        if (this.#unread[0] !== report) return;
        isFirst = false;
        // Each event has a buffer of its own, which the page may keep or transfer.
        this.#reader.event(fields, sizes.length === 1 ? bytes : bytes.slice(at, (at += size)));
      }
    }
  }
}
