// The events of a node, and the values in them. ../src/events.rs makes their fields.

import type { EMNetChainError } from "./error.js";
import type { Bytes, Data } from "./payload.js";

/** A node that the service counts as present in the room. */
export interface Member {
  readonly id: string;
  /** The name that it chose. It is neither unique nor verified. */
  readonly name: string;
  readonly data: string;
  /** The key that it signs with. */
  readonly key: string | null;
  /** The user that its access token names, as the service has verified it. */
  readonly user: string | null;
  /** What that token says. With `moderate: null`, the member moderates while it is the host. */
  readonly grants?: { readonly moderate: boolean | null; readonly exclusive: boolean; readonly write?: boolean };
}

/** The member that has been present the longest. All nodes get the same host for one epoch. */
export interface Host {
  readonly id: string;
  readonly epoch: number;
}

export interface Payload {
  readonly bytes: Bytes;
  /** The bytes as UTF-8. */
  readonly text: string;
  /** The value of that text; `undefined` if it is not JSON. */
  readonly json?: unknown;
}

/** The document that the host keeps for its room. Its version is 0 before the first write. */
export interface RoomState extends Payload {
  readonly version: number;
}

/** A problem with the service or a neighbour, which the node keeps trying to overcome. */
export interface Trouble {
  readonly code: string;
  readonly text: string;
}

/** The tail faces the neighbour that joined earlier, and the head the later one. */
export type Side = "head" | "tail";

export type Path = "direct" | "relayed";

/** The state of the link to one member, which is sampled up to four times a second. */
export interface LinkStats {
  readonly path: Path;
  /** The smoothed round-trip time. */
  readonly roundTripMs: number;
  /** The fraction of this node's packets that were lost in about the last 5 seconds, from 0 to 1. */
  readonly loss: number;
  /** The bytes of `sendTo` messages that the member has not confirmed yet. */
  readonly queuedBytes: number;
}

interface EventFields {
  /** The message is verified: it is from the member with that `key`, and unaltered. */
  message: Payload & { from: string; key: string; isBroadcast: boolean; isReliable: boolean };
  /** With `takeRequests`: a member waits for an answer. A second answer is dropped, and so is a late one. */
  request: Payload & {
    from: string;
    key: string;
    respond: (data?: Data) => Promise<void>;
    /** Fails the call with the first 256 bytes of the reason. */
    reject: (reason: string) => Promise<void>;
  };
  /** Up to this many reliable messages of a sender were missed here. */
  gap: { from: string | null; messages: number };
  /** Messages of this node have not met their addressee. If final, they never will. */
  unreached: { to: string; messages: number; isFinal: boolean };
  /**
   * It comes for each existing member first, in order and including this node. A member's first
   * message waits for it, for up to 2 seconds.
   */
  joined: { member: Member };
  updated: { member: Member };
  left: { id: string; why: "left" | "silent" | "removed" | "restarted" | null };
  /** With `watchAway`: a member is silent, and within its grace. `back` or `left` follows. */
  away: { id: string };
  /** With `watchAway`: that member has returned within its grace. */
  back: { id: string };
  host: Host;
  state: RoomState;
  /** The service does not list members. */
  watchfailed: { why: string };
  up: { side: Side; id: string };
  /** It follows each `up`, and each change of path. */
  link: { side: Side; path: Path };
  down: { side: Side; why: string };
  status: { id: string | null; room: string | null; trouble: Trouble | null };
  /** The last event. It has an error unless the page has left or detached. */
  close: { error: EMNetChainError | null };
}

export type NodeEventMap = {
  [Type in keyof EventFields]: Event & { readonly type: Type } & Readonly<EventFields[Type]>;
};

export type NodeEvent = NodeEventMap[keyof NodeEventMap];
