// What is said about times, counts and sockets: functions of the instance's answers and nothing else.

const UNITS = [["day", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]];

/** A time as people say it: "3 min 20 s", but "12 min", for a restless second unit tells nothing then. */
export function duration(ms) {
  const first = UNITS.findIndex(([, size]) => ms >= size);
  if (first < 0) return "< 1 s";
  const [name, size] = UNITS[first];
  const whole = Math.floor(ms / size);
  if (name === "day") return counted(whole, name);
  if (whole >= 10 || name === "s") return `${Math.round(ms / size)} ${name}`;
  const [restName, restSize] = UNITS[first + 1];
  const rest = Math.floor((ms % size) / restSize);
  return `${whole} ${name}` + (rest > 0 ? ` ${rest} ${restName}` : "");
}

export const count = (number) => number.toLocaleString("en");

/** "1 client", "2 clients". */
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** The time of day in the reader's time zone. */
export const clock = (at = Date.now()) => new Date(at).toLocaleTimeString("en-GB");

/**
 * Control characters, line separators, and the bidirectional embeddings, overrides and isolates,
 * which could reverse the text that follows. The direction marks stay: they are part of ordinary
 * right-to-left names, and have no more effect than a letter.
 */
const CONTROLS = /[\u0000-\u001f\u007f-\u009f\u2028-\u202e\u2066-\u2069]/g;

export const plain = (text) => text.replace(CONTROLS, "\ufffd");

export const chainName = (name) => (name === "" ? "default" : name);

/** Who is in a room: "3 members", "1 of 2 seats taken", "2 plain JSON clients". */
export function occupancyWords({ members, plain_clients: plainClients, seats }) {
  const ofMembers = seats ? `${count(members)} of ${counted(seats, "seat")} taken` : counted(members, "member");
  if (plainClients === 0) return ofMembers;
  return (members > 0 ? `${ofMembers} · ` : "") + counted(plainClients, "plain JSON client");
}

export const poolWords = ({ rooms, seats }) => `pool · ${counted(rooms, "room")} of ${counted(seats, "seat")}`;

/** The id by which the client libraries, the command line and the room API know a member. */
export const memberId = (serial) => `n${serial}`;

const isPlaceholder = (address) => address.startsWith("[100::");

/** A web page always has placeholders, so for a page they must not read like a fault. */
export function socketWords(address, isPage) {
  if (!isPlaceholder(address)) return address;
  return isPage ? "" : "address not verified";
}

export function socketHint(address, isPage) {
  if (!isPlaceholder(address)) return `Explain ${address}`;
  const why = isPage ? "A web page announces no UDP address: the browser manages its sockets."
    : "The service could not verify this node's UDP address, usually because UDP is blocked.";
  return `${why} Explain its placeholder ${address}`;
}

const partnerWords = (address) => (isPlaceholder(address) ? "a member without a verified address" : address);

const LINES = {
  "open": "connected",
  "half-closed": "connection half-closed",
  "offered": "partner offered, not yet confirmed",
  "detached": "connection or instance lost; may resume",
};

const WAYS = {
  join: "by join",
  repair: "by repair",
  gather: "bypassing unresponsive members",
};

/** On which terms clients join a chain that an operator has made. */
export const termsWords = ({ token, legacy, max, connected, require_encryption: isEncrypted, strict }) => [
  token ? "token required" : "",
  isEncrypted ? "encryption required" : "",
  strict ? "strict" : "",
  legacy ? "" : "no plain JSON clients",
  max === null ? "" : `${count(connected)} of ${count(max)} connected`,
].filter(Boolean).join(" · ");

/** A run that is cut off from the path. */
export const runCutOff = (run) =>
  `${counted(run.clients, "client")} starting at ${memberId(run.first)} ` +
  `cut off for ${duration(run.since_ms)}: ${run.why}.`;

/** What one side of a gap, or of an end of the chain, is doing. */
export function sideWords(side) {
  switch (side.state) {
    case "asking":
      return [
        `has been waiting for ${duration(side.since_ms)}, ${duration(side.left_ms)} left`,
        `${side.by} via instance ${side.instance}`,
        LINES[side.line] ?? side.line,
        ...(side.id === null ? [] : ["repair id"]), // which follows
      ].join(" · ");
    case "linked":
      return `is linked with ${partnerWords(side.partner)}`;
    case "paired":
      return `is paired with ${partnerWords(side.partner)} (not a neighbour) for ${duration(side.since_ms)}`;
    case "reported":
      return `is silent: its partner reported it lost ${duration(side.since_ms)} ago`;
    default:
      return "is silent: no partner and no pending request";
  }
}

/** The reasons for a missing partner. The two ends of a chain have none, which needs no words. */
const LACKS = {
  lost: "its partner was lost",
  unreachable: "its neighbour is unreachable",
  waiting: "its neighbour has no pending request",
};

/** Whether a client of protocol 2 is connected, and why a side lacks the partner that it should have. */
export const accountWords = ({ session, tail, head }) => [
  session === null ? "disconnected, keeps its position" : `connected to instance ${session}`,
  ...[["tail", tail.why], ["head", head.why]]
    .filter(([, why]) => ![null, "first", "tip"].includes(why))
    .map(([part, why]) => `${part} unlinked: ${LACKS[why] ?? why}`),
].join(" · ");

