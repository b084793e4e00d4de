// Measures the package in Node.js, on loopback: `node test/nodejs-figures.js PROGRAM [PACKAGE...]`.
//
// PROGRAM is the service. Each PACKAGE is the folder of a built package, by default this one; they
// are measured in turns. JOBS="small rooms" selects jobs. Each member is a process of its own.

import { fork } from "node:child_process";
import { once } from "node:events";
import { mkdtempDisposableSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { dirname, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

import { startService } from "./servers.ts";

const HOST = "127.0.0.1";
const ROUNDS = 5;
const FURTHER_ROOMS = 50;

/** For each stream of awaited sends: its call, and the size and number of its messages. */
const STREAMS = {
  small: ["broadcast", 16, 5000],
  "small-sendTo": ["sendTo", 16, 5000],
  medium: ["broadcast", 1024, 5000],
  large: ["broadcast", 1 << 20, 30],
  "large-sendTo": ["sendTo", 1 << 20, 30],
};

/** For each series of calls, one after another: the size of a request and its answer, and their number in a round. */
const CALLS = { calls: [16, 20_000], "large-calls": [8_000_000, 3] };

/** Calls and messages take turns in this many slices of a round, because the machine's speed drifts. */
const SLICES_MAX = 20;

/** Returns a function to call for each message. It reports the time from the first to the last. */
function stopwatch(count) {
  let [seen, began] = [0, 0];
  return () => {
    if (seen++ === 0) began = performance.now();
    if (seen > count) process.send(performance.now() - began);
    return seen > count;
  };
}

async function listen(serve) {
  const server = net.createServer(serve);
  await once(server.listen(0, HOST), "listening");
  process.send(server.address().port);
}

async function load(folder) {
  return (await import(pathToFileURL(`${folder}/dist/nodejs.js`))).join;
}

/** Joins, and waits until the link to the other member has settled. */
async function meet(folder, url, options) {
  const node = await (await load(folder))(url, options);
  await node.linked();
  await sleep(1000);
  return [node, [...node.members.keys()].find((id) => id !== node.id)];
}

/** What the child processes do. */
const roles = {
  async take(folder, url, count) {
    const [[node], note] = [await meet(folder, url), stopwatch(count)];
    for await (const event of node) if (event.type === "message" && note()) break;
  },
  async give(folder, url, call, size, count) {
    const [[node, peer], data] = [await meet(folder, url), Buffer.alloc(size)];
    for (let sent = 0; sent <= count; sent++) await (call === "sendTo" ? node.sendTo(peer, data) : node.broadcast(data));
  },
  async echo(folder, url) {
    const [node] = await meet(folder, url, { onRequest: ({ bytes }) => bytes });
    node.addEventListener("message", ({ from, bytes }) => node.sendTo(from, bytes));
  },
  /** Reports the milliseconds of `count` calls, and of as many messages with their replies. */
  async call(folder, url, size, count) {
    const [[node, peer], data, times] = [await meet(folder, url), Buffer.alloc(size), [0, 0]];
    let replied;
    node.addEventListener("message", () => replied());
    const ways = [() => node.request(peer, data), () => new Promise((resolve) => ((replied = resolve), node.sendTo(peer, data)))];
    const slices = Math.min(count, SLICES_MAX);
    // The first slice warms up.
    for (let slice = 0; slice <= slices; slice++) {
      for (const [index, way] of ways.entries()) {
        const began = performance.now();
        for (let done = 0; done < count / slices; done++) await way();
        if (slice > 0) times[index] += performance.now() - began;
      }
    }
    process.send(times);
  },
  takeTcp(size, count) {
    const note = stopwatch(count);
    return listen((socket) => socket.on("readable", () => { while (socket.read(size)) note(); }));
  },
  forwardTcp: (port) => listen((socket) => socket.pipe(net.connect(port, HOST))),
  async giveTcp(port, size, count) {
    const [socket, data] = [net.connect(port, HOST), Buffer.alloc(size)];
    for (let sent = 0; sent <= count; sent++) await new Promise((done) => socket.write(data, done));
  },
  /** Reports the resident memory that each further room adds, in MB. Each room has one member. */
  async rooms(folder, url) {
    const join = await load(folder);
    const resident = async () => (await sleep(3000), process.memoryUsage.rss());
    await join(url);
    const first = await resident();
    for (let room = 0; room < FURTHER_ROOMS; room++) await join(`${url}-${room}`);
    process.send(((await resident()) - first) / FURTHER_ROOMS / 1e6);
  },
};

/** The child processes of one measurement. */
class Team {
  #children = [];

  start(role, ...parameters) {
    const child = fork(import.meta.filename, [JSON.stringify([role, ...parameters])]);
    this.#children.push(child);
    return child;
  }

  /** Starts a child, and returns its report. */
  async ask(...parameters) {
    return this.answer(this.start(...parameters));
  }

  async answer(child) {
    return (await once(child, "message", { signal: AbortSignal.timeout(600_000) }))[0];
  }

  [Symbol.dispose]() {
    for (const child of this.#children) child.kill("SIGKILL");
  }
}

async function timeStream(folder, url, [call, size, count]) {
  using team = new Team();
  team.start("give", folder, url, call, size, count);
  return await team.ask("take", folder, url, count);
}

async function timeTcp([, size, count]) {
  using team = new Team();
  const taker = team.start("takeTcp", size, count);
  team.start("giveTcp", await team.ask("forwardTcp", await team.answer(taker)), size, count);
  return await team.answer(taker);
}

async function measure(job, folder, url) {
  if (job === "rooms") {
    using team = new Team();
    return { "MB for each further room": await team.ask("rooms", folder, url) };
  }
  if (job in CALLS) {
    using team = new Team();
    team.start("echo", folder, url);
    const [calls, messages] = await team.ask("call", folder, url, ...CALLS[job]);
    return { "% of sendTo and a reply": (100 * calls) / messages, "µs each": (calls * 1000) / CALLS[job][1] };
  }
  const [ours, tcp] = [await timeStream(folder, url, STREAMS[job]), await timeTcp(STREAMS[job])];
  return { "× TCP through a forwarder": ours / tcp, "µs each": (ours * 1000) / STREAMS[job][2] };
}

/** Returns the median, and the range in brackets. */
function summary(values) {
  const sorted = values.toSorted((a, b) => a - b).map((value) => value.toFixed(1));
  return `${sorted[sorted.length >> 1]} (${sorted[0]}–${sorted.at(-1)})`;
}

async function main([program, ...given]) {
  const known = [...Object.keys(STREAMS), ...Object.keys(CALLS), "rooms"];
  const jobs = process.env.JOBS?.split(" ") ?? known;
  if (!program || !jobs.every((job) => known.includes(job))) {
    console.error(`usage: [JOBS="${known.join(" ")}"] node nodejs-figures.js PROGRAM [PACKAGE...]`);
    process.exit(2);
  }
  const folders = given.length > 0 ? given.map((it) => resolve(it)) : [dirname(import.meta.dirname)];
  using directory = mkdtempDisposableSync(`${tmpdir()}/emnetchain-`);
  // The relay's quotas would be all that is measured.
  await using service = await startService(resolve(program), directory.path, "--relay-link-rate-max 10Gbit --relay-rate-max 10Gbit");
  for (const job of jobs) {
    const samples = folders.map(() => []);
    for (let round = 0; round < (job === "rooms" ? 1 : ROUNDS); round++) {
      for (const [index, folder] of folders.entries()) {
        samples[index].push(await measure(job, folder, `ws://${HOST}:${service.port}/${crypto.randomUUID()}`));
      }
    }
    for (const [index, found] of samples.entries()) {
      const figures = Object.keys(found[0]).map((unit) => `${summary(found.map((it) => it[unit]))} ${unit}`);
      console.log(`${job}: ${figures.join(", ")}; ${folders[index]}`);
    }
  }
}

if (process.send) {
  const [role, ...parameters] = JSON.parse(process.argv[2]);
  process.on("disconnect", () => process.kill(process.pid, "SIGKILL"));
  await roles[role](...parameters);
} else {
  await main(process.argv.slice(2));
}
