// Measures two pages against a bare data channel between the same two, and against a page and a
// native node. One end serves, and the other measures.

import { join } from "../dist/index.js";

const CHUNK = new Uint8Array(64 * 1024);

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const median = (values) => values.sort((a, b) => a - b)[values.length >> 1];

/** Echoes what is short, and answers "?" with the rate of what is long, without its first second. */
function responder(reply) {
  let arrivals = [];
  return (size, text) => {
    if (size >= CHUNK.length) return arrivals.push(performance.now());
    if (text() !== "?") return reply(text());
    const steady = arrivals.filter((at) => at >= arrivals[0] + 1000);
    reply(String(((steady.length - 1) * CHUNK.length * 8) / (steady.at(-1) - steady[0]) / 1000));
    arrivals = [];
  };
}

async function bareChannel(stun, negotiate) {
  // Firefox collects a connection that only its channel refers to.
  const connection = (window.connection = new RTCPeerConnection({ iceServers: [{ urls: `stun:${stun}` }] }));
  const channel = connection.createDataChannel("", { negotiated: true, id: 0 });
  channel.binaryType = "arraybuffer";
  const opened = new Promise((resolve) => (channel.onopen = resolve));
  await negotiate(connection, async () => {
    await connection.setLocalDescription();
    while (!connection.localDescription.sdp.includes("srflx")) await sleep(20);
    return JSON.stringify(connection.localDescription);
  });
  await opened;
  return channel;
}

export async function serve(url, stun) {
  const node = await join(url);
  let peer;
  const respond = responder((text) => node.sendTo(peer, text));
  node.addEventListener("message", async (event) => {
    peer = event.from;
    if (event.bytes[0] !== "{".charCodeAt(0)) return respond(event.bytes.length, () => event.text);
    const channel = await bareChannel(stun, async (connection, describe) => {
      await connection.setRemoteDescription(JSON.parse(event.text));
      await node.sendTo(peer, await describe());
    });
    const respondBare = responder((text) => channel.send(text));
    channel.onmessage = ({ data }) => respondBare(data.byteLength ?? 0, () => data);
  });
}

async function run({ send, receive }) {
  const trips = [];
  for (let count = 0; count < 50; count++) {
    const [sentAt, reply, ping] = [performance.now(), receive(), `ping ${count}`];
    await send(ping);
    // A late echo of an earlier message would halve every later sample.
    for (let echo = await reply; echo !== ping; ) echo = await receive();
    trips.push(performance.now() - sentAt);
  }
  let payloadBytes = 0;
  for (const end = performance.now() + 6000; performance.now() < end; payloadBytes += CHUNK.length) await send(CHUNK);
  const rate = receive();
  await send("?");
  return { roundTripMs: median(trips), megabits: Number(await rate), payloadBytes };
}

const once = (target, read) => () => new Promise((resolve) => target.addEventListener("message", (event) => resolve(read(event)), { once: true }));

export async function measure(url, stun) {
  const node = await join(url);
  const peer = node.host.id;
  while ((await node.paths()).get(peer) !== "direct") await sleep(50);
  const ours = { send: (data) => node.sendTo(peer, data), receive: once(node, (event) => event.text) };
  const channel = await bareChannel(stun, async (connection, describe) => {
    const answer = ours.receive();
    await ours.send(await describe());
    await connection.setRemoteDescription(JSON.parse(await answer));
  });
  channel.bufferedAmountLowThreshold = 512 * 1024;
  const bare = {
    async send(data) {
      if (channel.bufferedAmount > 1 << 20) await new Promise((resolve) => (channel.onbufferedamountlow = resolve));
      channel.send(data);
    },
    receive: once(channel, (event) => event.data),
  };
  window.compare = async () => ({ ours: await run(ours), bare: await run(bare), path: (await node.paths()).get(peer) });
}

/** Joins, and waits for a direct path to the host, which is `serve` or tests/network/frontend/responder.py. */
export async function connect(url) {
  const node = await join(url);
  const send = (data) => node.sendTo(node.host.id, data);
  const isDirect = async () => (await node.paths()).get(node.host.id) === "direct";
  // A link to a member that is no neighbour opens only for a message.
  for (; !(await isDirect()); await sleep(200)) await send("hello");
  await node.flushTo(node.host.id);
  await sleep(200);

  async function download() {
    const listening = new AbortController();
    const rate = await new Promise((resolve) => {
      const respond = responder(resolve);
      node.addEventListener("message", (event) => respond(event.bytes.length, () => event.text), listening);
      void send("!");
    });
    listening.abort();
    return Number(rate);
  }

  return {
    sent: 0,
    answered: 0,
    isDirect,
    async measure({ hasDownload = false } = {}) {
      const found = await run({ send, receive: once(node, (event) => event.text) });
      return hasDownload ? { ...found, download: await download() } : found;
    },
    play(hertz) {
      node.addEventListener("message", () => this.answered++);
      setInterval(() => {
        node.sendUnreliableTo(node.host.id, "input");
        this.sent++;
      }, 1000 / hertz);
    },
  };
}
