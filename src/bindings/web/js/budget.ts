// The page's account of the calls that the engine has not answered. It bounds their memory, and
// lets a send resolve without a round trip to the worker.

import { EMNetChainError } from "./error.js";

const KIB = 1 << 10;
const MIB = 1 << 20;

/** What a call counts beside its payload: its promise here, and its future in the engine. */
const CALL_BYTES = 2 * KIB;

/** Beyond these bytes of unanswered calls, the next is refused. The engine's memory ends at 4 GiB. */
const QUEUE_BYTES = 256 * MIB;

/** The unanswered sends to one recipient, or the broadcasts, that may have resolved already. */
const LOCAL_BYTES = 512 * KIB;

/** What a send counts there beside its payload, so that 500 small ones fit. */
const LOCAL_SEND_BYTES = KIB;

/** A larger send always waits for the engine. It takes longer than that round trip anyway. */
const SMALL_BYTES = LOCAL_BYTES / 4;

/** A loop of sends that all resolve at once would hold up the page's timers and events for longer. */
const UNINTERRUPTED_MS = 10;

/** Beyond this many recipients with credit, all must earn it again. */
const CREDITS_MAX = 1024;

/** Bounds the bytes of unanswered calls. */
export class CallQuota {
  readonly #subject: string;
  #bytes = 0;

  constructor(subject: string) {
    this.#subject = subject;
  }

  /** Call it before the payload is copied. */
  checkRoom(): void {
    if (this.#bytes < QUEUE_BYTES) return;
    const message = `${String(QUEUE_BYTES / MIB)} MiB of this node's ${this.#subject} are waiting already; await them before you make more`;
    throw new EMNetChainError({ code: "busy", message });
  }

  /** Returns a function to call when the call has ended. */
  charge(size: number): () => void {
    this.#bytes += CALL_BYTES + size;
    return () => (this.#bytes -= CALL_BYTES + size);
  }
}

/** A recipient's id, or `undefined` for the broadcasts. */
export type Recipient = string | undefined;

/** The unanswered sends to one recipient. */
interface Lane {
  bytes: number;
  /** The number of those whose promises wait for the engine. */
  waiting: number;
}

/** A send's share of the budget. */
export interface SendShare {
  /** Whether its promise resolves at once. The engine must then queue it, even if it has no room. */
  isAccepted: boolean;
  release(hasSucceeded: boolean): void;
}

/**
 * Decides which sends resolve at once. A recipient has *credit* while the engine has taken the last
 * send that waited for it, and that send was small. So the engine has checked the id, and a full
 * queue makes every send wait, where it can be aborted, until there is room again.
 */
export class SendBudget {
  readonly quota = new CallQuota("sends");
  readonly #lanes = new Map<Recipient, Lane>();
  readonly #credits = new Set<Recipient>();
  /** When the first send was accepted since the page has last heard from the worker. */
  #acceptingSince: number | undefined;

  admit(to: Recipient, size: number, mayAccept: boolean): SendShare {
    const [cost, uncharge] = [LOCAL_SEND_BYTES + size, this.quota.charge(size)];
    const lane = this.#lanes.get(to) ?? { bytes: 0, waiting: 0 };
    this.#lanes.set(to, lane);
    lane.bytes += cost;
    const isSmall = size <= SMALL_BYTES;
    // The engine sends nothing past a broadcast that waits.
    const isNext = lane.waiting === 0 && !this.#lanes.get(undefined)?.waiting;
    const isAccepted = mayAccept && isSmall && isNext && lane.bytes <= LOCAL_BYTES && this.#credits.has(to) && this.#hasTime();
    if (!isAccepted) lane.waiting++;
    const release = (hasSucceeded: boolean): void => {
      uncharge();
      lane.bytes -= cost;
      if (lane.bytes === 0) this.#lanes.delete(to);
      if (isAccepted) return;
      lane.waiting--;
      if (this.#credits.size >= CREDITS_MAX) this.#credits.clear();
      if (hasSucceeded && isSmall) this.#credits.add(to);
      else this.#credits.delete(to);
    };
    return { isAccepted, release };
  }

  /** Notes that the page's event loop has run. */
  noteInterruption(): void {
    this.#acceptingSince = undefined;
  }

  #hasTime(): boolean {
    const now = performance.now();
    return now < (this.#acceptingSince ??= now) + UNINTERRUPTED_MS;
  }
}

/** The unreliable messages that may wait for the engine, which queues as many. */
const UNRELIABLE_MESSAGES_MAX = 2048;

/** Some browsers have the class, but let only an isolated page pass it to a worker. */
const CAN_SHARE = typeof SharedArrayBuffer !== "undefined" && (typeof crossOriginIsolated === "undefined" || crossOriginIsolated);

/** Bounds the unreliable messages that the engine has not taken. The counts wrap around. */
export class UnreliableQuota {
  /**
   * The worker counts here. With shared memory, as in Node.js, a thread that never returns to its
   * event loop sees that too. Otherwise the worker reports its count.
   */
  readonly taken = new Int32Array(CAN_SHARE ? new SharedArrayBuffer(4) : new ArrayBuffer(4));
  #charged = 0;

  hasRoom(): boolean {
    const taken = CAN_SHARE ? Atomics.load(this.taken, 0) : (this.taken[0] ?? 0);
    return ((this.#charged - taken) | 0) < UNRELIABLE_MESSAGES_MAX;
  }

  charge(messages: 1 | -1): void {
    this.#charged = (this.#charged + messages) | 0;
  }
}
