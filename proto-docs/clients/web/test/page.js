// What the tests call in a page. Its node logs events as `EMNetChain node --json` prints them.

import { join } from "../dist/index.js";
import * as cases from "./cases.js";
import * as figures from "./figures.js";
import * as histories from "./histories.js";

function describe(event) {
  const { type, id, epoch, from, key, why, side, path, trouble, messages } = event;
  if (type === "message") {
    return { event: event.isBroadcast ? "message" : "private", text: event.text, from, verified: key !== null };
  }
  if (type === "status") return { event: "service", id, trouble: trouble?.text };
  if (type === "gap") return { event: "missed", count: messages };
  return { event: type, id: id ?? event.member?.id, epoch, why, part: side, path };
}

async function start(url, options) {
  const node = (window.node = await join(url, options));
  window.say = (line) => node.broadcast(`${options.name}: ${line}`);
  void (async () => {
    for await (const event of node) console.log(JSON.stringify({ name: options.name, ...describe(event) }));
  })();
  return node.id;
}

/** Has the page list a public address that is not its own. */
function addCandidate(ip) {
  const { set } = Object.getOwnPropertyDescriptor(RTCPeerConnection.prototype, "onicecandidate");
  Object.defineProperty(RTCPeerConnection.prototype, "onicecandidate", {
    set(handle) {
      set.call(this, (event) => {
        handle({ candidate: { candidate: `candidate:0 1 udp 1 ${ip} 9 typ srflx` } });
        handle(event);
      });
    },
  });
}

Object.assign(window, { join, start, addCandidate, cases, figures, histories });
