// The settings by which a thread of Node.js connects: its proxy, its trust and its permissions.
//
// Each thread has its own, and some are code, such as a custom dispatcher. So the worker copies the
// settings that are data, and then compares its fingerprint with the calling thread's. It dials by
// itself only if they match. Otherwise the calling thread dials for it (see dials.ts).

import dns from "node:dns";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import tls from "node:tls";
import { inspect, isDeepStrictEqual } from "node:util";
import { threadId } from "node:worker_threads";

import { isPermitted } from "./permission.js";

/** Where Node.js and the package undici keep the result of `setGlobalDispatcher`. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.2");

/** The fields in which a dispatcher keeps its configuration, as opposed to its connections. */
const CONFIGURATION = /^(options|factory|.*proxy agent|proxy agent options|proxy headers|tunnel proxy|.*tls settings)$/;

/** Reads undici's own fields, because a dispatcher has no method that returns its options. */
function describeDispatcher(dispatcher: object): unknown[] {
  const { constructor } = dispatcher;
  const isIntercepted = Reflect.get(dispatcher, "dispatch") !== Reflect.get(constructor.prototype as object, "dispatch");
  const fields = Object.getOwnPropertySymbols(dispatcher).flatMap((key) => {
    const value: unknown = Reflect.get(dispatcher, key);
    if (value === undefined || !CONFIGURATION.test(key.description ?? "")) return [];
    if (typeof value !== "object" || value === null) return [key.description, inspect(value)];
    if ("dispatch" in value) return [key.description, describeDispatcher(value)];
    const options = Object.entries(value).filter(([, option]) => option !== undefined);
    return [key.description, options.map((option) => inspect(option))];
  });
  // Merely importing the package undici may install its `Agent`, which then equals that of Node.js.
  // Any other class must be the very same, because it may have private fields.
  return [constructor.name === "Agent" ? constructor.name : String(constructor), isIntercepted, fields];
}

/** Describes what decides how this thread connects, and cannot simply be copied. */
function fingerprint(): unknown[] {
  const dispatcher = Reflect.get(globalThis, GLOBAL_DISPATCHER) as object | undefined;
  // Libraries replace these to add a resolver, a CA or a proxy.
  const hooks = [dns.lookup, net.connect, Reflect.get(net.Socket.prototype, "connect"), tls.connect, tls.createSecureContext, tls.checkServerIdentity];
  // Should Node.js move its dispatcher, the thread's id makes every fingerprint differ.
  return [dispatcher ? describeDispatcher(dispatcher) : threadId, hooks.map(String), isPermitted("net")];
}

/** `--use-env-proxy` and `http.setGlobalProxyFromEnv` leave their variables in the global agents. */
function proxyVariables(): NodeJS.ProcessEnv {
  const agents = [http.globalAgent, https.globalAgent] as { options?: https.AgentOptions }[];
  const [first, last = first] = agents.map(({ options }) => options?.proxyEnv).filter(Boolean);
  // Variables that differ are from two calls, and nothing tells which of them the dispatcher has.
  return first === last ? { ...first } : {};
}

export interface Settings {
  env: NodeJS.ProcessEnv;
  proxyVariables: NodeJS.ProcessEnv;
  certificates: string[];
  /** `DEFAULT_MIN_VERSION` and its like. */
  tlsDefaults: Record<string, unknown>;
  resultOrder: ReturnType<typeof dns.getDefaultResultOrder>;
  autoSelectFamily: boolean;
  attemptTimeoutMs: number;
  fingerprint: unknown[];
}

export function readSettings(): Settings {
  const defaults = Object.keys(tls).filter((name) => name.startsWith("DEFAULT_"));
  return {
    env: { ...process.env },
    proxyVariables: proxyVariables(),
    certificates: tls.getCACertificates(),
    tlsDefaults: Object.fromEntries(defaults.map((name) => [name, Reflect.get(tls, name)])),
    resultOrder: dns.getDefaultResultOrder(),
    autoSelectFamily: net.getDefaultAutoSelectFamily(),
    attemptTimeoutMs: net.getDefaultAutoSelectFamilyAttemptTimeout(),
    fingerprint: fingerprint(),
  };
}

let certificates: string[] | undefined;
let removeProxy: (() => void) | undefined;

/** Gives the worker another thread's settings. Returns whether it now connects as that thread does. */
export function adoptSettings(settings: Settings): boolean {
  process.env = settings.env;
  // Only a changed list is set: under `--use-openssl-ca`, the list lacks the CAs of OpenSSL's store.
  if (!isDeepStrictEqual(settings.certificates, certificates ?? tls.getCACertificates())) {
    tls.setDefaultCACertificates(settings.certificates);
  }
  certificates = settings.certificates;
  Object.assign(tls, settings.tlsDefaults);
  dns.setDefaultResultOrder(settings.resultOrder);
  net.setDefaultAutoSelectFamily(settings.autoSelectFamily);
  net.setDefaultAutoSelectFamilyAttemptTimeout(settings.attemptTimeoutMs);
  removeProxy?.();
  try {
    removeProxy = http.setGlobalProxyFromEnv(settings.proxyVariables);
  } catch {
    // The program has spoilt a variable since the calling thread read it.
    return false;
  }
  return isDeepStrictEqual(fingerprint(), settings.fingerprint);
}
