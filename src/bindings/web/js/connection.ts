// The page's connection to its node in the worker: calls and their answers, and the node's end.
//
// Each call is posted at once, and the worker batches them. A batch that waited here would be stuck
// if the page blocked its thread after a send had resolved.

import { CallQuota, type Recipient, SendBudget, UnreliableQuota } from "./budget.js";
import { EMNetChainError, type ErrorFields } from "./error.js";
import { Inbox, type InboxReader } from "./inbox.js";
import { type Call, type EventRun, type JoinRequest, type Outcome, toEngineJson, type ToPage, type ToWorker, transferOf } from "./messages.js";
import { type Bytes, type Data, LIMITS, read, sizeOf, snapshot } from "./payload.js";
import { Pipes } from "./pipes.js";
import type { EngineThread } from "./platform.js";

const ENDED: ErrorFields = { code: "ended", message: "the node has ended" };
const DONE: Outcome = { value: null };
const BROADCAST = toEngineJson("broadcast" satisfies Call);

/** Takes what the worker reports by itself. */
export interface NodeObserver extends Omit<InboxReader, "report"> {
  started(key: string): void;
  ended(error: ErrorFields | undefined): void;
}

export class WorkerConnection {
  readonly #thread: EngineThread;
  readonly #observer: NodeObserver;
  readonly #inbox: Inbox;
  readonly #pipes = new Pipes((message, transfer) => this.post(message, transfer));
  readonly #calls = new Map<number, (outcome: Outcome) => void>();
  readonly #sends = new SendBudget();
  readonly #unreliable = new UnreliableQuota();
  /** Apart from the sends, so that a page which has sent too much can still flush. */
  readonly #otherCalls = new CallQuota("calls");
  #lastCall = 0;
  #hasEnded = false;
  /** What calls fail with once the node has ended. */
  #ended = ENDED;
  /** The ids of the sends that have resolved, and that the engine has not taken. */
  readonly #accepted = new Set<number>();
  /** How many of those it never will, because the node has ended. */
  #unsent = 0;
  /** Set while calls wait for a Blob to be read. It resolves once the last of them is posted. */
  #backlog: Promise<void> | undefined;

