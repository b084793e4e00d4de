// The entry emnetchain/yjs. It runs as nodejs.test.ts does.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { join, type Node } from "emnetchain";
import { EMNetChainProvider } from "emnetchain/yjs";
import * as Y from "yjs";

import { startSharedService } from "./servers.ts";

const PATIENTLY = { timeout: 90_000 };

const { service } = await startSharedService();
const url = `ws://127.0.0.1:${String(service.port)}`;

async function until(isSo: () => unknown): Promise<void> {
  for (const deadline = performance.now() + 60_000; !isSo(); await sleep(10)) assert.ok(performance.now() < deadline, String(isSo));
}

async function open(t: TestContext, room: string, doc = new Y.Doc(), isAwaited = true): Promise<EMNetChainProvider> {
  const provider = new EMNetChainProvider(url, room, doc, { data: "the application's" });
  t.after(() => provider.destroy());
  if (isAwaited) await until(() => provider.synced);
  return provider;
}

const textOf = ({ doc }: EMNetChainProvider): string => doc.getText().toJSON();

/** Returns a document that several authors have typed and corrected. */
function manuscript(): Y.Doc {
  const doc = new Y.Doc();
  const text = doc.getText();
  for (let edit = 0; edit < 4000; edit++) {
    doc.clientID = 1 + (edit % 7);
    text.insert((edit * 7919) % (text.length + 1), `${String(edit)} ${"wörd ".repeat(20)}`);
    if (edit % 5 === 4) text.delete((edit * 31) % (text.length - 3), 3);
  }
  return doc;
}

test("members share edits, what each wrote offline, and their awareness", PATIENTLY, async (t) => {
  const [room, offline] = [crypto.randomUUID(), new Y.Doc()];
  const bystander = await join(url, { room });
  t.after(() => bystander.leave());
  const ada = await open(t, room);
  ada.doc.getText().insert(0, "ada ");
  ada.awareness.setLocalState({ name: "ada" });
  offline.getText().insert(0, "bob ");
  const bob = await open(t, room, offline);
  assert.equal(textOf(bob).length, 8);
  await until(() => textOf(ada) === textOf(bob) && bob.awareness.getStates().get(ada.doc.clientID)?.name === "ada");
  assert.equal(bob.node?.members.get(ada.node?.id ?? "")?.data, "the application's");

  await bystander.broadcast(new Uint8Array([9]));
  ada.doc.getText().delete(0, 4);
  await ada.destroy();
  await until(() => textOf(bob).length === 4 && bob.awareness.getStates().size === 1);
  assert.equal(ada.synced, false);
});

for (const doesLeave of [false, true]) {
  test(`a late joiner downloads the document once${doesLeave ? ", although its source leaves midway" : ""}`, PATIENTLY, async (t) => {
    const room = crypto.randomUUID();
    const members = [await open(t, room, manuscript()), await open(t, room), await open(t, room)] as const;
    const size = Y.encodeStateAsUpdateV2(members[0].doc).length;
    const prototype = Object.getPrototypeOf(members[0].node) as Node;
    const { request } = prototype;
    let downloaded = 0;
    const late = await open(t, room, new Y.Doc(), false);
    t.mock.method(prototype, "request", async function (this: Node, ...parameters: Parameters<Node["request"]>) {
      const answer = await request.apply(this, parameters);
      if (this === late.node) downloaded += answer.bytes.length;
      if (doesLeave && downloaded > size / 2) await members[0].destroy();
      return answer;
    });
    await until(() => late.synced);
    assert.ok(textOf(late) === textOf(members[1]) && textOf(late).length > 400_000);
    assert.ok(downloaded > 0.9 * size && downloaded < 1.1 * size, `${String(downloaded)} of ${String(size)}`);
  });
}

test("a provider reports a refusal, and can be destroyed while it waits for the service", PATIENTLY, async () => {
  const refused = new EMNetChainProvider(url, "no such name", new Y.Doc());
  assert.match(String(await new Promise((resolve) => refused.on("connection-error", resolve))), /not a room's name/);
  await refused.destroy();
  await new EMNetChainProvider("ws://127.0.0.1:1", "blue", new Y.Doc()).destroy();
});
