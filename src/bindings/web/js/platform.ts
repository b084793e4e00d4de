// What differs between a browser and Node.js. Each has a bundle, with its own "#platform".

import type { IdentityStore } from "./identity.js";
import type { EngineCode, ToPage, ToWorker } from "./messages.js";

/** A thread that runs worker.ts. */
export interface EngineThread {
  listen(receive: (message: ToPage) => void, fail: (cause: string) => void): void;
  post(message: ToWorker, transfer: Transferable[]): void;
  stop(): void;
  /** Returns why the latest WebSocket could not be opened. A browser does not tell. */
  dialError?(): Error | undefined;
}

export interface Platform {
  /** All joins share one download, which goes on when they give up. */
  loadEngine(): Promise<EngineCode>;
  startThread(): Promise<EngineThread>;
  /** `name` stands for the URLs, and `file` is the option `identityFile`. */
  identityStore(name: string, file: string | undefined): IdentityStore;
  /** Returns what may keep this platform from reaching a service that runs. */
  obstacle?(urls: string[]): string | undefined;
}
