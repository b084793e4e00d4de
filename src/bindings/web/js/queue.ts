// The events that the page has yet to read. The worker sends more only as they are read, except for
// unreliable messages, of which this queue keeps the newest.

import type { NodeEvent } from "./events.js";
import { type RequestHandler, serve } from "./requests.js";

/** Reads are reported in steps of this cost, which is far below the worker's window. */
const REPORT_STEP = 64 * 1024;

/** The cost of unread unreliable messages beyond which the oldest are dropped. */
const UNRELIABLE_COST_MAX = 1 << 20;

const isUnreliable = (event: NodeEvent): boolean => event.type === "message" && !event.isReliable;

export class EventQueue {
  readonly #events: [NodeEvent, number][] = [];
  readonly #dispatch: (event: NodeEvent) => void;
  readonly #report: (cost: number) => void;
  readonly #handler: RequestHandler | undefined;
  #unreported = 0;
  #unreliableCost = 0;
  #hasListener = false;
  #hasEnded = false;
  /** Set while a loop reads the events. */
  #wakeLoop: (() => void) | null = null;

  constructor(dispatch: (event: NodeEvent) => void, report: (cost: number) => void, handler?: RequestHandler) {
    this.#handler = handler;
    this.#dispatch = dispatch;
    this.#report = report;
  }

  get isLooping(): boolean {
    return this.#wakeLoop !== null;
  }

  push(event: NodeEvent, cost: number): void {
    // A loop that waits in a call must not hold the handler up. But no request overtakes its sender.
    const isEarlier = ([it]: [NodeEvent, number]): boolean => "from" in it && it.from === (event as typeof it).from && !isUnreliable(it);
    if (event.type === "request" && !(this.isLooping && this.#events.some(isEarlier)) && this.#serve(event, cost)) return;
    this.#events.push([event, cost]);
    if (isUnreliable(event)) {
      // It counts as read at once, so that the worker does not hold newer messages back.
      this.#markRead(cost);
      this.#unreliableCost += cost;
      while (this.#unreliableCost > UNRELIABLE_COST_MAX) {
        const oldest = this.#events.findIndex(([it]) => isUnreliable(it));
        this.#unreliableCost -= this.#events.splice(oldest, 1)[0]?.[1] ?? 0;
      }
    }
    this.#drain();
  }

  /** The listeners that are added together all get the events that have waited. */
  listen(): void {
    queueMicrotask(() => {
      this.#hasListener = true;
      this.#drain();
    });
  }

  async *loop(): AsyncGenerator<NodeEvent, void> {
    if (this.#wakeLoop) throw new TypeError("another loop reads this node's events");
    this.#wakeLoop = () => undefined;
    try {
      while (!this.#hasEnded) {
        const event = this.#take();
        if (!event) await new Promise<void>((resolve) => (this.#wakeLoop = resolve));
        else if (event.type !== "close") yield event;
        else if (event.error) throw event.error;
      }
    } finally {
      this.#wakeLoop = null;
      this.#drain();
    }
  }

  #drain(): void {
    this.#wakeLoop?.();
    while (this.#hasListener && !this.#wakeLoop && this.#take());
  }

  #take(): NodeEvent | undefined {
    let [event, cost = 0] = this.#events.shift() ?? [];
    while (event && this.#serve(event, cost)) [event, cost = 0] = this.#events.shift() ?? [];
    if (!event) return undefined;
    if (isUnreliable(event)) this.#unreliableCost -= cost;
    else this.#markRead(cost);
    this.#hasEnded = event.type === "close";
    this.#dispatch(event);
    return event;
  }

  /** Returns whether the event was a request for the handler. */
  #serve(event: NodeEvent, cost: number): boolean {
    if (event.type !== "request" || !this.#handler) return false;
    this.#markRead(cost);
    void serve(event, this.#handler);
    return true;
  }

  #markRead(cost: number): void {
    this.#unreported += cost;
    if (this.#unreported >= REPORT_STEP) {
      this.#report(this.#unreported);
      this.#unreported = 0;
    }
  }
}
