// Starts a node, and waits until it is a member.

import { platform } from "#platform";

import { bounded, checkType, invalid } from "./arguments.js";
import { fromBase64 } from "./embedded.js";
import { ARGUMENT_BYTES_MAX, GRACE_MAX_MS, SEATS_MAX, URLS_MAX } from "./engine/limits.js";
import { describe, EMNetChainError, type ErrorFields } from "./error.js";
import type { NodeEvent } from "./events.js";
import { claimIdentity, type Lease, predecessorEnded } from "./identity.js";
import type { EngineCode, JoinRequest } from "./messages.js";
import { type CallOptions, Node } from "./node.js";
import type { EngineThread } from "./platform.js";
import type { RequestHandler } from "./requests.js";
import { unlessAborted } from "./waiting.js";
import { Warnings } from "./warnings.js";

/** It outlasts the failover from a frozen instance, and an election. */
const JOIN_TIMEOUT_MS = 15_000;

export interface JoinOptions extends CallOptions {
  /**
   * Names the room in place of the URL, which must then have no path or end in a slash. Use it for
   * a name that comes from a user: it must be 1 to 64 ASCII letters, digits, `-`, `.` and `_`, or
   * another node's `room`.
   */
  room?: string;
  /**
   * Limits the room to 1 to 256 members. The seats become part of its name, so nodes meet only if
   * they give the same number. A full room rejects with `room_full`.
   */
  seats?: number;
  /**
   * Joins the oldest open room of this name that has a free seat, or else a new room. It needs
   * `seats`. A reloaded page returns to its room.
   */
  quickMatch?: boolean;
  /** A display name of at most 32 bytes. */
  name?: string;
  /** Up to 256 bytes that all members see. */
  data?: string;
  /** The token of the room's join policy. A public host gets it only with `wss://`, or if the URL has `?insecure`. */
  token?: string;
  /** A JWT of up to 8 KiB from your back end, which admits one user to one room. It needs TLS as `token` does. */
  accessToken?: string;
  /** Has no effect: every message is verified. */
  strict?: boolean;
  /** With `false`, the node links only to its two neighbours. */
  directLinks?: boolean;
  /** With `false`, the node gets no messages, and the page need not read its events. */
  receive?: boolean;
  /**
   * For how long, up to 30,000 ms, this page may be frozen or offline and still keep its membership
   * and the host role.
   */
  graceMs?: number;
  /** Adds the events `away` and `back`, and keeps the node's property `away`. */
  watchAway?: boolean;
  /** Adds the event `request`. Without it or `onRequest`, a call to this node fails at once. */
  takeRequests?: boolean;
  /** Gets each request in place of that event, even while a loop over the events waits in a call. */
  onRequest?: RequestHandler;
  /** In Node.js, a file that keeps the node's secret and key. It is created if it is missing. */
  identityFile?: string;
}

type OptionType = "string" | "number" | "boolean";

const OPTION_TYPES: Record<string, OptionType | undefined> = {
  room: "string",
  seats: "number",
  quickMatch: "boolean",
  name: "string",
  data: "string",
  token: "string",
  accessToken: "string",
  strict: "boolean",
  directLinks: "boolean",
  receive: "boolean",
  graceMs: "number",
  watchAway: "boolean",
  takeRequests: "boolean",
  identityFile: "string",
} satisfies Record<keyof Omit<JoinOptions, "signal" | "onRequest">, OptionType>;

/** A misspelt `accessToken` must not pass in silence. Returns options that are cheap to copy. */
function checkOptions(options: JoinOptions): JoinOptions {
  const entries = Object.entries(options).map(([name, value]: [string, unknown]): [string, unknown] => {
    const type = OPTION_TYPES[name];
    if (!type) throw new TypeError(`join has no option ${JSON.stringify(name.slice(0, 100))}`);
    return [name, value === undefined ? value : bounded(checkType(`the option ${name}`, value, type))];
  });
  for (const name of ["room", "identityFile"] as const) {
    // The errors about these two would quote the stand-in.
    if (bounded(options[name]) !== options[name]) throw invalid(`the option ${name} is longer than ${String(ARGUMENT_BYTES_MAX)} bytes`);
  }
  return Object.fromEntries(entries);
}

