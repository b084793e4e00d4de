// The page's connection to its worker: calls and their answers, and the worker's end.

import { EMNetChainError, type ErrorFields } from "./error.js";
import { type Call, type Outcome, toEngineJson, type ToPage, type ToWorker } from "./messages.js";
import { type Bytes, read } from "./payload.js";
import { Pipes } from "./pipes.js";
import type { EngineThread } from "./platform.js";

const ENDED: ErrorFields = { code: "ended", message: "the node has ended" };

/** What the worker reports by itself. */
export type Report = Extract<ToPage, { type: "started" | "event" | "ended" }>;

export class WorkerConnection {
  readonly #thread: EngineThread;
  readonly #pipes = new Pipes((message, transfer) => this.post(message, transfer));
  readonly #calls = new Map<number, (outcome: Outcome) => void>();
  readonly #report: (report: Report) => void;
  #lastCall = 0;
  #hasEnded = false;
  /** What calls fail with once the node has ended. */
  #ended = ENDED;
  /** Set while calls wait for a Blob to be read. It resolves once the last of them is posted. */
  #backlog: Promise<void> | undefined;

  constructor(thread: EngineThread, report: (report: Report) => void) {
    this.#thread = thread;
    this.#report = report;
    thread.listen(
      (message) => this.#handle(message),
      (cause) => {
        this.#ended = { code: "failed", message: `the node has crashed: ${cause}` };
        this.end(this.#ended);
      },
      () => this.#backlog !== undefined,
    );
  }

  post(message: ToWorker, transfer: Transferable[] = []): void {
    this.#thread.post(message, transfer);
  }

  /** Bytes must be a copy, because the worker takes them. */
  call(call: Call, signal?: AbortSignal, body: Bytes | Blob = new Uint8Array()): Promise<unknown> {
    return this.#inOrder(body, (bytes) =>
      this.#request(signal, (id) => this.post({ type: "call", id, call: toEngineJson(call), bytes }, [bytes.buffer])),
    );
  }

  async leave(isLeaving: boolean): Promise<void> {
    this.explainEnd(`this node has ${isLeaving ? "left" : "detached from"} its room; call join for a new node`);
    if (this.#backlog) await this.#backlog;
    if (this.#hasEnded && this.#ended.code === ENDED.code) return;
    try {
      await this.#request(undefined, (id) => this.post({ type: "end", id, isLeaving }));
    } finally {
      this.end();
    }
  }

  /** Names the cause in the errors of later calls. The first cause counts. */
  explainEnd(message: string): void {
    if (this.#ended === ENDED) this.#ended = { ...ENDED, message };
  }

  /** Stops the worker at once. */
  end(error?: ErrorFields): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#thread.stop();
    this.#pipes.closeAll();
    for (const settle of this.#calls.values()) settle({ error: this.#ended });
    this.#report({ type: "ended", error });
  }

  /** No call overtakes a Blob that is being read. */
  #inOrder(body: Bytes | Blob, request: (bytes: Bytes) => Promise<unknown>): Promise<unknown> {
    if (!this.#backlog && !(body instanceof Blob)) return request(body);
    const turn = Promise.resolve(this.#backlog).then(() => (body instanceof Blob ? read(body) : body));
    const answer = turn.then(request);
    const pass = (): void => {
      if (this.#backlog === backlog) this.#backlog = undefined;
    };
    const backlog = (this.#backlog = turn.then(pass, pass));
    return answer;
  }

  async #request(signal: AbortSignal | undefined, send: (id: number) => void): Promise<unknown> {
    signal?.throwIfAborted();
    if (this.#hasEnded) throw new EMNetChainError(this.#ended);
    const id = (this.#lastCall = (this.#lastCall + 1) >>> 0);
    // The worker decides whether it is too late, so an aborted message was never sent.
    const cancel = (): void => this.post({ type: "cancel", id });
    signal?.addEventListener("abort", cancel);
    const outcome = await new Promise<Outcome>((resolve) => {
      this.#calls.set(id, resolve);
      send(id);
    });
    this.#calls.delete(id);
    signal?.removeEventListener("abort", cancel);
    if ("value" in outcome) return outcome.value;
    if (outcome.error.code === "aborted") signal?.throwIfAborted();
    const isExplained = outcome.error.code === ENDED.code && this.#ended !== ENDED;
    throw new EMNetChainError(isExplained ? this.#ended : outcome.error);
  }

  #handle(message: ToPage): void {
    if (this.#hasEnded) return;
    switch (message.type) {
      case "answer":
        this.#calls.get(message.id)?.(JSON.parse(message.outcome) as Outcome);
        break;
      case "ended":
        this.end(message.error);
        break;
      case "started":
      case "event":
        this.#report(message);
        break;
      default:
        this.#pipes.handle(message);
    }
  }
}
