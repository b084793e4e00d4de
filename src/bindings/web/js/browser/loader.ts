// Loads the engine and its worker. Their files come first: they compress better, and a content
// security policy need not allow `blob:`. The embedded copies serve where a bundler has left the
// files behind, and for a worker from another origin.

import { embeddedEngine, embeddedWorker } from "../embedded.js";
import { describe, EMNetChainError } from "../error.js";
import type { EngineCode, ToPage } from "../messages.js";
import type { EngineThread } from "../platform.js";
import { shared } from "../waiting.js";

/** A download may take any time, as long as it advances. */
const STALL_TIMEOUT_MS = 15_000;

/** Whether the engine's file was where the package has it, at the latest download. */
let hasFiles = Promise.resolve(false);

async function findFile(signal: AbortSignal): Promise<Response["body"]> {
  try {
    // Bundlers recognise this form only.
    const response = await fetch(new URL("./engine/engine_bg.wasm", import.meta.url), { signal });
    // The server of a single-page application answers every path with that page.
    return response.ok && !response.headers.get("content-type")?.includes("html") ? response.body : null;
  } catch {
    return null;
  }
}

async function download(): Promise<ArrayBuffer> {
  const stall = new AbortController();
  const watch = () => setTimeout(() => stall.abort(), STALL_TIMEOUT_MS);
  let timer = watch();
  const progress = new TransformStream<Uint8Array, Uint8Array>({
    transform(chunk, output) {
      clearTimeout(timer);
      timer = watch();
      output.enqueue(chunk);
    },
  });
  try {
    const found = findFile(stall.signal);
    hasFiles = found.then(Boolean);
    const file = await found;
    stall.signal.throwIfAborted();
    return await (file ? new Response(file.pipeThrough(progress)).arrayBuffer() : embeddedEngine());
  } catch (error) {
    const cause = stall.signal.aborted ? "the download has stalled" : describe(error);
    const message = `cannot load the engine (${cause}); check the network, and that all of the package's dist/ is served`;
    throw new EMNetChainError({ code: "failed", message });
  } finally {
    clearTimeout(timer);
  }
}

export const loadEngine = shared(async (): Promise<EngineCode> => {
  const bytes = await download();
  // The worker may have a laxer policy than the page. If it fails too, it says why.
  return WebAssembly.compile(bytes).catch(() => bytes);
});

/** Waits for a worker's first message. */
function loaded(worker: Worker): Promise<Worker> {
  return new Promise((resolve, reject) => {
    worker.onmessage = () => resolve(worker);
    worker.onerror = (event: Event) => {
      event.preventDefault();
      worker.terminate();
      reject(new Error((event as Partial<ErrorEvent>).message ?? "it is missing or blocked"));
    };
  });
}

function fromFile(): Promise<Worker> {
  // Bundlers recognise this form only.
  return loaded(new Worker(new URL("./worker.js", import.meta.url), { type: "module" }));
}

async function fromBlob(): Promise<Worker> {
  const url = URL.createObjectURL(new Blob([await embeddedWorker()], { type: "text/javascript" }));
  try {
    return await loaded(new Worker(url));
  } finally {
    URL.revokeObjectURL(url);
  }
}

function adviceFor(cause: string): string {
  if (typeof Worker === "undefined") return "call join in a page, or in another context that can start a Web Worker";
  // Firefox names neither the type nor the feature.
  if (/TrustedScriptURL|Trusted ?Type|Sink type mismatch/i.test(cause)) {
    return "this page requires Trusted Types, so it needs a default policy whose createScriptURL admits the worker's URL";
  }
  return "a content security policy needs worker-src 'self', or blob: if worker.js is not on the page's origin";
}

/** Call `loadEngine` first. */
export async function startThread(): Promise<EngineThread> {
  let cause;
  // Beside a bundle without the package's files, a worker.js may be the application's own.
  for (const start of (await hasFiles) ? [fromFile, fromBlob] : [fromBlob, fromFile]) {
    try {
      const worker = await start();
      return {
        listen(listener) {
          worker.onmessage = ({ data }: MessageEvent<ToPage[]>) => listener.receive(data);
          worker.onerror = ({ message }) => listener.fail(message);
        },
        post: (message, transfer) => worker.postMessage(message, transfer),
        stop: () => worker.terminate(),
      };
    } catch (error) {
      cause ??= describe(error);
    }
  }
  const message = `cannot start the worker (${String(cause)}); ${adviceFor(String(cause))}`;
  throw new EMNetChainError({ code: "failed", message });
}