  constructor(thread: EngineThread, request: JoinRequest, observer: NodeObserver) {
    this.#thread = thread;
    this.#observer = observer;
    this.#inbox = new Inbox({ ...observer, report: (report) => this.#handle(report) });
    thread.listen({
      receive: (batch) => {
        this.#sends.noteInterruption();
        if (!this.#hasEnded) this.#inbox.push(batch);
      },
      fail: (cause) => this.#crash(cause),
      hasBacklog: () => this.#backlog !== undefined,
      unread: () => this.#inbox.unread,
      accepted: this.#accepted,
    });
    this.post({ type: "join", ...request, taken: this.#unreliable.taken });
  }

  post(message: ToWorker, transfer: Transferable[] = []): void {
    this.#thread.post(message, transfer);
  }

  /** Returns no promise if the message is accepted at once. */
  send(to: Recipient, data: Data, signal: AbortSignal | undefined): Promise<unknown> | undefined {
    this.#sends.quota.checkRoom();
    const body = snapshot(data);
    signal?.throwIfAborted();
    const call = to === undefined ? BROADCAST : toEngineJson({ sendTo: to } satisfies Call);
    const isOpen = !this.#hasEnded && this.#ended === ENDED && !this.#backlog;
    const share = this.#sends.admit(to, call.length + sizeOf(body), isOpen && !(body instanceof Blob));
    if (!share.isAccepted) {
      const answer = this.#call(call, signal, body);
      answer.then(() => share.release(true), () => share.release(false));
      return answer;
    }
    const id = this.#expect((outcome) => {
      share.release("value" in outcome);
      if ("value" in outcome) this.#accepted.delete(id);
      else this.#unsent++;
    });
    this.#accepted.add(id);
    this.post({ type: "call", id, call, bytes: body as Bytes, hasSignal: false }, transferOf(body as Bytes));
    return undefined;
  }

  /** One that cannot be sent is lost, as any other may be. */
  sendUnreliable(to: Recipient, data: Data): void {
    const body = snapshot(data, LIMITS.unreliable);
    if (this.#hasEnded || !this.#unreliable.hasRoom()) return;
    this.#unreliable.charge(1);
    const post = (bytes: Bytes): undefined => {
      this.post({ type: "unreliable", to, bytes });
    };
    this.#inOrder(body, post)?.catch(() => this.#unreliable.charge(-1));
  }

  /** Bytes must be a copy, because the worker takes them. */
  async call(call: Call, signal?: AbortSignal, body: Bytes | Blob = new Uint8Array()): Promise<unknown> {
    this.#otherCalls.checkRoom();
    const text = toEngineJson(call);
    const uncharge = this.#otherCalls.charge(text.length + sizeOf(body));
    return this.#call(text, signal, body).finally(uncharge);
  }

  async flush(to: Recipient, signal: AbortSignal | undefined): Promise<void> {
    await this.call(to === undefined ? "flush" : { flushTo: to }, signal);
    this.#checkSent();
  }

  async leave(isLeaving: boolean): Promise<void> {
    this.explainEnd(`this node has ${isLeaving ? "left" : "detached from"} its room; call join for a new node`);
    if (this.#backlog) await this.#backlog;
    const isOver = this.#hasEnded && this.#ended.code === ENDED.code;
    try {
      if (!isOver) await this.#request(undefined, (id) => this.post({ type: "end", id, isLeaving }));
      this.#checkSent();
    } finally {
      this.end();
    }
  }

  /** Names the cause in the errors of later calls. The first cause counts. */
  explainEnd(message: string): void {
    if (this.#ended === ENDED) this.#ended = { ...ENDED, message };
  }

  /** Stops the node at once. */
  end(error?: ErrorFields): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#thread.stop();
    this.#inbox.clear();
    this.#pipes.closeAll();
    for (const id of this.#calls.keys()) this.#settle(id, { error: this.#ended });
    this.#observer.ended(error);
  }

  #crash(cause: string): void {
    this.#ended = { code: "failed", message: `the node has crashed: ${cause}` };
    this.end(this.#ended);
  }

  /** The engine's flush knows nothing of messages that the engine has never taken. */
  #checkSent(): void {
    if (this.#unsent === 0) return;
    const message = `messages that were not sent: ${String(this.#unsent)}; ${this.#ended.message}`;
    throw new EMNetChainError({ code: "lost", message, messages: this.#unsent });
  }

  #call(call: string, signal: AbortSignal | undefined, body: Bytes | Blob): Promise<unknown> {
    const hasSignal = Boolean(signal);
    return this.#inOrder(body, (bytes) =>
      this.#request(signal, (id) => this.post({ type: "call", id, call, bytes, hasSignal }, transferOf(bytes))),
    );
  }

  /** No call overtakes a Blob that is being read. */
  #inOrder<Answer>(body: Bytes | Blob, request: (bytes: Bytes) => Answer): Answer | Promise<unknown> {
    if (!this.#backlog && !(body instanceof Blob)) return request(body);
    const turn = Promise.resolve(this.#backlog).then(() => (body instanceof Blob ? read(body) : body));
    const answer = turn.then(request);
    const pass = (): void => {
      if (this.#backlog === backlog) this.#backlog = undefined;
    };
    const backlog = (this.#backlog = turn.then(pass, pass));
    return answer;
  }

  /** Returns the id for a new call. */
  #expect(settle: (outcome: Outcome) => void): number {
    // The id 0 is for the call at the process's exit.
    this.#lastCall = (this.#lastCall % 0xffff_ffff) + 1;
    this.#calls.set(this.#lastCall, settle);
    return this.#lastCall;
  }

  #settle(id: number, outcome: Outcome): void {
    this.#calls.get(id)?.(outcome);
    this.#calls.delete(id);
  }

  async #request(signal: AbortSignal | undefined, send: (id: number) => void): Promise<unknown> {
    signal?.throwIfAborted();
    if (this.#hasEnded) throw new EMNetChainError(this.#ended);
    let id = 0;
    // The worker decides whether it is too late, so an aborted message was never sent.
    const cancel = (): void => this.post({ type: "cancel", id });
    signal?.addEventListener("abort", cancel);
    const outcome = await new Promise<Outcome>((resolve) => send((id = this.#expect(resolve))));
    signal?.removeEventListener("abort", cancel);
    if ("value" in outcome) return outcome.value;
    if (outcome.error.code === "aborted") signal?.throwIfAborted();
    const isExplained = outcome.error.code === ENDED.code && this.#ended !== ENDED;
    throw new EMNetChainError(isExplained ? this.#ended : outcome.error);
  }

  #handle(report: Exclude<ToPage, EventRun>): void {
    switch (report.type) {
      case "done":
        for (const id of report.ids) this.#settle(id, DONE);
        break;
      case "answer":
        this.#settle(report.id, JSON.parse(report.outcome) as Outcome);
        break;
      case "reply":
        this.#settle(report.id, { value: report.bytes });
        break;
      case "taken":
        this.#unreliable.taken[0] = report.count;
        break;
      case "started":
        this.#observer.started(report.key);
        break;
      case "ended":
        this.end(report.error);
        break;
      case "crashed":
        this.#crash(report.cause);
        break;
      default:
        this.#pipes.handle(report);
    }
  }
}