/** Returns whole milliseconds, as the engine takes them. */
function checkGrace(graceMs = 0): number {
  if (graceMs >= 0 && graceMs <= GRACE_MAX_MS) return Math.round(graceMs);
  throw invalid(`graceMs is 0 to ${String(GRACE_MAX_MS)}, not ${String(graceMs)}`);
}

function checkSeats(seats = 1): void {
  if (Number.isInteger(seats) && seats >= 1 && seats <= SEATS_MAX) return;
  throw invalid(`seats is 1 to ${String(SEATS_MAX)}, not ${String(seats)}`);
}

/** All rooms of a pool share an identity, so a page keeps its seat whether it names the pool or its room. */
function identityName(urls: string[], { seats, quickMatch }: JoinOptions): string {
  const suffix = seats === undefined ? "" : `~${String(seats)}${quickMatch ? "~" : ""}`;
  const rooms = urls.map((url) => url.replace(/\?insecure$/, "").replace(/(~\d+~)\d+$/, "$1") + suffix);
  return `emnetchain ${rooms.sort().join(" ")}`;
}

/** Returns each URL of the argument. As in the other languages, commas separate URLs. */
function listUrls(argument: string | URL | readonly (string | URL)[]): string[] {
  const texts = (Array.isArray(argument) ? argument.slice(0, URLS_MAX + 1) : [argument]).map(String);
  if (texts.reduce((sum, text) => sum + text.length, 0) > ARGUMENT_BYTES_MAX) {
    throw invalid(`a URL or a list of them has at most ${String(ARGUMENT_BYTES_MAX)} bytes`);
  }
  // User info is an error. It may have a comma, and a part of it must not be taken for a host.
  const urls = texts.flatMap((text) => (text.includes("@") ? text : text.split(",")));
  if (urls.length > URLS_MAX) throw invalid(`give from 1 to ${String(URLS_MAX)} URLs`);
  return urls.map(resolve);
}

/** The engine begins with the first URL, so chance must spread the pages over the instances. */
function rotateAtRandom(urls: string[]): string[] {
  const first = Math.floor(Math.random() * urls.length);
  return [...urls.slice(first), ...urls.slice(0, first)];
}

/** As for a WebSocket, a path is on the page's own server, and HTTP stands for its scheme. */
function resolve(url: string): string {
  const text = url.trim();
  const isPath = text.startsWith("/") && typeof location !== "undefined";
  return (isPath ? new URL(text, location.href).href : text).replace(/^http(s?):/, "ws$1:");
}