/** The use of this instance's built-in relay. */
export function relayWords(relay) {
  if (relay === undefined) return "?";
  return relay.allocations_max === 0 ? "off" : `${count(relay.allocations)} of ${count(relay.allocations_max)}`;
}

/** The alerts fire at the same share. */
export const isRelayNearlyFull = (relay) => relay?.allocations_max > 0 && relay.allocations > 0.8 * relay.allocations_max;

export const linkWords = (side) => `linked for ${duration(side.since_ms)}, ${WAYS[side.by] ?? side.by}`;

/** How a link carries data, as [name, label] pairs. */
export const transportWords = ({ path, encrypted }) => [
  ["path", path ?? "no path reported"],
  ["encryption", encrypted ? "encrypted" : "unencrypted"],
];

/** The normal state of the newest member's head. */
export const isReadyForNewcomer = (head) => head.state === "asking" && head.line === "open";

export const tipWords = (head) => (head.state === "asking" ? "Newest member: the next member links here"
  : "Newest member: not ready for another member");

/** What a gap is about, in a few words. */
export function gapWords(head, tail) {
  const asking = [head, tail].filter((side) => side?.state === "asking");
  if (asking.length === 2) return "Gap: both sides are waiting and are about to be linked";
  if (asking.length === 0) return "Gap: broken, and neither side has requested a repair";
  const what = asking[0].by === "RECONNECT" ? "under repair" : "one side waiting";
  return `Gap, ${what}: the other side has sent no request yet`;
}

/** What a member is to the cluster. */
export function roleWords(member, status) {
  if (member.node === status.leader) return isHeard(member) ? "leader" : "leader, unreachable";
  if (!member.voter) return "learner (non-voting)";
  return member.node === status.node ? status.role : status.leader === null ? "voter" : "follower";
}

/** A start or a change of leader is highlighted for this long. */
const RECENT_MS = 600_000;

export const isRecent = (ms) => ms < RECENT_MS;

/** One entry of `leader_changes`; `previous` is the entry before it, if that is still known. */
export function changeWords({ leader }, previous) {
  if (previous === undefined) return `instance ${leader} was elected`;
  if (previous.leader === leader) return `instance ${leader} was elected again`;
  return `instance ${leader} took over from instance ${previous.leader}`;
}

/**
 * The last change of leader, and whether it deserves attention. A leader that restarts quickly may
 * continue its term, so its start is the only trace.
 */
export function leadershipWords({ leader_changes: [last, previous] = [], members, leader }) {
  if (members.length === 1) return { line: null, isNews: false };
  if (last === undefined) return { line: "The leader has not changed since the instances started.", isNews: false };
  const line = `The leader last changed ${duration(last.ago_ms)} ago: ${changeWords(last, previous)}.`;
  const started = members.find((member) => member.node === last.leader)?.started_ms;
  if (leader === last.leader && started < last.ago_ms) {
    return { line: `${line} It restarted ${duration(started)} ago.`, isNews: isRecent(started) };
  }
  return { line, isNews: previous !== undefined && isRecent(last.ago_ms) };
}

/** Silence up to this long is what happens between two heartbeats. */
const HEARD_MS = 3000;

export const isHeard = (member) => member.silent_ms !== null && member.silent_ms <= HEARD_MS;

/** What keeps the instance from following the cluster, in two words; null if nothing does. */
export function outageWords({ leader, trouble, members, node }) {
  const voters = members.filter((member) => member.voter);
  const silent = voters.filter((it) => it.node !== node && it.silent_ms !== null && !isHeard(it));
  if (trouble !== null && silent.length > 0 && 2 * silent.length >= voters.length) return "no quorum";
  return leader === null ? "no leader" : null;
}

/**
 * The state of the instance in one line, with a tone: "good", "warn" or "bad"; and, in trouble, what
 * that means for its reader.
 */
export function stateWords(status) {
  if (status.trouble !== null) {
    return {
      tone: "bad",
      line: ["Not serving", outageWords(status)].filter(Boolean).join(" · "),
      trouble: `This instance cannot serve clients: ${status.trouble}. ` +
        "The page shows its last known state, which may be stale.",
    };
  }
  if (status.leader === null) {
    return {
      tone: "bad",
      line: "No leader · clients are not being served",
      trouble: "The cluster has no leader: no instance can serve clients until a quorum of voters " +
        "is connected. The page shows the last state known to this instance, which may be stale.",
    };
  }
  const { members } = status;
  if (members.length === 1) return { tone: "good", line: "Serving · single instance" };
  if (status.leader !== status.node) {
    const line = `Serving · leader is instance ${status.leader}`;
    const silent = members.filter((member) => member.silent_ms !== null && !isHeard(member));
    if (silent.length === 0) return { tone: "good", line };
    const names = silent.map((member) => `instance ${member.node}`).join(", ");
    return { tone: "warn", line: `${line} · no response from ${names}` };
  }
  const heard = members.filter(isHeard).length;
  const tone = heard === members.length ? "good" : "warn";
  return { tone, line: `Serving · leader is this instance · ${heard} of ${members.length} instances reachable` };
}
