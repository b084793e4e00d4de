// Keeps the identities of a process, in its memory or in files.

import { constants, createReadStream } from "node:fs";
import { link, rm, writeFile } from "node:fs/promises";
import { buffer } from "node:stream/consumers";

import { describe, EMNetChainError } from "../error.js";
import { type IdentityStore, isIdentity, newIdentity } from "../identity.js";
import { isPermitted, permission } from "./permission.js";

const identities = new Map<string, string>();

export function memoryStore(name: string): IdentityStore {
  return {
    name,
    load() {
      const identity = identities.get(name) ?? newIdentity();
      identities.set(name, identity);
      return Promise.resolve(identity);
    },
    substitute: newIdentity,
    discard(identity) {
      if (identities.get(name) === identity) identities.delete(name);
    },
  };
}

/** A device or a pipe may never end. */
const FILE_MIB_MAX = 16;

async function readText(path: string): Promise<string> {
  const limit = FILE_MIB_MAX * 1024 * 1024;
  const bytes = await buffer(createReadStream(path, { end: limit })); // `end` is inclusive
  if (bytes.length > limit) throw new Error(`it is larger than ${String(FILE_MIB_MAX)} MiB`);
  // PowerShell's `>` writes UTF-16, and no decoder of Node.js picks the encoding by its byte order mark.
  return new TextDecoder(bytes[0] === 0xff ? "utf-16le" : "utf-8", { fatal: true }).decode(bytes);
}

/** Fails if the file exists. The permission model disables fsync, so O_SYNC takes its place there. */
function create(path: string, identity: string): Promise<void> {
  const flag = constants.O_WRONLY | constants.O_CREAT | constants.O_EXCL | constants.O_SYNC;
  return writeFile(path, `${identity}\n`, { mode: 0o600, flag, flush: !permission });
}

async function readOrCreate(path: string): Promise<string> {
  try {
    return await readText(path);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
  }
  const [draft, identity] = [`${path}.${crypto.randomUUID()}`, newIdentity()];
  if (!isPermitted("fs.read", draft) || !isPermitted("fs.write", draft)) {
    // The process may have permission for this one file only.
    await create(path, identity);
    return identity;
  }
  // The file appears whole, and never replaces that of another process.
  try {
    await create(draft, identity);
    await link(draft, path);
  } finally {
    await rm(draft, { force: true });
  }
  return identity;
}

/** The file outlasts `leave`, so that others can know a bot by its key. */
export function fileStore(path: string): IdentityStore {
  const refuse = (problem: unknown): never => {
    const cause = problem instanceof Error ? problem : undefined;
    throw new EMNetChainError({ code: "invalid", message: `cannot use ${path} as identityFile: ${describe(problem)}`, cause });
  };
  return {
    name: path,
    async load() {
      const text = (await readOrCreate(path).catch(refuse)).trim();
      return isIdentity(text) ? text : refuse("it holds something else; name a new file");
    },
    substitute: () => refuse("another node has it; give each its own"),
  };
}
