// Calls between members. It runs as nodejs.test.ts does.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { join, type JoinOptions, type Node, type NodeEventMap, Rejection } from "emnetchain";

import { startSharedService } from "./servers.ts";

const PATIENTLY = { timeout: 90_000 };

const { service } = await startSharedService();

async function pair(t: TestContext, first: JoinOptions, second: JoinOptions): Promise<[Node, Node]> {
  const url = `ws://127.0.0.1:${String(service.port)}/${crypto.randomUUID()}`;
  const nodes: [Node, Node] = [await join(url, first), await join(url, second)];
  t.after(() => Promise.all(nodes.map((node) => node.leave())));
  return nodes;
}

async function nextRequest(node: Node): Promise<NodeEventMap["request"]> {
  for await (const event of node) if (event.type === "request") return event;
  assert.fail("the node has ended");
}

test("each call gets its own answer, from a handler that needs no loop", PATIENTLY, async (t) => {
  const [ada, bob] = await pair(t, {}, { onRequest: async ({ json, from }) => (await sleep(100 - Number(json)), { json: [json, from] }) });
  await ada.broadcast("unread");
  const numbers = [...Array(100).keys()];
  const answers = await Promise.all(numbers.map((json) => ada.request(bob.id, { json })));
  assert.deepEqual(answers.map(({ json }) => json), numbers.map((it) => [it, ada.id]));
});

test("a handler rejects with its text, and hides any other error", PATIENTLY, async (t) => {
  const logged = t.mock.method(console, "error", () => undefined);
  const onRequest = ({ text }: { text: string }): undefined => {
    if (text) throw text === "reject" ? new Rejection("sesame") : new Error("sesame");
  };
  const [ada, bob] = await pair(t, {}, { onRequest });
  assert.equal((await ada.request(bob.id, "")).text, "");
  await assert.rejects(ada.request(bob.id, "reject"), { code: "rejected", message: "sesame", mayBeHandled: true });
  await assert.rejects(ada.request(bob.id, "crash"), { code: "rejected", message: "the handler has failed" });
  assert.equal(logged.mock.callCount(), 1);
});

test("a handler keeps its place among the sender's messages", PATIENTLY, async (t) => {
  const seen: string[] = [];
  const [ada, bob] = await pair(t, {}, { onRequest: ({ text }) => void seen.push(text) });
  void (async () => {
    for await (const event of bob) if (event.type === "message") await sleep(seen.push(event.text) % 3);
  })();
  const texts = [...Array(300).keys()].map(String);
  await Promise.all(texts.map((text, at) => (at % 3 ? ada.request(bob.id, text) : at % 2 ? ada.broadcast(text) : ada.sendTo(bob.id, text))));
  assert.deepEqual(seen, texts);
});

test("two loops that wait in calls still answer each other", PATIENTLY, async (t) => {
  const options: JoinOptions = { onRequest: ({ bytes }) => bytes };
  const call = async (node: Node): Promise<unknown> => {
    await node.broadcast("hello");
    for await (const event of node) if (event.type === "message") return (await node.request(event.from, new Uint8Array(2 << 20))).bytes.length;
  };
  assert.deepEqual(await Promise.all((await pair(t, options, options)).map(call)), [2 << 20, 2 << 20]);
});

test("each failure has its code, and leaving reports none again", PATIENTLY, async (t) => {
  const [ada, bob] = await pair(t, {}, { takeRequests: true });
  await assert.rejects(bob.request(ada.id, ""), { code: "no_handler", mayBeHandled: false });
  await assert.rejects(ada.request(bob.id, "", { timeoutMs: 200 }), { code: "timeout", mayBeHandled: true });
  await assert.rejects(ada.request(bob.id, "", { timeoutMs: NaN }), { code: "invalid", mayBeHandled: false });
  await assert.rejects(ada.request(bob.id, new Uint8Array((16 << 20) + 1)), { code: "too_large", mayBeHandled: false });
  await (await nextRequest(bob)).respond("late");

  const rejected = assert.rejects(ada.request(bob.id, "?"), { code: "rejected", message: "no" });
  await Promise.all([rejected, (await nextRequest(bob)).reject("no")]);
  await assert.rejects(ada.request(bob.id, "?", { signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
  await nextRequest(bob);

  const gone = assert.rejects(ada.request(bob.id, "?"), { code: "gone", mayBeHandled: true });
  await nextRequest(bob);
  await Promise.all([gone, bob.leave()]);
});
