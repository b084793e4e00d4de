// A web page as a platform.

import type { Platform } from "../platform.js";
import { taskQueue } from "../waiting.js";
import { loadEngine, startThread } from "./loader.js";
import { tabStore } from "./tab.js";

const LOOPBACK = /^(127\.[\d.]+|\[::1\]|(.+\.)?localhost)$/;
const PRIVATE = /^((10|192\.168|172\.(1[6-9]|2\d|3[01]))\.[\d.]+|\[f[cd].+|.+\.(local|internal|home\.arpa))$/;

/** From 0 for a public host to 2 for this machine, as far as its name tells. */
function privacy(url: string): number {
  const host = /^(?:\w+:\/\/)?(\[.*?\]|[^:/]*)/.exec(url.toLowerCase())?.[1] ?? "";
  return LOOPBACK.test(host) ? 2 : Number(PRIVATE.test(host));
}

export const platform: Platform = {
  loadEngine,
  startThread,
  afterMicrotasks: taskQueue(),
  identityStore(name, file) {
    if (file !== undefined) throw new TypeError("the option identityFile needs Node.js");
    return tabStore(name);
  },
  // A browser does not tell a script that it has blocked such a connection.
  obstacle: (urls) =>
    urls.every((url) => privacy(url) > privacy(location.origin))
      ? `the service has a private address, which a page at ${location.origin} may reach only over HTTPS ` +
        "and with the user's permission for local network access"
      : undefined,
};
