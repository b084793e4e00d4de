// Looks up the hosts of URLs without TLS, so that a name of a private network may get a token.

import dns from "node:dns";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

import type { HostAddress } from "../messages.js";

/** After this time, or if DNS fails, the engine judges the name's text. A proxy may still know the name. */
const TIMEOUT_MS = 2000;

/** Captures the host of a URL without TLS, unless that is an IPv6 address. */
const PLAIN_HOST = /^(?:(?:ws|emnet):\/\/|(?!.*:\/\/))([\w.-]+)(?:[:/?]|$)/;

async function addressesOf(url: string): Promise<HostAddress[]> {
  const host = PLAIN_HOST.exec(url.toLowerCase())?.[1];
  if (host === undefined) return [];
  const found = await promisify(dns.lookup)(host, { all: true });
  return found.map(({ address }) => [host, address]);
}

export async function lookUp(urls: string[]): Promise<HostAddress[]> {
  const timeout = setTimeout<HostAddress[]>(TIMEOUT_MS, [], { ref: false });
  const lookups = urls.map((url) => Promise.race([addressesOf(url).catch(() => []), timeout]));
  return (await Promise.all(lookups)).flat();
}
