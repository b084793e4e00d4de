// What differs between a browser and Node.js. Each has a bundle, with its own "#platform".

import type { IdentityStore } from "./identity.js";
import type { EngineCode, HostAddress, ToPage, ToWorker } from "./messages.js";

/** The page's side of a node, as its thread needs it. */
export interface ThreadListener {
  receive(batch: ToPage[]): void;
  fail(cause: string): void;
  /** Returns whether the worker lacks a call, because a `Blob` is still being read. */
  hasBacklog(): boolean;
  /** Returns what it has received, but not yet handled. */
  unread(): readonly ToPage[];
  /** The ids of the sends that have resolved, and that the engine has not taken. */
  readonly accepted: ReadonlySet<number>;
}

/** One node's use of a worker, which other nodes may share. */
export interface EngineThread {
  listen(listener: ThreadListener): void;
  post(message: ToWorker, transfer: Transferable[]): void;
  stop(): void;
  /** Returns why the latest WebSocket could not be opened. A browser does not tell. */
  dialError?(): Error | undefined;
}

/** What a node needs of its worker's platform. */
export interface WorkerHost {
  post(batch: ToPage[], transfer: Transferable[]): void;
  /** It throws if the platform forbids the URL. */
  dial(url: URL): WebSocket;
  /** Runs `action` after the messages and packets that are waiting. */
  inNextTask(action: () => void): void;
}

export interface Platform {
  /** All joins share one download, which goes on when they give up. */
  loadEngine(): Promise<EngineCode>;
  /** `isResumable` if a later process can resume the node's identity. */
  startThread(isResumable: boolean): Promise<EngineThread>;
  /** Runs `action` once the promises that are settled now, and those that they settle, have run. */
  afterMicrotasks(action: () => void): void;
  /** `name` stands for the URLs, and `file` is the option `identityFile`. */
  identityStore(name: string, file: string | undefined): IdentityStore;
  /** Returns the addresses of the URLs' hosts, which decide whether a token needs TLS. It never rejects. */
  lookUp?(urls: string[]): Promise<HostAddress[]>;
  /** Returns what may keep this platform from reaching a service that runs. */
  obstacle?(urls: string[]): string | undefined;
}
