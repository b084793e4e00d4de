// The entry `emnetchain/yjs`. Changes are broadcast. A member that may lack some asks the others for
// them, one member after another, so that nothing is downloaded twice.

import { EMNetChainError, join, type JoinOptions, type Node, type NodeEvent } from "emnetchain";
import { ObservableV2 } from "lib0/observable";
import { applyAwarenessUpdate, Awareness, encodeAwarenessUpdate, removeAwarenessStates } from "y-protocols/awareness";
import * as Y from "yjs";

import { answer, concat, Download } from "./download.js";

/** The first byte of a broadcast. */
const [UPDATE, AWARENESS] = [0, 1];

/** How often a random member is asked. That finds the changes of a member that crashed while it sent them. */
const RESYNC_MS = 15_000;

export interface ProviderOptions extends Omit<JoinOptions, "room" | "signal" | "receive" | "onRequest" | "takeRequests"> {
  awareness?: Awareness;
}

export interface ProviderEvents {
  sync: (isSynced: boolean) => void;
  status: (event: { status: "connecting" | "connected" | "disconnected" }) => void;
  "connection-error": (error: unknown) => void;
}

/** Keeps a document and its awareness equal among the members of a room. The room's messages and requests are the provider's. */
export class EMNetChainProvider extends ObservableV2<ProviderEvents> {
  readonly doc: Y.Doc;
  readonly awareness: Awareness;
  /** Whether the document has caught up with the members that are present. */
  synced = false;
  /** The provider's node, once it has joined: for the members, their `data`, and the room's state. */
  node: Node | null = null;
  readonly #stop = new AbortController();
  readonly #download: Download;
  /** The members to ask, in order. */
  readonly #due = new Set<string>();
  /** The awareness id of each member. */
  readonly #clients = new Map<string, number>();
  #isAsking = false;
  #hasJoined = false;

  constructor(url: Parameters<typeof join>[0], room: string, doc: Y.Doc, { awareness, ...options }: ProviderOptions = {}) {
    super();
    [this.doc, this.awareness, this.#download] = [doc, awareness ?? new Awareness(doc), new Download(doc)];
    const sendUpdate = (update: Uint8Array, origin: unknown): void => {
      if (origin !== this) this.#send(UPDATE, update);
    };
    const sendAwareness = ({ added, updated }: Record<"added" | "updated", number[]>, origin: unknown): void => {
      if (origin === "local") this.#send(AWARENESS, encodeAwarenessUpdate(this.awareness, [doc.clientID]));
      else if (typeof origin === "string") for (const client of [...added, ...updated]) this.#clients.set(origin, client);
    };
    const destroy = (): void => void this.destroy();
    const timer = setInterval(() => {
      const others = this.#others();
      this.#ask(this.synced ? others.splice(Math.floor(Math.random() * others.length), 1) : others);
    }, RESYNC_MS);
    doc.on("update", sendUpdate);
    doc.on("destroy", destroy);
    this.awareness.on("update", sendAwareness);
    this.#stop.signal.addEventListener("abort", () => {
      clearInterval(timer);
      doc.off("update", sendUpdate);
      doc.off("destroy", destroy);
      this.awareness.off("update", sendAwareness);
      removeAwarenessStates(this.awareness, [...this.#clients.values()], this);
      if (!awareness) this.awareness.destroy();
    });
    void this.#run(url, { ...options, room, onRequest: ({ bytes }) => answer(doc, bytes) });
  }

  /** Delivers the last changes, and leaves the room. The document stays as it is. */
  // eslint-disable-next-line @typescript-eslint/no-misused-promises -- other providers return nothing, and nobody has to await this
  override async destroy(): Promise<void> {
    this.#stop.abort();
    await this.node?.leave().catch((error: unknown) => this.#report(error));
    super.destroy();
  }

  async #run(url: Parameters<typeof join>[0], options: JoinOptions): Promise<void> {
    const { signal } = this.#stop;
    try {
      // With a signal, a join keeps trying for as long as the service is out of reach.
      this.node = await join(url, { ...options, signal });
      if (signal.aborted) await this.node.leave();
      for await (const event of this.node) this.#handle(event, this.node);
    } catch (error) {
      if (!signal.aborted) this.#report(error);
    }
    this.#setSynced(false);
    this.emit("status", [{ status: "disconnected" }]);
  }

  #handle(event: NodeEvent, node: Node): void {
    if (event.type === "status") {
      this.emit("status", [{ status: event.trouble ? "connecting" : "connected" }]);
    } else if (event.type === "joined") {
      // The first list ends with this node. A later member may bring changes too.
      this.#hasJoined ||= event.member.id === node.id;
      if (!this.#hasJoined) return;
      this.#ask(event.member.id === node.id ? this.#others() : [event.member.id]);
      this.awareness.setLocalState(this.awareness.getLocalState());
    } else if (event.type === "left") {
      if (event.id === node.id) this.#setSynced(false);
      removeAwarenessStates(this.awareness, [this.#clients.get(event.id) ?? -1], this);
      this.#clients.delete(event.id);
      this.#due.delete(event.id);
    } else if (event.type === "gap") {
      // The sender may have gone.
      this.#ask(this.#others());
    } else if (event.type === "message") {
      try {
        if (event.bytes[0] === UPDATE) Y.applyUpdate(this.doc, event.bytes.subarray(1), this);
        if (event.bytes[0] === AWARENESS) applyAwarenessUpdate(this.awareness, event.bytes.subarray(1), event.from);
      } catch (cause) {
        this.#report(new Error(`cannot apply a message of ${event.from}`, { cause }));
      }
    }
  }

  #others(): string[] {
    return [...(this.node?.members.keys() ?? [])].filter((id) => id !== this.node?.id);
  }

  #send(kind: number, payload: Uint8Array): void {
    this.node?.broadcast(concat(kind, payload)).catch((error: unknown) => this.#report(error));
  }

  #ask(members: string[]): void {
    for (const id of members) this.#due.add(id);
    if (this.node && !this.#isAsking) void this.#catchUp(this.node);
  }

  async #catchUp(node: Node): Promise<void> {
    let [hasAnswer, hasFailure] = [false, false];
    this.#isAsking = true;
    for (const id of this.#due) {
      this.#due.delete(id);
      try {
        await this.#download.run(async (request) => (await node.request(id, request, { signal: this.#stop.signal })).bytes, this);
        hasAnswer = true;
      } catch (error) {
        // A member that is gone, or that runs another program, has nothing to give.
        if (this.#stop.signal.aborted || (error instanceof EMNetChainError && ["gone", "no_handler"].includes(error.code))) continue;
        hasFailure = true;
        this.#report(error);
      }
    }
    this.#isAsking = false;
    if ((hasAnswer || !hasFailure) && node.members.has(node.id) && !this.#stop.signal.aborted) this.#setSynced(true);
  }

  #setSynced(isSynced: boolean): void {
    if (this.synced !== isSynced) this.emit("sync", [(this.synced = isSynced)]);
  }

  #report(error: unknown): void {
    if (this._observers.has("connection-error")) this.emit("connection-error", [error]);
    else console.warn("emnetchain/yjs:", error);
  }
}
