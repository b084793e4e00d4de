// The package's interface, as its README describes it. Each case has a chain of its own, whose
// nodes are all in this page.

import { EMNetChainError, join } from "../dist/index.js";

function same(found, expected) {
  const [a, b] = [found, expected].map((value) => JSON.stringify(value));
  if (a !== b) throw new Error(`found ${a}, expected ${b}`);
}

/** Returns the code of the error, or its name if it is the browser's own. */
async function failure(action) {
  try {
    await action();
  } catch (error) {
    return error instanceof EMNetChainError ? error.code : error.name;
  }
  throw new Error(`${action} has succeeded`);
}

/** Checks the code or name of the error, and its message. */
async function fails(action, code, pattern) {
  const error = await action().then(() => new Error("it has succeeded"), (error) => error);
  const found = error instanceof EMNetChainError ? error.code : error.name;
  same([String(action), found, pattern.test(error.message) || error.message], [String(action), code, true]);
}

async function next(node, type, matches = () => true) {
  for await (const event of node) if (event.type === type && matches(event)) return event;
  throw new Error(`the node has ended before ${type}`);
}

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function pair(url, options = {}) {
  return [await join(url, { name: "ada", ...options }), await join(url, { name: "bob", ...options })];
}

export async function twoNodesTalkAndLeave(url) {
  const [ada, bob] = await pair(url, { strict: true });
  same([...bob.members.values()].map(({ id, name, key }) => [id, name, key]), [[ada.id, "ada", ada.key], [bob.id, "bob", bob.key]]);
  same(bob.host.id, ada.id);
  const reused = Uint8Array.of(9, 0, 255, 9);
  void bob.broadcast("\ufeffgrüß <b>");
  void bob.sendTo(ada.id, reused.subarray(1, 3));
  reused.fill(1);
  void bob.broadcast(new ArrayBuffer(0));
  await bob.leave();
  const heard = [await next(ada, "message"), await next(ada, "message"), await next(ada, "message")];
  same(heard.map(({ from, key, isBroadcast }) => [from, key, isBroadcast]), [true, false, true].map((it) => [bob.id, bob.key, it]));
  same([heard[0].text, [...heard[1].bytes], heard[2].text], ["\ufeffgrüß <b>", [0, 255], ""]);
  while (ada.members.size > 1) await sleep(10);
  same(await failure(() => bob.broadcast("late")), "ended");
  await ada.leave();
  await ada.leave();
}

export async function aNodeThatIsAloneIsToldSo(url) {
  const node = await join(url);
  await node.broadcast("to nobody");
  same(await failure(() => node.flush()), "alone");
  await node.broadcast("to nobody");
  await node.leave();
}

export async function eventsWaitForTheFirstListener(url) {
  const [ada, bob] = await pair(url);
  const count = 3000;
  for (let number = 0; number < count; number++) void bob.broadcast(String(number).padEnd(1000));
  await bob.flush();
  const [heard, joined] = [[], []];
  ada.addEventListener("joined", (event) => joined.push(event.member.name));
  await new Promise((resolve) => ada.addEventListener("message", (event) => heard.push(Number(event.text)) === count && resolve()));
  same([joined, heard.every((number, index) => number === index)], [["ada", "bob"], true]);
  await Promise.all([ada.leave(), bob.leave()]);
}

/** Returns whether a promise settles before any task has run, and so without the worker. */
async function isImmediate(promise) {
  let hasSettled = false;
  promise.then(() => (hasSettled = true), () => (hasSettled = true));
  for (let count = 0; count < 10; count++) await undefined;
  return hasSettled;
}

export async function smallSendsResolveAtOnceAndKeepTheirOrder(url) {
  const [ada, bob] = await pair(url);
  const [count, { signal }] = [3000, new AbortController()];
  const sends = [(text) => ada.broadcast(text), (text) => ada.sendTo(bob.id, text), (text) => ada.sendTo(bob.id, text, { signal })];
  let immediate = 0;
  for (let number = 0; number < count; number++) {
    const sent = sends[number % 3](String(number));
    immediate += await isImmediate(sent);
    await sent;
  }
  await ada.leave();
  for (let number = 0; number < count; number++) same((await next(bob, "message")).text, String(number));
  same(immediate > count / 2, true);
  await bob.leave();
}

