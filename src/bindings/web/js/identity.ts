// Decides which node has the identity of a tab or a process: its secret and its key.
//
// | state   | a further `join`       | next state                                     |
// |---------|------------------------|------------------------------------------------|
// | free    | takes the identity     | joining                                        |
// | joining | waits                  | joined; ending if the join fails or is aborted |
// | joined  | gets one for its life  | ending on `detach`; free when the node ends    |
// | ending  | waits                  | free when the node ends                        |
//
// `leave` discards the identity in any state, and a new one is free at once.

import { inNextTask, unlessAborted } from "./waiting.js";

const IDENTITY_BYTES = 48;

/** Where an identity is kept, in base64. */
export interface IdentityStore {
  /** Stores of one name hold the same identity. */
  readonly name: string;
  /** Returns the identity, which is new if there was none. */
  load(): Promise<string>;
  /** Returns one for a further node, while the stored one is in use. */
  substitute(): string;
  /** Forgets this identity if it is the stored one. A store without it keeps its identity. */
  discard?(identity: string): void;
}

export type LifeStep = "joined" | "withdraw" | "detach" | "leave" | "ended";

/** A node's use of an identity. */
export interface Lease {
  readonly identity: string;
  /** Whether the identity's last node here has detached, so the program wants to keep its member. */
  readonly wasDetached: boolean;
  report(step: LifeStep): void;
}

class Holder {
  state: "joining" | "joined" | "ending" = "joining";
  readonly #waiting: (() => void)[] = [];

  changed(): Promise<void> {
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  enter(state: Holder["state"]): void {
    this.state = state;
    for (const wake of this.#waiting.splice(0)) wake();
  }
}

/** By the store's name. An identity that is not here is free. */
const holders = new Map<string, Holder>();

/** The names of the stores whose last node has detached. */
const detached = new Set<string>();

export function newIdentity(): string {
  return btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(IDENTITY_BYTES))));
}

export function isIdentity(text: string): boolean {
  return /^[A-Za-z0-9+/]{64}$/.test(text);
}

/** Waits for a node that is delivering its last messages. */
export async function predecessorEnded({ name }: IdentityStore): Promise<void> {
  while (holders.get(name)?.state === "ending") await holders.get(name)?.changed();
}

export async function claimIdentity(store: IdentityStore, signal: AbortSignal): Promise<Lease> {
  for (let other; (other = holders.get(store.name)); ) {
    if (other.state === "joined") return { identity: store.substitute(), wasDetached: false, report: () => undefined };
    await unlessAborted(other.changed(), signal);
  }
  const holder = new Holder();
  holders.set(store.name, holder);
  const free = (): void => {
    if (holders.get(store.name) === holder) holders.delete(store.name);
    holder.enter("ending");
  };
  const identity = await store.load().catch((error: unknown) => {
    free();
    throw error;
  });
  const report = (step: LifeStep): void => {
    if (step === "detach") detached.add(store.name);
    if (step === "joined" || step === "leave") detached.delete(store.name);
    if (step === "joined") {
      // The clean-up of a component that has gone meanwhile comes before the joins that wait.
      inNextTask(() => {
        if (holder.state === "joining") holder.enter("joined");
      });
    } else if (step === "ended") {
      free();
    } else if (step === "leave" && store.discard) {
      store.discard(identity);
      free();
    } else {
      holder.enter("ending");
    }
  };
  return { identity, wasDetached: detached.has(store.name), report };
}
