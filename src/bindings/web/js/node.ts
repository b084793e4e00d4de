// The page's handle of a node.

// Declares `Symbol.asyncDispose` in projects whose own `lib` lacks it.
/// <reference lib="esnext.disposable" preserve="true" />

import { bounded, checkType, invalid } from "./arguments.js";
import { WorkerConnection } from "./connection.js";
import { EVENT_BYTES, REQUEST_TIMEOUT_MS } from "./engine/limits.js";
import { EMNetChainError, type ErrorFields } from "./error.js";
import type { Host, LinkStats, Member, NodeEvent, NodeEventMap, Path, Payload, RoomState, Trouble } from "./events.js";
import type { Lease } from "./identity.js";
import type { EventFields } from "./inbox.js";
import { ownFields, showFields } from "./inspect.js";
import type { JoinRequest } from "./messages.js";
import { type Bytes, type Data, LIMITS, snapshot, withBytes } from "./payload.js";
import type { EngineThread } from "./platform.js";
import { EventQueue } from "./queue.js";
import { addAnswers, type RequestHandler } from "./requests.js";

export interface CallOptions {
  signal?: AbortSignal;
}

/** The names of these types are global only with the DOM library, which a Node.js project lacks. */
type ListenerOptions<Method extends "addEventListener" | "removeEventListener"> = Parameters<EventTarget[Method]>[2];

/** The service's last word, which becomes the error of `close`. */
interface Refusal {
  type: "refused";
  trouble: Trouble;
}

class ChainEvent extends Event {
  static {
    showFields(this.prototype, "Event", (event) => ({ type: event.type, ...ownFields(event) }));
  }
}

function roomState(version: number, bytes: Bytes): RoomState {
  return showFields(withBytes({ version }, bytes) as RoomState, "RoomState", ownFields);
}

/** A missing id must not turn a private message into a broadcast. */
function checkId(id: unknown): string {
  return checkType("the id", id, "string", ', such as "n7"');
}

/** Returns whole milliseconds that JSON can hold. The engine checks the limit. */
function checkTime(name: string, time: number): number {
  if (checkType(name, time, "number") >= 0) return Math.round(Math.min(time, Number.MAX_SAFE_INTEGER));
  throw invalid(`${name} is 0 or more milliseconds, not ${String(time)}`);
}

/**
 * A member of a room, as `join` returns it. Its events wait until the page adds a listener, or
 * loops over them with `for await`. Its properties may be up to 1 MiB ahead of unread events.
 */
export class Node extends EventTarget {
  readonly #connection: WorkerConnection;
  readonly #lease: Lease;
  readonly #queue: EventQueue;
  readonly #members = new Map<string, Member>();
  readonly #away = new Set<string>();
  #id = "";
  #room = "";
  #key = "";
  #host: Host | null = null;
  #state = roomState(0, new Uint8Array());
  #trouble: Trouble | null = null;
  #refusal: ErrorFields | undefined;
  #hasMembers = false;
  #leaving: Promise<void> | undefined;
  /** Sees every event on arrival. */
  readonly #observe: (event: NodeEvent) => void;

  /** `await using` calls `leave` at the end of its block, unless the node has left or detached. */
  declare [Symbol.asyncDispose]: () => Promise<void>;