export async function aLoopOfSendsLetsTimersRun(url) {
  const node = await join(url);
  await node.broadcast("first");
  let [count, isDue] = [0, false];
  setTimeout(() => (isDue = true));
  for (; !isDue; count++) {
    for (const end = performance.now() + 5; performance.now() < end; );
    await node.broadcast("progress");
  }
  // The budget alone would let 500 pass.
  same(count < 200, true);
  await node.leave();
}

export async function promisesRunBetweenTheEventsOfABatch(url) {
  const node = await join(url);
  const sent = Array.from({ length: 100 }, (_, number) => String(number));
  for (const text of [...sent, "end"]) void node.sendTo(node.id, text);
  const heard = [];
  const once = () => new Promise((resolve) => node.addEventListener("message", resolve, { once: true }));
  const last = new Promise((resolve) => node.addEventListener("message", ({ text }) => text === "end" && setTimeout(resolve)));
  for (let event; (event = await Promise.race([once(), last])); ) heard.push([event.text, event.bytes.buffer.byteLength]);
  same(heard, [...sent, "end"].map((text) => [text, text.length]));
  await node.leave();
}

export async function sendsBeyondTheQueueAreRefusedAndTheOthersArrive(url) {
  const node = await join(url);
  const data = new Uint8Array(1 << 20);
  const heard = [];
  node.addEventListener("message", ({ bytes }) => heard.push(bytes[0]));
  const sends = Array.from({ length: 4500 }, (_, number) => node.sendTo(node.id, data.fill(number, 0, 1)).catch((error) => error.code));
  const flushed = node.flush();
  same(await Promise.all(sends), [...Array(256).fill(undefined), ...Array(4500 - 256).fill("busy")]);
  await flushed;
  await node.sendTo(node.id, Uint8Array.of(7));
  while (heard.length < 257) await sleep(10);
  same(heard, [...Array(256).keys(), 7]);
  await node.leave();
}

export async function largeAndUnreliableMessagesArrive(url) {
  const [ada, bob] = await pair(url);
  const large = Uint8Array.from({ length: 2 << 20 }, (_, index) => index % 251);
  await ada.broadcast(large);
  const { bytes, isReliable } = await next(bob, "message");
  same([bytes.length, bytes.every((byte, index) => byte === index % 251), isReliable], [large.length, true, true]);
  const repeat = setInterval(() => ada.sendUnreliableTo(bob.id, "x".repeat(1180)), 50);
  const unreliable = await next(bob, "message");
  same([unreliable.text.length, unreliable.isReliable], [1180, false]);
  clearInterval(repeat);
  same([[...(await ada.paths()).keys()], await ada.rejected()], [[bob.id], 0]);
  await Promise.all([ada.leave(), bob.leave()]);
}

export async function aPageThatDoesNotReadKeepsTheNewestUnreliableMessages(url) {
  const node = await join(url);
  const count = 3000;
  for (let number = 0; number < count; number++) {
    node.sendUnreliableTo(node.id, String(number).padEnd(1000));
    if (number % 100 === 0) await node.rejected();
  }
  await node.sendTo(node.id, "end");
  await node.flush();
  // A property changes when its event reaches the page's queue, behind the messages.
  await node.setData("done");
  while (node.members.get(node.id).data !== "done") await sleep(10);
  const heard = [];
  await next(node, "message", (event) => event.isReliable || !heard.push(Number(event.text)));
  // Each message counts 256 bytes more than its size.
  const kept = Math.floor(2 ** 20 / 1256);
  same([heard.length, heard[0], heard.at(-1)], [kept, count - kept, count - 1]);
  await node.leave();
}