/** Returns the URL that names `room`, so that a tab has the same identity whichever way names it. */
function withRoom(url: string, room: string | undefined): string {
  if (room === undefined) return url;
  if (!/^([\w.-]{1,64}|[\w.-]{1,40}~\d+(~\d*)?)$/.test(room)) {
    const message = `${JSON.stringify(room.slice(0, 100))} is not a room's name (1 to 64 ASCII letters, digits, "-", "." and "_"); write it like ada.notes`;
    throw invalid(message);
  }
  const [, service = "", path = "/", query = ""] = /^((?:[\w+]+:\/\/)?[^/?#]*)(\/[^?#]*)?(.*)$/s.exec(url) ?? [];
  if (!path.endsWith("/")) {
    const message = "the URL names a room, and so does the option room; if its path is that of a proxy, end it with a slash";
    throw invalid(message);
  }
  return service + path + room + query;
}

function unavailable(urls: string[], trouble = "the service does not answer"): ErrorFields {
  const obstacle = platform.obstacle?.(urls);
  return { code: "unavailable", message: obstacle ? `${obstacle}. If it has both: ${trouble}` : trouble };
}

/** Runs a node until it has the members, or `limit` aborts. A node that fails ends by itself. */
function enter(
  [engine, thread, lease]: [EngineCode, EngineThread, Lease],
  options: JoinRequest["options"],
  limit: AbortSignal,
  onRequest?: RequestHandler,
): Promise<Node> {
  return new Promise((resolve, reject) => {
    let isJoining = true;
    let hasFailed = false;
    const stop = (error: ErrorFields): void => {
      finish();
      hasFailed = true;
      warnings.stop();
      withdraw();
      reject(new EMNetChainError(error));
    };
    const giveUp = (): void => stop({ ...unavailable(options.urls, node.trouble?.text), cause: thread.dialError?.() });
    const finish = (): void => {
      isJoining = false;
      limit.removeEventListener("abort", giveUp);
    };
    const warnings = new Warnings();
    const observe = (event: NodeEvent): void => {
      if (hasFailed) return;
      warnings.observe(event, isJoining);
      if (!isJoining) return;
      if (event.type === "close") {
        finish();
        reject(event.error ?? new Error("the engine has ended"));
      } else if ((event.type === "host" || event.type === "watchfailed") && node.id) {
        finish();
        lease.report("joined");
        resolve(node);
      } else if (event.type === "status" && event.trouble?.code === "forbidden") {
        const place = typeof location === "undefined" ? "" : ` (the page is at ${location.origin})`;
        stop({ code: event.trouble.code, message: event.trouble.text + place, cause: thread.dialError?.() });
      }
    };
    const [node, withdraw] = Node.start(thread, lease, { engine, options, identity: fromBase64(lease.identity) }, observe, onRequest);
    limit.addEventListener("abort", giveUp);
  });
}

/**
 * Joins the room at a URL such as `wss://chain.example/blue`, or at any of several, given as an
 * array or separated by commas. It resolves once the node has its id, the members and the host.
 * From then on the node reconnects by itself. A join that fails or is aborted leaves the room.
 */
export async function join(
  url: string | URL | readonly (string | URL)[],
  { signal, onRequest, ...given }: JoinOptions = {},
): Promise<Node> {
  signal?.throwIfAborted();
  const options = checkOptions(given);
  if (onRequest !== undefined) checkType("the option onRequest", onRequest, "function");
  const takeRequests = options.takeRequests === true || onRequest !== undefined;
  checkSeats(options.seats);
  const graceMs = checkGrace(options.graceMs);
  const urls = rotateAtRandom(listUrls(url));
  const roomUrls = urls.map((it) => withRoom(it, options.room));
  const store = platform.identityStore(identityName(roomUrls, options), options.identityFile);
  const timeout = new AbortController();
  const limit = signal ?? timeout.signal;
  const isResumable = options.identityFile !== undefined;
  const parts = [platform.loadEngine(), platform.startThread(isResumable), claimIdentity(store, limit)] as const;
  const [engine, thread, lease] = parts;
  const ready = unlessAborted(Promise.all(parts), limit);
  const lookup = platform.lookUp?.(urls) ?? Promise.resolve([]);
  let timer;
  let hasNode = false;
  try {
    // `ready` reports a thread that does not start.
    thread.then((it) => it.post({ type: "dial", url: urls[0] ?? "" }, []), () => undefined);
    // The timeout is for the service, which is to blame for neither of these.
    await Promise.race([ready, Promise.all([engine, predecessorEnded(store)])]);
    timer = setTimeout(() => timeout.abort(new EMNetChainError(unavailable(urls))), JOIN_TIMEOUT_MS);
    const [started, addresses] = await Promise.all([ready, unlessAborted(lookup, limit)]);
    limit.throwIfAborted();
    hasNode = true;
    const node = await enter(started, { ...options, urls, addresses, graceMs, takeRequests }, limit, onRequest);
    // A listener lets the events pass.
    if (options.receive === false) node.addEventListener("close", () => undefined);
    return node;
  } catch (error) {
    if (!hasNode) void Promise.allSettled([thread.then((it) => it.stop()), lease.then((it) => it.report("ended"))]);
    signal?.throwIfAborted();
    if (error instanceof EMNetChainError) throw error;
    throw new EMNetChainError({ code: "failed", message: `cannot start a node: ${describe(error)}`, cause: error });
  } finally {
    clearTimeout(timer);
  }
}
