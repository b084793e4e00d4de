// Writes the code of dist/: `node bundle.js SOURCE`. Each import would cost a page a round trip, so
// each entry is one file.

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { gzipSync } from "node:zlib";

import { buildSync } from "esbuild";

const source = resolve(process.argv[2]);

function bundle(entry, outfile, options) {
  return buildSync({ entryPoints: [`${source}/${entry}`], outfile, bundle: true, target: "es2022", ...options });
}

function embed(file, name, text) {
  writeFileSync(file, `export const ${name} = ${JSON.stringify(text)};\n`);
}

const engine = readFileSync(`${source}/engine/engine_bg.wasm`);
mkdirSync("dist/engine", { recursive: true });
writeFileSync("dist/engine/engine_bg.wasm", engine);
// Base64 would hide the module's repetitions from a server's compression.
embed("dist/embedded-engine.js", "packed", gzipSync(engine, { level: 9 }).toString("base64"));

bundle("worker.ts", "dist/worker.js", { minify: true, format: "iife" });
embed("dist/embedded-worker.js", "source", readFileSync("dist/worker.js", "utf8"));
// Node.js evaluates its own worker's text as CommonJS.
const { outputFiles } = bundle("nodejs/worker.ts", undefined, { minify: true, format: "cjs", platform: "node", write: false });
embed("dist/embedded-nodejs-worker.js", "source", outputFiles[0].text);

bundle("yjs/index.ts", "dist/yjs.js", { format: "esm", packages: "external" });

// `build` takes index.js as the sign of a whole package, so it comes last.
for (const [platform, outfile] of [["nodejs", "dist/nodejs.js"], ["browser", "dist/index.js"]]) {
  const alias = { "#platform": `${source}/${platform}/platform.ts` };
  bundle("index.ts", outfile, { format: "esm", alias, external: ["node:*", "./embedded-*"] });
}
