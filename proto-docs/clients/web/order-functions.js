// Chooses an order of the engine's functions that compresses well: `node order-functions.js MODULE`.
//
// gzip finds a repetition only within the last 32 KiB, and the engine has about 2 MB of code, so the
// download shrinks when similar functions are neighbours. This script changes no code. It appends a
// section that names each function after its new position, so the module must not have names yet.
// `wasm-opt --reorder-functions-by-name` then moves the functions and corrects the calls.
//
// The format is described at https://webassembly.github.io/spec/core/binary/modules.html.

import { appendFileSync, readFileSync } from "node:fs";

// Functions are compared by their fragments, which are all their substrings of this many bytes.
const FRAGMENT_BYTES = 6;
// Somewhat less than gzip's window, which must also hold the next function.
const WINDOW_BYTES = 24_000;

const HEADER_BYTES = 8;
const CUSTOM_SECTION = 0;
const CODE_SECTION = 10;
const FUNCTION_NAMES = 1;

/**
 * @typedef {{ index: number, size: number, fragments: Fragment[], weight: number, weightInWindow: number }} Body
 * @typedef {{ bodies: Body[], weight: number, copiesInWindow: number }} Fragment
 */

/** @type {(module: Buffer) => Buffer[]} */
function readFunctions(module) {
  let offset = HEADER_BYTES;
  function readLeb128() {
    const byte = module.readUInt8(offset++);
    return byte < 128 ? byte : byte - 128 + 128 * readLeb128();
  }
  function readSized() {
    const size = readLeb128();
    offset += size;
    return module.subarray(offset - size, offset);
  }
  while (module.readUInt8(offset++) !== CODE_SECTION) readSized();
  readLeb128(); // the section's size
  return Array.from({ length: readLeb128() }, readSized);
}

/** @type {(functions: Buffer[]) => Body[]} */
function findSharedFragments(functions) {
  const fragments = new Map();
  const bodies = functions.map((code, index) => {
    const body = { index, size: code.length, fragments: [], weight: 0, weightInWindow: 0 };
    for (let end = FRAGMENT_BYTES; end <= code.length; end++) {
      const key = code.readUIntLE(end - FRAGMENT_BYTES, FRAGMENT_BYTES);
      if (!fragments.has(key)) fragments.set(key, { bodies: [], weight: 0, copiesInWindow: 0 });
      const holders = fragments.get(key).bodies;
      if (holders.at(-1) !== body) holders.push(body);
    }
    return body;
  });
  for (const fragment of fragments.values()) {
    if (fragment.bodies.length === 1) continue;
    // A common fragment counts for less, because it is nearby in any order.
    fragment.weight = 1 / Math.sqrt(fragment.bodies.length);
    for (const body of fragment.bodies) {
      body.fragments.push(fragment);
      body.weight += fragment.weight;
    }
  }
  return bodies;
}

/**
 * Records that a function has entered (1) or left (-1) the window.
 * @type {(body: Body, change: 1 | -1) => void}
 */
function updateWindow(body, change) {
  for (const fragment of body.fragments) {
    const wasAbsent = fragment.copiesInWindow === 0;
    fragment.copiesInWindow += change;
    if (wasAbsent || fragment.copiesInWindow === 0) {
      for (const holder of fragment.bodies) holder.weightInWindow += change * fragment.weight;
    }
  }
}

/**
 * Returns the new position of each function. The next position always goes to the function that has
 * the largest share of its fragments in the window.
 * @type {(bodies: Body[]) => number[]}
 */
function choosePositions(bodies) {
  const share = (body) => body.weightInWindow / (body.weight + 1);
  const positions = new Array(bodies.length);
  const unplaced = [...bodies];
  const recent = [];
  let recentBytes = 0;
  for (let position = 0; position < bodies.length; position++) {
    const next = unplaced.reduce((best, body) => (share(body) > share(best) ? body : best));
    unplaced.splice(unplaced.indexOf(next), 1);
    positions[next.index] = position;
    recent.push(next);
    recentBytes += next.size;
    updateWindow(next, 1);
    while (recentBytes - recent[0].size > WINDOW_BYTES) {
      const oldest = recent.shift();
      recentBytes -= oldest.size;
      updateWindow(oldest, -1);
    }
  }
  return positions;
}

/** @type {(names: string[], firstIndex: number) => Buffer} */
function nameSection(names, firstIndex) {
  const leb128 = (number) => (number < 128 ? [number] : [128 + (number % 128), ...leb128(number >> 7)]);
  const sized = (bytes) => [...leb128(bytes.length), ...bytes];
  const entries = names.flatMap((name, index) => [...leb128(firstIndex + index), ...sized(Buffer.from(name))]);
  const table = sized([...leb128(names.length), ...entries]);
  return Buffer.from([CUSTOM_SECTION, ...sized([...sized(Buffer.from("name")), FUNCTION_NAMES, ...table])]);
}

const file = process.argv[2];
const engine = readFileSync(file);
const positions = choosePositions(findSharedFragments(readFunctions(engine)));
const names = positions.map((position) => `f${String(position).padStart(7, "0")}`);
// Imported functions have the first indices.
const imports = WebAssembly.Module.imports(new WebAssembly.Module(engine));
appendFileSync(file, nameSection(names, imports.filter(({ kind }) => kind === "function").length));
