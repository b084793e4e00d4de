// Runs one node in a worker, whose timers and sockets go on while the page is hidden or its main
// thread is busy. The node has its own instance of the engine, so its crash ends no other node of
// that worker, and its memory is freed when it ends.
//
// The calls and packets that arrive together share one *turn* of the engine, and so its signatures
// and packets. All that a turn reports goes to the page as one batch.

import type { Engine } from "./engine/engine.js";
import { instantiate } from "./engine/instance.js";
import { describe } from "./error.js";
import { type EngineCall, type JoinMessage, toEngineJson, type ToWorker } from "./messages.js";
import type { WorkerHost } from "./platform.js";
import { Shell } from "./shell.js";

/** Calls beyond this time wait for the next task, so that a flood holds up no socket or timer. */
const CALLS_MS = 5;

export class NodeRunner {
  readonly #host: WorkerHost;
  readonly #shell: Shell;
  /** The engine, and the page's count of the unreliable messages that it has taken. */
  #node: { engine: Engine; taken: Int32Array } | undefined;
  /** The page bounds these. */
  readonly #calls: EngineCall[] = [];
  #isTurnDue = false;
  #hasStopped = false;

  constructor(host: WorkerHost) {
    this.#host = host;
    this.#shell = new Shell(host, (input) => this.#feed(input));
  }

  handle(message: ToWorker): void {
    switch (message.type) {
      case "dial":
        this.#shell.sockets.dialEarly(message.url);
        break;
      case "join":
        this.#start(message);
        this.#turn();
        break;
      case "read":
        this.#feed((engine) => engine.read(message.cost));
        break;
      case "channel":
        this.#shell.takeChannel(message.pipe, message.channel);
        break;
      case "described":
        this.#feed((engine) => engine.pipeDescribed(message.pipe, JSON.stringify(message.end)));
        break;
      default:
        this.#calls.push(message);
        this.#requestTurn();
    }
  }

  /** Gives up the node's sockets and its timer, without a word to the other members. */
  stop(): void {
    this.#hasStopped = true;
    this.#shell.stop();
  }

  #start({ engine: code, options, identity, taken }: JoinMessage): void {
    let instance;
    try {
      instance = instantiate(code);
    } catch (error) {
      const advice = /CSP|security policy/i.test(describe(error)) ? "; add 'wasm-unsafe-eval' to script-src" : "";
      this.#shell.report({ type: "ended", error: { code: "failed", message: `cannot compile the engine (${describe(error)})${advice}` } });
      return;
    }
    try {
      this.#node = { engine: new instance.Engine(toEngineJson(options), identity, this.#shell), taken };
      this.#shell.report({ type: "started", key: this.#node.engine.key() });
    } catch (error) {
      this.#shell.report({ type: "ended", error: { code: "invalid", message: describe(error) } });
    }
  }

  #feed(input: (engine: Engine) => void): void {
    this.#guard(input);
    this.#requestTurn();
  }

  /** Every use of the engine passes here, because a panic leaves it unusable. */
  #guard(use: (engine: Engine, taken: Int32Array) => void): void {
    if (!this.#node || this.#hasStopped) return;
    try {
      use(this.#node.engine, this.#node.taken);
    } catch (error) {
      this.#shell.report({ type: "crashed", cause: describe(error) });
      this.stop();
    }
  }

  #requestTurn(): void {
    if (this.#isTurnDue) return;
    this.#isTurnDue = true;
    this.#host.inNextTask(() => {
      this.#isTurnDue = false;
      this.#turn();
    });
  }

  #turn(): void {
    this.#guard((engine, taken) => {
      const unreliable = this.#passCalls(engine);
      engine.turn();
      if (this.#calls.length > 0) this.#requestTurn();
      if (unreliable === 0) return;
      if (taken.buffer instanceof ArrayBuffer) this.#shell.report({ type: "taken", count: (taken[0] = (taken[0] ?? 0) + unreliable) });
      else Atomics.add(taken, 0, unreliable);
    });
    this.#shell.postReports();
  }

  /** Returns the number of unreliable messages among the calls that it has passed. */
  #passCalls(engine: Engine): number {
    const deadline = performance.now() + CALLS_MS;
    let [count, unreliable] = [0, 0];
    for (let call, previous; (call = this.#calls[count]); previous = call, count++) {
      if (previous && performance.now() >= deadline) break;
      // The engine has a queue for each kind of message, and a turn keeps no order between the two.
      if (previous && (previous.type === "unreliable") !== (call.type === "unreliable")) engine.turn();
      if (call.type === "unreliable") unreliable++;
      pass(call, engine);
    }
    this.#calls.splice(0, count);
    return unreliable;
  }
}

function pass(call: EngineCall, engine: Engine): void {
  switch (call.type) {
    case "call":
      engine.call(call.id, call.call, call.bytes, call.hasSignal);
      break;
    case "unreliable":
      engine.sendUnreliable(call.to, call.bytes);
      break;
    case "cancel":
      engine.cancel(call.id);
      break;
    case "end":
      engine.end(call.id, call.isLeaving);
      break;
  }
}