export async function aFlushForOneMemberReportsOnlyItsMessages(url) {
  const [ada, bob] = await pair(url, { graceMs: 0.5 });
  await ada.linked();
  void ada.sendTo("n999999", "lost");
  void ada.sendTo(bob.id, "a word");
  await ada.flushTo(bob.id);
  same([await failure(() => ada.flushTo("n999999")), await failure(() => ada.flush())], ["not_received", "not_received"]);
  const { path, roundTripMs, loss, queuedBytes } = (await ada.linkStats()).get(bob.id);
  same([/^(direct|relayed)$/.test(path), roundTripMs > 0, loss < 0.5, queuedBytes <= 6], [true, true, true, true]);
  await Promise.all([ada.leave(), bob.leave()]);
}

export async function theHostKeepsTheRoom(url) {
  const [ada, bob] = await pair(url);
  const version = await ada.setState(ada.host.epoch, 0, "round 1");
  await next(bob, "state", (state) => state.version === version);
  same([bob.state.version, bob.state.text], [version, "round 1"]);
  same(await failure(() => ada.setState(ada.host.epoch, 0, "stale")), "conflict");
  same(await failure(() => bob.setClosed(true)), "not_host");
  await bob.setData("ready");
  same((await next(ada, "updated")).member.data, "ready");
  const late = await join(url);
  same(late.state.text, "round 1");
  await ada.setClosed(true);
  same(await failure(() => join(url)), "room_closed");
  await ada.removeMember(bob.id, { reason: "idle", banMs: 1000 });
  same(await failure(() => next(bob, "none")), "removed");
  await ada.leave();
  await next(late, "host", (host) => host.id === late.id);
  await late.leave();
}

export async function aMemberReadsItsOwnChanges(url) {
  const [ada, bob] = await pair(url);
  for (const data of ["a", "b", "a", "c"]) {
    await ada.setData(data);
    same(ada.members.get(ada.id).data, data);
  }
  for (const isClosed of [true, false]) {
    await ada.setClosed(isClosed);
    same([await ada.isClosed(), await bob.isClosed()], [isClosed, isClosed]);
  }
  await ada.removeMember(bob.id);
  same([...ada.members.keys()], [ada.id]);
  await fails(() => next(bob, "none"), "removed", /host/);
  await fails(() => bob.broadcast("late"), "ended", /refused this node.*removed/i);
  await ada.leave();
}

export async function commasSeparateUrls(url) {
  const urls = [`ws://127.0.0.1:8099${new URL(url).pathname}`, url];
  const node = await join(urls.join(", "));
  await node.detach();
  const again = await join(urls);
  same(again.id, node.id);
  await again.leave();
  await fails(() => join(`${url},${url}2`), "invalid", /same room/);
  await fails(() => join(Array(33).fill(url).join()), "invalid", /1 to 32 URLs/);
}

export async function eachErrorNamesItsCause(url) {
  const [ada, bob] = await pair(url);
  const { epoch } = ada.host;
  for (const [action, code, pattern] of [
    [() => ada.setData({ ready: true }), "TypeError", /data must be a string.*JSON.stringify/],
    [() => ada.setAccessToken(null), "TypeError", /token must be a string/],
    [() => ada.setClosed(), "TypeError", /must be a boolean/],
    [() => ada.setState(epoch, -1, ""), "TypeError", /state.version/],
    [() => ada.removeMember(bob), "TypeError", /id must be a string/],
    [() => ada.removeMember(bob.id, { reason: 7 }), "TypeError", /reason must be a string/],
    [() => ada.removeMember(bob.id, { banMs: -1 }), "invalid", /banMs/],
    [() => ada.removeMember(bob.id, { banMs: Infinity }), "too_large", /^the ban .* 24 hours/],
    [() => ada.removeMember(bob.id, { reason: "x".repeat(129) }), "too_large", /^the reason .* 128 bytes$/],
    [() => ada.setData("ü".repeat(129)), "too_large", /data .* 256 bytes$/],
    [() => ada.setState(epoch, 0, "ü".repeat(8193)), "too_large", /state .* 16384 bytes$/],
  ]) {
    await fails(action, code, pattern);
  }
  // JSON of exactly the limit fits, whatever JSON leaves out of the value.
  await ada.setState(epoch, 0, { json: { ["x".repeat(20_000)]: undefined, ab: Array(8188).fill(0) } });
  same(ada.state.bytes.length, 16384);
  await Promise.all([ada.leave(), bob.detach()]);
  await fails(() => ada.setData("late"), "ended", /has left its room/);
  await fails(() => bob.broadcast("late"), "ended", /has detached/);
}

