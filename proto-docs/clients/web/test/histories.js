// A member in a random history of tests/network/histories.

import { join } from "../dist/index.js";

const report = (event, fields) => console.log(JSON.stringify({ name: "history", event, ...fields }));

let node;

export async function start(url, mode) {
  node = await join(url, { strict: mode === "strict", directLinks: mode !== "chain-only" });
  report("started", { key: node.key });
  report("status", { id: node.id });
  void (async () => {
    for await (const event of node) {
      const { id, from, key, text, isBroadcast } = event.member ?? event;
      report(event.type, { id: id ?? from, key, text, isBroadcast });
    }
  })();
}

export async function perform({ call, to, text }) {
  if (call) {
    const error = await node[call]().catch((error) => error);
    report("result", { code: error?.code, isExpected: error?.isExpected });
  } else {
    await (to ? node.sendTo(to, text) : node.broadcast(text));
  }
  report("done");
}
