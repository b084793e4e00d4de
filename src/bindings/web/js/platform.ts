// What differs between a browser and Node.js. Each has a bundle, with its own "#platform".

import type { IdentityStore } from "./identity.js";
import type { EngineCode, HostAddress, ToPage, ToWorker } from "./messages.js";

/** A thread that runs worker.ts. */
export interface EngineThread {
  /** `hasBacklog` returns whether calls are waiting to be posted. */
  listen(receive: (message: ToPage) => void, fail: (cause: string) => void, hasBacklog: () => boolean): void;
  post(message: ToWorker, transfer: Transferable[]): void;
  stop(): void;
  /** Returns why the latest WebSocket could not be opened. A browser does not tell. */
  dialError?(): Error | undefined;
}

export interface Platform {
  /** All joins share one download, which goes on when they give up. */
  loadEngine(): Promise<EngineCode>;
  /** `isResumable` if a later process can resume the node's identity. */
  startThread(isResumable: boolean): Promise<EngineThread>;
  /** `name` stands for the URLs, and `file` is the option `identityFile`. */
  identityStore(name: string, file: string | undefined): IdentityStore;
  /** Returns the addresses of the URLs' hosts, which decide whether a token needs TLS. It never rejects. */
  lookUp?(urls: string[]): Promise<HostAddress[]>;
  /** Returns what may keep this platform from reaching a service that runs. */
  obstacle?(urls: string[]): string | undefined;
}
