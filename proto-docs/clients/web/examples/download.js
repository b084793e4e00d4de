// Requests a file from ../../examples/device.py, which describes the messages. `?url=` chooses the room.

import { join } from "../dist/index.js";

const progress = /** @type {HTMLProgressElement} */ (document.querySelector("progress"));
const link = /** @type {HTMLAnchorElement} */ (document.querySelector("a"));
const output = /** @type {HTMLOutputElement} */ (document.querySelector("output"));
const show = (/** @type {unknown} */ text) => document.getElementById("status")?.replaceChildren(String(text));

/** @type {{ size: number, received: number, chunks: BlobPart[] } | undefined} */
let download;
/** After a cancel, a size or a chunk may still be under way. */
let isWanted = false;

/** @param {string} why */
function stop(why) {
  download = undefined;
  isWanted = false;
  show(why);
}

/** @param {import("../dist/index.js").Payload} message */
function receive(message) {
  const start = message.bytes.indexOf(" ".charCodeAt(0)) + 1;
  const kind = new TextDecoder().decode(message.bytes.subarray(0, start - 1));
  if (kind === "error") stop(message.text);
  if (kind === "size" && isWanted) download = { size: Number(message.text.slice(start)), received: 0, chunks: [] };
  if (!download) return;
  if (kind === "data") {
    download.chunks.push(message.bytes.subarray(start));
    download.received += message.bytes.length - start;
  }
  progress.value = download.size ? download.received / download.size : 1;
  if (download.received === download.size) {
    URL.revokeObjectURL(link.href);
    link.href = URL.createObjectURL(new Blob(download.chunks));
    link.hidden = false;
    stop("Done");
  }
}

try {
  const url = new URLSearchParams(location.search).get("url") ?? `ws://${location.hostname}:8081/device`;
  // With a grace the page stays a member through an outage, and the device waits for it.
  const node = await join(url, { graceMs: 30_000 });
  let device = "";
  for (const button of document.querySelectorAll("button")) {
    button.onclick = () => {
      if (!device) return show("The device is offline");
      if (button.id === "uptime") return node.request(device, "uptime").then(({ text }) => (output.value = text), show);
      stop(button.id === "get" ? "Downloading…" : "Cancelled");
      isWanted = button.id === "get";
      node.sendTo(device, button.id).catch(show);
    };
  }
  show("The device is offline");
  for await (const event of node) {
    // Anybody can take a name. A real page checks the member's `key` or `user`.
    if (event.type === "joined" && event.member.name === "device") {
      device = event.member.id;
      stop("The device is online");
    } else if (event.type === "left" && event.id === device) {
      device = "";
      stop("The device is offline");
    } else if (event.type === "gap" || (event.type === "left" && event.id === node.id)) {
      stop("The connection was interrupted");
    } else if (event.type === "message" && event.from === device) {
      receive(event);
    }
  }
} catch (error) {
  show(error);
}