  static {
    // A browser without `await using` lacks the symbol. Compilers of that syntax then use this one.
    const { asyncDispose = Symbol.for("Symbol.asyncDispose") } = Symbol as { asyncDispose?: symbol };
    Object.defineProperty(this.prototype, asyncDispose, {
      configurable: true,
      writable: true,
      value(this: Node): Promise<void> {
        // An earlier `leave` or `detach` has given its error to its own caller.
        return this.#leaving?.catch(() => undefined) ?? this.leave();
      },
    });
    showFields(this.prototype, "Node", (node) => {
      // The prototype itself has no fields, and its getters throw.
      if (!(#id in node)) return {};
      const { id, room, key, host, members, away, state, trouble } = node;
      return { id, room, key, host, members, away, state, trouble };
    });
  }

  /**
   * Also returns a function that ends the node of a join that has failed.
   * @internal
   */
  static start(
    thread: EngineThread,
    lease: Lease,
    request: JoinRequest,
    observe: (event: NodeEvent) => void,
    onRequest?: RequestHandler,
  ): [Node, () => void] {
    const node = new Node(thread, lease, request, observe, onRequest);
    const withdraw = (): void => {
      lease.report("withdraw");
      // The service may have admitted the node, and would keep its seat for the whole grace.
      node.#connection.leave(!lease.wasDetached).catch(() => undefined);
    };
    return [node, withdraw];
  }

  private constructor(thread: EngineThread, lease: Lease, request: JoinRequest, observe: (event: NodeEvent) => void, onRequest?: RequestHandler) {
    super();
    this.#queue = new EventQueue((event) => this.dispatchEvent(event), (cost) => this.#connection.post({ type: "read", cost }), onRequest);
    this.#connection = new WorkerConnection(thread, request, {
      started: (key) => (this.#key = key),
      event: (fields, bytes) => this.#handleEvent(fields, bytes),
      ended: (error) => this.#handleEnd(error),
      isLooping: () => this.#queue.isLooping,
    });
    this.#lease = lease;
    this.#observe = observe;
  }

  /** The id that the service has assigned, such as `n17`. */
  get id(): string {
    return this.#id;
  }

  /**
   * The name of the room, with its seats and its number, such as `duel~4~17`. A friend joins with
   * this name as `room`, and without `seats` and `quickMatch`.
   */
  get room(): string {
    return this.#room;
  }

  /** The key that other members see in this node's messages. */
  get key(): string {
    return this.#key;
  }

  /** The members by id, in the order in which they joined, this node included. */
  get members(): ReadonlyMap<string, Member> {
    return this.#members;
  }

  /** With `watchAway`: the ids of the members that are silent, and within their grace. */
  get away(): ReadonlySet<string> {
    return this.#away;
  }

  /** It is `null` only if the service does not list members. */
  get host(): Host | null {
    return this.#host;
  }

  get state(): RoomState {
    return this.#state;
  }

  get trouble(): Trouble | null {
    return this.#trouble;
  }

  /**
   * Sends up to 16 MiB reliably to every other member. It waits while the send buffer is full, and
   * rejects with `busy` if 256 MiB of sends are waiting already.
   */
  async broadcast(data: Data, { signal }: CallOptions = {}): Promise<void> {
    await this.#connection.send(undefined, data, signal);
  }

  /** Like `broadcast`, privately to one member. A slow member delays only the sends to it. */
  async sendTo(id: string, data: Data, { signal }: CallOptions = {}): Promise<void> {
    await this.#connection.send(bounded(checkId(id)), data, signal);
  }

  /**
   * Sends up to 16 MiB to a member, and returns its answer. The request keeps its order among this
   * node's messages, and is handled at most once. `timeoutMs` is 30,000 by default, and an hour at most.
   */
  async request(id: string, data: Data, { signal, timeoutMs = REQUEST_TIMEOUT_MS }: CallOptions & { timeoutMs?: number } = {}): Promise<Payload> {
    const request = { to: checkId(id), timeoutMs: checkTime("timeoutMs", timeoutMs) };
    return withBytes({}, (await this.#connection.call({ request }, signal, snapshot(data))) as Bytes) as Payload;
  }

  /** Sends up to 1,180 bytes to every other member, like UDP. */
  broadcastUnreliable(data: Data): void {
    this.#connection.sendUnreliable(undefined, data);
  }

  sendUnreliableTo(id: string, data: Data): void {
    this.#connection.sendUnreliable(bounded(checkId(id)), data);
  }

  /** Waits until all reliable messages so far are delivered, and rejects if one is not. */
  async flush({ signal }: CallOptions = {}): Promise<void> {
    await this.#connection.flush(undefined, signal);
  }

  /** Like `flush`, for the `sendTo` messages to one member. Other members do not delay it. */
  async flushTo(id: string, { signal }: CallOptions = {}): Promise<void> {
    await this.#connection.flush(checkId(id), signal);
  }

  /** Waits until a link to a neighbour is up. */
  async linked({ signal }: CallOptions = {}): Promise<void> {
    await this.#connection.call("linked", signal);
  }

  /** Returns the path of each member that has a link to this node. Others are reached by the chain. */
  async paths(): Promise<Map<string, Path>> {
    return new Map([...(await this.linkStats())].map(([id, { path }]) => [id, path]));
  }

  /** Returns the round trip, loss and queued bytes of each member that has a link to this node. */
  async linkStats(): Promise<Map<string, LinkStats>> {
    return new Map((await this.#connection.call("linkStats")) as [string, LinkStats][]);
  }

  /** Returns how many frames were dropped for a wrong signature or seal. */
  async rejected(): Promise<number> {
    return (await this.#connection.call("rejected")) as number;
  }

  /** Replaces the access token, for the next time that the node connects. */
  async setAccessToken(token: string): Promise<void> {
    await this.#connection.call({ setAccessToken: checkType("the access token", token, "string") });
  }

  /** Replaces this member's `data` by up to 256 bytes. Once it has resolved, `members` has the new data. */
  async setData(data: string, { signal }: CallOptions = {}): Promise<void> {
    const text = checkType("a member's data", data, "string", "; pass an object through JSON.stringify");
    await this.#connection.call({ setData: text }, signal);
  }

  /**
   * As the host of `epoch`, replaces `version` of the room's state. Returns the new version. With
   * the grant `write`, any member may call it, and `epoch` is ignored.
   */
  async setState(
    epoch: number,
    version: number,
    data: Data,
    { signal }: CallOptions = {},
  ): Promise<number> {
    if (![epoch, version].every((number) => Number.isSafeInteger(number) && number >= 0)) {
      throw new TypeError("setState takes host.epoch and state.version before the data");
    }
    const call = { setState: { epoch, version } };
    return (await this.#connection.call(call, signal, snapshot(data, LIMITS.state))) as number;
  }

  /** As the host, removes a member, and bans it for up to 24 hours. */
  async removeMember(
    id: string,
    { reason = "", banMs = 0, signal }: CallOptions & { reason?: string; banMs?: number } = {},
  ): Promise<void> {
    const removal = { id: checkId(id), reason: checkType("the reason", reason, "string"), banMs: checkTime("banMs", banMs) };
    await this.#connection.call({ removeMember: removal }, signal);
  }

  /** As the host, closes the room to newcomers, or opens it. */
  async setClosed(isClosed: boolean, { signal }: CallOptions = {}): Promise<void> {
    await this.#connection.call({ setClosed: checkType("isClosed", isClosed, "boolean") }, signal);
  }

  /** Returns whether the room is closed to newcomers. Each call asks the service. */
  async isClosed({ signal }: CallOptions = {}): Promise<boolean> {
    return (await this.#connection.call("isClosed", signal)) as boolean;
  }

  /**
   * Flushes, and leaves the room. It rejects if a member has missed a message, and has left. The
   * tab's next `join` has a new key, even if this node had ended before.
   */
  leave(): Promise<void> {
    this.#lease.report("leave");
    return (this.#leaving ??= this.#connection.leave(true));
  }

  /** Like `leave`, but this tab's next `join` resumes with the same id. */
  detach(): Promise<void> {
    this.#lease.report("detach");
    return (this.#leaving ??= this.#connection.leave(false));
  }

  /** Ends with the node, and throws if the service has refused it. */
  [Symbol.asyncIterator](): AsyncGenerator<NodeEvent, void> {
    return this.#queue.loop();
  }

  override addEventListener<Type extends keyof NodeEventMap>(
    type: Type,
    listener: (event: NodeEventMap[Type]) => unknown,
    options?: ListenerOptions<"addEventListener">,
  ): void;
  override addEventListener(...parameters: Parameters<EventTarget["addEventListener"]>): void;
  override addEventListener(...parameters: Parameters<EventTarget["addEventListener"]>): void {
    super.addEventListener(...parameters);
    this.#queue.listen();
  }

  override removeEventListener<Type extends keyof NodeEventMap>(
    type: Type,
    listener: (event: NodeEventMap[Type]) => unknown,
    options?: ListenerOptions<"removeEventListener">,
  ): void;
  override removeEventListener(...parameters: Parameters<EventTarget["removeEventListener"]>): void;
  override removeEventListener(...parameters: Parameters<EventTarget["removeEventListener"]>): void {
    super.removeEventListener(...parameters);
  }

  #handleEnd(cause: ErrorFields | undefined): void {
    this.#lease.report("ended");
    const fields = cause ?? this.#refusal;
    const error = fields ? new EMNetChainError(fields) : null;
    this.#emit(Object.assign(new ChainEvent("close"), { error }) as NodeEvent, 0);
  }

  #handleEvent({ type, ...fields }: EventFields, bytes: Bytes): void {
    const event = Object.assign(new ChainEvent(type), fields) as NodeEvent | Refusal;
    if (event.type === "refused") {
      this.#refusal = { code: event.trouble.code, message: event.trouble.text };
      this.#connection.explainEnd(`the service has refused this node: ${event.trouble.text} (${event.trouble.code})`);
    } else {
      if (event.type === "request") addAnswers(event, this.#connection);
      const hasBytes = type === "message" || type === "request" || type === "state";
      this.#emit(hasBytes ? withBytes(event, bytes) : event, EVENT_BYTES + bytes.length);
    }
  }

  #emit(event: NodeEvent, cost: number): void {
    if (event.type === "joined" || event.type === "updated") {
      this.#members.set(event.member.id, event.member);
    } else if (event.type === "left") {
      this.#members.delete(event.id);
      this.#away.delete(event.id);
    } else if (event.type === "away") {
      this.#away.add(event.id);
    } else if (event.type === "back") {
      this.#away.delete(event.id);
    } else if (event.type === "host") {
      this.#host = { id: event.id, epoch: event.epoch };
    } else if (event.type === "state") {
      this.#state = roomState(event.version, event.bytes);
    } else if (event.type === "status") {
      this.#id = event.id ?? this.#id;
      this.#room = event.room ?? this.#room;
      this.#trouble = event.trouble;
    }
    this.#observe(event);
    // The page cannot read before `join` resolves, and a long member list must not hold that up.
    if (!this.#hasMembers) this.#connection.post({ type: "read", cost });
    this.#queue.push(event, this.#hasMembers ? cost : 0);
    this.#hasMembers ||= event.type === "host" || event.type === "watchfailed";
  }
}