export async function quickMatchFillsOneRoomAfterAnother(url) {
  const options = { seats: 2, quickMatch: true };
  const [[ada, bob], cy] = [await pair(url, options), await join(url, options)];
  same([/~2~\d+$/.test(ada.room), bob.room === ada.room, cy.room === ada.room], [true, true, false]);
  const service = url.replace(/\w+$/, "");
  same(await failure(() => join(service, { room: ada.room })), "room_full");
  const friend = await join(service, { room: cy.room });
  same(friend.members.size, 2);
  for (const wrong of [{ seats: 0 }, { seats: 1.5 }, { quickMatch: true }]) same(await failure(() => join(url, wrong)), "invalid");
  await Promise.all([ada, bob, cy, friend].map((node) => node.leave()));
}

export async function aTextMayEndInHalfAnEmoji(url) {
  const cut = "\u{1f600}\u{1f600}".slice(0, 3);
  const node = await join(url, { name: cut });
  await node.setData(cut);
  const { name, data } = (await next(node, "updated")).member;
  same([name, data], ["\u{1f600}\ufffd", "\u{1f600}\ufffd"]);
  await node.leave();
}

export async function aDetachedNodeResumes(url) {
  const [ada, bob] = await pair(url);
  await ada.linked();
  await ada.detach();
  const again = await join(url);
  same([again.id, again.key], [ada.id, ada.key]);
  await Promise.all([again.leave(), bob.leave()]);
}

