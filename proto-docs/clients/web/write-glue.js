// Adds two modules to wasm-bindgen's output: `node write-glue.js DIRECTORY`.

import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";

import { transformSync } from "esbuild";

const directory = resolve(process.argv[2]);

// wasm-bindgen's module holds one instance of the engine, and each node needs its own. As the body
// of a function, it can run any number of times. It is given its engine, and never looks for it.
const options = { format: "iife", globalName: "glue", target: "es2022", define: { "import.meta.url": '""' } };
const { code } = transformSync(readFileSync(`${directory}/engine.js`, "utf8"), options);
const body = `${code}\nglue.initSync({ module });\nreturn glue;`;
writeFileSync(`${directory}/instance.js`, `export function instantiate(module) {\n${body}\n}\n`);
writeFileSync(
  `${directory}/instance.d.ts`,
  'export function instantiate(module: WebAssembly.Module | ArrayBuffer): typeof import("./engine.js");\n',
);

// The limits are defined in Rust, and a page checks them before it has the engine.
const engine = new Function("module", body)(readFileSync(`${directory}/engine_bg.wasm`));
const limits = Object.entries(JSON.parse(engine.limitsAsJson()));
writeFileSync(`${directory}/limits.ts`, limits.map(([name, value]) => `export const ${name} = ${value};\n`).join(""));
