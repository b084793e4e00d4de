// The worker's entry in a browser. It runs one node.

import type { ToWorker } from "./messages.js";
import { NodeRunner } from "./runner.js";
import { taskQueue } from "./waiting.js";

/** The hosts that a content security policy has blocked. */
const blocked = new Set<string>();
addEventListener("securitypolicyviolation", ({ blockedURI, disposition }) => {
  if (disposition === "enforce" && blockedURI.includes("://")) blocked.add(new URL(blockedURI).host);
});

const runner = new NodeRunner({
  post: (batch, transfer) => postMessage(batch, { transfer }),
  dial(url) {
    if (blocked.has(url.host)) throw new Error(`the content security policy blocks ${url.origin}; add it to connect-src`);
    return new WebSocket(url);
  },
  inNextTask: taskQueue(),
});
addEventListener("message", ({ data }: MessageEvent<ToWorker>) => runner.handle(data));
postMessage("loaded");