export async function aDisposedNodeLeaves(url) {
  const [ada, bob] = await pair(url);
  // What a compiler makes of `await using`, which not every browser can parse.
  await bob[Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose")]();
  same((await next(ada, "left")).why, "left");
  await ada.leave();
}

export async function aJoinWaitsForACleanUp(url) {
  const [ada, bob] = await pair(url);
  void ada.broadcast("last");
  void ada.detach();
  // What StrictMode makes of an effect that has no signal.
  const passing = join(url).then((node) => node.detach());
  const again = await join(url);
  same([again.id, again.key, (await next(bob, "message")).text], [ada.id, ada.key, "last"]);
  await Promise.all([passing, again.leave(), bob.leave()]);
}

export async function eachUserHasANewKey(url) {
  const keys = new Set();
  const ends = [(node) => node.leave(), (node) => void node.leave(), (node) => node.detach().then(() => node.leave())];
  for (const end of ends) {
    const node = await join(url);
    keys.add(node.key);
    await end(node);
  }
  const together = await Promise.all([join(url), join(url)]);
  for (const node of together) keys.add(node.key);
  same(keys.size, 5);
  await Promise.all(together.map((node) => node.leave()));
}

export async function blobsAndJsonArriveInOrder(url) {
  const [ada, bob] = await pair(url);
  await ada.setState(ada.host.epoch, 0, { json: { round: 1 } });
  same((await next(bob, "state", (state) => state.version > 0)).json, { round: 1 });
  const [value, abort] = [{ at: [1, "ü"] }, new AbortController()];
  const unreadable = Object.assign(new Blob(), { arrayBuffer: () => Promise.reject(new Error("deleted")) });
  void bob.broadcast(new File(["no ", "JSON"], "a.txt"));
  const failures = [failure(() => bob.broadcast(new Blob(["never"]), abort)), failure(() => bob.broadcast(unreadable))];
  abort.abort();
  void bob.broadcast({ json: value });
  value.at = null;
  void bob.sendTo(ada.id, new Blob(["null"]));
  await bob.leave();
  const heard = [await next(ada, "message"), await next(ada, "message"), await next(ada, "message")];
  same(
    heard.map(({ text, json }) => ({ text, json })),
    [{ text: "no JSON" }, { text: '{"at":[1,"ü"]}', json: { at: [1, "ü"] } }, { text: "null", json: null }],
  );
  same(await Promise.all(failures), ["AbortError", "invalid"]);
  await ada.leave();
}

export async function theRoomOptionIsCheckedAndNamesTheChain(url) {
  const { origin, host } = new URL(url);
  for (const room of ["ada/notes", "", "a?b", "a#", "a\n", "ü", "x".repeat(65)]) {
    same([room, await failure(() => join(origin, { room }))], [room, "invalid"]);
  }
  same(await failure(() => join(`${origin}/ada`, { room: "notes" })), "invalid");
  for (const path of ["/ada/notes", "/emnet/ada/notes"]) {
    const error = await join(origin + path).then((node) => node.leave(), (error) => error);
    same([path, error?.code, /the option `room`/.test(error?.message)], [path, "invalid", true]);
  }
  const nodes = [];
  for (const [address, room, members] of [
    [origin, "ada.notes", 1],
    [origin, "bob.notes", 1],
    [`${origin}/emnet/ada.notes`, undefined, 2],
    [`${origin}/proxy/`, "bob.notes", 2],
    [`emnet://${host}?udp=:3478`, "bob.notes", 3],
  ]) {
    nodes.push(await join(address, { room }));
    same([address, nodes.at(-1).members.size], [address, members]);
  }
  await Promise.all(nodes.map((node) => node.leave()));
}

export async function aRefusalAndLastingTroubleAreLogged(url) {
  const [warnings, warn, abort] = [[], console.warn, new AbortController()];
  const logged = async (pattern) => {
    for (const end = Date.now() + 20_000; warnings.length === 0 && Date.now() < end; ) await sleep(10);
    same(warnings.splice(0).map((text) => pattern.test(text) || text), [true]);
  };
  console.warn = (text) => warnings.push(text);
  try {
    const [ada, bob] = await pair(url);
    await ada.removeMember(bob.id, { reason: "idle" });
    await logged(/idle.*removed/);
    await ada.leave();
    const startedAt = Date.now();
    const joining = failure(() => join("ws://127.0.0.1:8099", { signal: abort.signal }));
    await logged(/still retrying.*8099/);
    abort.abort();
    same([Date.now() - startedAt >= 5000, await joining, warnings], [true, "AbortError", []]);
  } finally {
    abort.abort();
    console.warn = warn;
  }
}

export async function badInputGetsAClearError(url) {
  for (const [code, action] of [
    ["invalid", () => join("ftp://127.0.0.1")],
    ["invalid", () => join(`${url}?a=b`)],
    ["invalid", () => join([url, `${url}2`])],
    ["invalid", () => join([])],
    ["invalid", () => join(`${url}/`)],
    ["TypeError", () => join(url, { stict: true })],
    ["TypeError", () => join(url, { name: 7 })],
    ["TypeError", () => join(url, { graceMs: "30" })],
    ["invalid", () => join(url, { graceMs: 30_001 })],
    ["invalid", () => join(url, { graceMs: NaN })],
    ["bad_message", () => join(url, { name: "x".repeat(33) })],
    ["bad_access_token", () => join(url, { accessToken: "a.b.c" })],
    ["TimeoutError", () => join("ws://127.0.0.1:8099", { signal: AbortSignal.timeout(1000) })],
  ]) {
    same([String(action), await failure(action)], [String(action), code]);
  }
  const node = await join(url, { receive: false });
  for (const [code, action] of [
    ["TypeError", () => node.broadcast({ a: 1 })],
    ["TypeError", () => node.broadcast({ json: 1, a: 1 })],
    ["TypeError", () => node.broadcast({ json: undefined })],
    ["too_large", () => node.broadcastUnreliable(new Blob(["x".repeat(1181)]))],
    ["TypeError", () => node.sendTo(undefined, "private")],
    ["TypeError", () => node.flushTo()],
    ["invalid", () => node.sendTo("bob", "private")],
    ["too_large", () => node.broadcast(new Uint8Array((16 << 20) + 1))],
    ["too_large", () => node.broadcastUnreliable(new Uint8Array(1181))],
    ["AbortError", () => node.broadcast("never", { signal: AbortSignal.abort() })],
    ["TimeoutError", () => node.linked({ signal: AbortSignal.timeout(100) })],
  ]) {
    same([String(action), await failure(action)], [String(action), code]);
  }
  await node.flush();
  await node.leave();
}
