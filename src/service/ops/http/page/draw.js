// Puts answers onto the page. What is there is changed in place, and only where it differs, so that
// focus, scroll and selection stay. Names, ids and addresses come from strangers: they are only ever
// set as text, never as markup, and without what would turn the words around them.

import * as words from "./words.js";

export const byId = (id) => document.getElementById(id);

function say(node, text) {
  const shown = words.plain(text);
  if (node.textContent !== shown) node.textContent = shown;
}

function show(node, isShown) {
  if (node.hidden === isShown) node.hidden = !isShown;
}

/** Shows a text in a node, and the node only if there is one. */
function sayOrHide(node, text) {
  show(node, Boolean(text));
  say(node, text || "");
}

function set(node, name, value) {
  if (node.getAttribute(name) !== String(value)) node.setAttribute(name, value);
}

/**
 * Gives a parent one child for each item, in their order. A child stays the same node as long as its
 * item's key is there, and moves only if it must: to be moved takes the focus away.
 */
function each(parent, items, keyOf, template, fill) {
  const wanted = new Map([...items].map((item) => [String(keyOf(item)), item]));
  for (const node of [...parent.children]) if (!wanted.has(node.dataset.key)) node.remove();
  const old = new Map([...parent.children].map((node) => [node.dataset.key, node]));
  let at = parent.firstElementChild;
  for (const [key, item] of wanted) {
    const node = old.get(key) ?? byId(template).content.firstElementChild.cloneNode(true);
    node.dataset.key = key;
    if (node === at) at = at.nextElementSibling;
    else parent.insertBefore(node, at);
    fill(node, item);
  }
}

/** The instance and its cluster. */
export function status(status, troubleSince) {
  const { tone, line, trouble } = words.stateWords(status);
  state(tone, line);
  sayOrHide(byId("trouble"), trouble && `${trouble} Ongoing since ${troubleSince} or earlier.`);
  say(byId("whose"), `instance ${status.node}`);
  set(byId("whose"), "title", `cluster ${status.cluster}, version ${status.version}, term ${status.term}, ` +
    `${words.count(status.applied_index)} log entries applied`);
  document.title = `${tone === "good" ? "" : "⚠ "}EMNetChain ${status.node}`;
  figures(status);
  members(status);
  leadership(status);
  show(byId("shown"), true);
}

const SIGNS = { good: "●", warn: "▲", bad: "✕", none: "…" };

function state(tone, line) {
  set(byId("state"), "data-tone", tone);
  say(byId("state").querySelector(".sign"), SIGNS[tone]);
  say(byId("state").querySelector(".words"), line);
}

/** How fresh everything is: `since` tells when the last answer came, if there is none now. */
export function freshness(pulse, since) {
  say(byId("pulse"), pulse);
  document.body.classList.toggle("stale", since !== null);
  sayOrHide(byId("stale"), since);
  if (since !== null) state("bad", "This instance is not responding");
}

function figures(status) {
  const { chains, relay } = status;
  const isKnown = words.outageWords(status) === null;
  const ofCluster = (number) => (isKnown && Number.isFinite(number) ? words.count(number) : "?");
  const all = [
    ["rooms in use", ofCluster(chains.count)], ["members", ofCluster(chains.members)], ["links", ofCluster(chains.links)],
    ["gaps", ofCluster(chains.broken_links), isKnown && chains.broken_links > 0],
    ["relayed links", ofCluster(relay?.links)],
    ["relay allocations", words.relayWords(relay), words.isRelayNearlyFull(relay)],
    ["plain JSON clients", ofCluster(chains.plain_clients)], ["plain JSON repairs", ofCluster(chains.repairs_pending)],
  ];
  each(byId("figures"), all, ([name]) => name, "figure", (node, [name, text, isWarning = false]) => {
    say(node.querySelector("dt"), name);
    say(node.querySelector("dd"), text);
    node.classList.toggle("warn", isWarning);
  });
}

function members(status) {
  each(byId("members"), status.members, (member) => member.node, "member-row", (row, member) => {
    const isThis = member.node === status.node;
    say(row.querySelector("th"), String(member.node));
    say(row.querySelector(".role"), words.roleWords(member, status));
    say(row.querySelector(".at"), member.address || "–");
    started(row.querySelector(".started"), member.started_ms, status.leader_changes);
    say(row.querySelector(".lag"), member.lag === null ? "?" : words.count(member.lag));
    say(row.querySelector(".heard"), heardWords(member, isThis));
    row.classList.toggle("warn", member.silent_ms !== null && !words.isHeard(member));
  });
  // Only the leader knows the lag.
  for (const cell of document.querySelectorAll("table .lag")) show(cell, status.role === "leader");
  const isLeaderElsewhere = status.role !== "leader" && status.leader !== null && status.trouble === null;
  sayOrHide(byId("lag-note"), isLeaderElsewhere &&
    `Only the leader knows the lag: see the page of instance ${status.leader}.`);
}

/** A recent start stands out if the cluster is older, because it is then a restart or a new member. */
function started(cell, ms, changes = []) {
  say(cell, ms === undefined ? "–" : `${words.duration(ms)} ago`);
  cell.classList.toggle("news", words.isRecent(ms) && changes.some((change) => change.ago_ms > ms));
}

function leadership(status) {
  const { line, isNews } = words.leadershipWords(status);
  sayOrHide(byId("leadership"), line);
  byId("leadership").classList.toggle("news", isNews);
  const changes = status.leader_changes ?? [];
  show(byId("changes"), line !== null && changes.length > 1);
  const keyOf = ([, change]) => `${change.term} ${change.leader}`;
  each(byId("changes").querySelector("ol"), changes.entries(), keyOf, "line", (row, [at, change]) => {
    // Set once, because the time that an answer takes would make the seconds flicker.
    row.dataset.time ??= new Date(Date.now() - change.ago_ms)
      .toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
    say(row, `${row.dataset.time}: ${words.changeWords(change, changes[at + 1])} (term ${change.term})`);
  });
}

function heardWords(member, isThis) {
  if (isThis) return "this instance";
  return member.silent_ms === null ? "–" : `${words.duration(member.silent_ms)} ago`;
}

/** The list of pools and rooms; `hrefOf` makes the link to a changed view. */
export function list(answer, view, hrefOf) {
  for (const button of document.querySelectorAll("[data-order]")) {
    set(button, "aria-pressed", button.dataset.order === view.order);
  }
  const terms = new Map(answer.terms.map((terms) => [terms.name, terms]));
  each(byId("pools"), answer.pools, (pool) => pool.name, "pool-row", (row, pool) => {
    set(row.querySelector("a"), "href", hrefOf({ order: "name", prefix: pool.name }));
    say(row.querySelector("bdi"), pool.name);
    say(row.querySelector(".size"), words.counted(pool.members, "member"));
    const policy = terms.has(pool.name) && words.termsWords(terms.get(pool.name));
    say(row.querySelector(".terms"), [words.poolWords(pool), policy].filter(Boolean).join(" · "));
  });
  each(byId("list"), answer.chains, (chain) => chain.name, "chain-row", (row, chain) => {
    const link = row.querySelector("a");
    set(link, "href", hrefOf({ chain: chain.name, from: null, before: null, address: null }));
    set(link, "data-room", chain.name);
    if (chain.name === view.chain) set(link, "aria-current", "true");
    else link.removeAttribute("aria-current");
    say(row.querySelector("bdi"), words.chainName(chain.name));
    say(row.querySelector(".size"), words.occupancyWords(chain));
    sayOrHide(row.querySelector(".terms"), terms.has(chain.name) && words.termsWords(terms.get(chain.name)));
    sayOrHide(row.querySelector(".gaps"), chain.broken_links ? words.counted(chain.broken_links, "gap") : "");
  });
  sayOrHide(byId("list-note"), listNote(answer, view));
}

function listNote({ chains, more, more_pools: hasMorePools, total, broken }, view) {
  const shown = words.count(chains.length);
  if (more && view.prefix !== null) return `The first ${shown} rooms; type more of the name`;
  if (more) return `${shown} of ${words.count(view.order === "broken" ? broken : total)}; find others by name`;
  if (hasMorePools) return "There are more pools; find them by name";
  if (chains.length > 0) return "";
  if (view.prefix !== null) return "No room name has this prefix.";
  return view.order === "broken" ? "No room has a gap." : "There are no rooms yet.";
}

function title(text, chain) {
  say(byId("chain-title").querySelector("span"), text);
  say(byId("chain-title").querySelector("bdi"), chain);
}

const chainTitle = (chain) => (chain === "" ? title("The default room", "") : title("Room", chain));

/** No chain to draw, and why; `chain` is the name of the one that was asked for. */
export function noChain(chain, why) {
  if (chain === null) title("No room", "");
  else chainTitle(chain);
  say(byId("summary"), why);
  for (const id of ["map", "steps"]) show(byId(id), false);
  byId("path").replaceChildren();
  room(undefined);
  for (const id of ["begin", "end", "cut-off"]) sayOrHide(byId(id), "");
}

/** The window of a chain; in it, the client that is explained is marked. */
export function chain(chain, known) {
  chainTitle(chain.name);
  say(byId("summary"), [
    words.occupancyWords(chain), words.counted(chain.links, "link"),
    chain.broken_links === 0 ? "no gaps" : words.counted(chain.broken_links, "gap"),
    ...(chain.cut_off === 0 ? [] : [`${words.count(chain.cut_off)} more cut off`]),
  ].join(" · "));
  sayOrHide(byId("cut-off"), chain.runs_cut_off.map(words.runCutOff).join(" "));
  room(chain.room);
  map(chain);
  const rows = chain.window.map((client, at) => ({ client, next: chain.window[at + 1] ?? null }));
  const transports = new Map((chain.transports ?? []).map((link) => [link.head_serial, link]));
  each(byId("path"), rows, ({ client }) => client.serial, "client-row", (row, { client, next }) => {
    const isPage = chain.pages?.includes(client.serial) ?? false;
    clientCard(row, client, isPage, known?.client?.serial === client.serial ? known.part : null);
    standing(row.querySelector(".standing"), client, chain);
    // The nodes and the plain JSON clients each have a tip, and no link is due between the two paths.
    const isTip = chain.tips?.includes(client.serial) || (next === null && !chain.later);
    join(row, client, next, isTip ? "tip" : kindOfJoin(client, next, chain));
    row.classList.toggle("absent", chain.absent?.includes(client.serial) ?? false);
    transport(row.querySelector(".transport"), transports.get(client.serial));
  });
  sayOrHide(byId("begin"), beginWords(chain));
  sayOrHide(byId("end"), endWords(chain));
}

/** Whether the room is closed, and whom it keeps out. */
function room(room) {
  sayOrHide(byId("room"), room && [
    room.closed ? "Closed to newcomers" : "Open",
    room.version === 0 ? "no state" : `${words.counted(room.bytes, "byte")} of state`,
    words.counted(room.bans, "ban"),
  ].join(" · "));
  each(byId("bans"), room?.banned ?? [], (ban) => `${ban.member} ${ban.user}`, "ban-row", (row, ban) => {
    say(row.querySelector("span"), `Banned for ${words.duration(1000 * ban.seconds)}:`);
    say(row.querySelector(".user"), ban.user ?? ban.member);
    say(row.querySelector(".reason"), ban.reason);
  });
}

/** What a client is in its room. Its user comes last, apart from our own words. */
function standing(node, { serial, account }, { host, users = [], pages = [], absent = [] }) {
  const token = users.find((user) => user.serial === serial);
  const labels = [
    serial === host && "host", token?.moderator && "moderator", absent.includes(serial) && "absent",
    pages.includes(serial) && "web page", !account && "plain JSON client", token && "user",
  ].filter(Boolean);
  show(node, labels.length > 0);
  say(node.querySelector("span"), labels.join(" · "));
  say(node.querySelector("bdi"), token?.user ?? "");
}

function clientCard(row, client, isPage, foundPart) {
  say(row.querySelector(".serial"), words.memberId(client.serial));
  for (const part of ["tail", "head"]) {
    const button = row.querySelector(`button.${part}`);
    say(button.querySelector("bdi"), words.socketWords(client[part], isPage));
    set(button, "value", client[part]);
    set(button, "title", words.socketHint(client[part], isPage));
    button.classList.toggle("found", part === foundPart);
  }
  row.classList.toggle("found", foundPart !== null);
  const since = words.duration(client.joined_ms);
  say(row.querySelector(".about"), `instance ${client.instance} · joined ${since} ago`);
  account(row.querySelector(".card"), client.account);
}

/** What only a client of protocol 2 has, with the name that it gives itself. */
function account(card, account) {
  card.classList.toggle("named", Boolean(account?.name));
  sayOrHide(card.querySelector(".name"), account?.name);
  sayOrHide(card.querySelector(".account"), account && words.accountWords(account));
}

/** What is between a client's head and the tail of the next one, or after the last one. */
function join(row, client, next, kind) {
  const { head_side: head } = client;
  const tail = next?.tail_side ?? null;
  set(row, "data-kind", kind);
  const isSaid = kind === "gap" || (kind === "tip" && head.state !== "open" && !words.isReadyForNewcomer(head));
  say(row.querySelector(".what"), joinWords(kind, head, tail));
  side(row.querySelector(".side.head"), isSaid ? head : null);
  side(row.querySelector(".side.tail"), kind === "gap" ? tail : null);
}

/** Labels the link at a client's head, if it has one. */
function transport(node, link) {
  each(node, link ? words.transportWords(link) : [], ([name]) => name, "label", (label, [, text]) => {
    say(label, text);
    set(label, "data-value", text);
  });
}

function joinWords(kind, head, tail) {
  switch (kind) {
    case "link": return words.linkWords(head);
    case "gap": return words.gapWords(head, tail);
    case "idle": return "Not linked: no member on one side is present";
    case "tip": return words.tipWords(head);
    default: return ""; // cut off by the window's edge
  }
}

/** A missing link is a gap only if the instance counts it as one. */
function kindOfJoin({ serial, head_side: head }, next, chain) {
  if (head.state === "linked" && next === null) return "cut";
  if (head.state === "linked" && head.partner === next.tail) return "link";
  return chain.more_gaps || chain.gaps.includes(serial) ? "gap" : "idle";
}

/** What one side does, with the id that its client chose, set apart from our own words. */
function side(node, side) {
  show(node, side !== null);
  if (side === null) return;
  say(node.querySelector("span"), words.sideWords(side));
  sayOrHide(node.querySelector("bdi"), side.state === "asking" ? side.id : null);
}

function beginWords(chain) {
  if (chain.earlier) return "… earlier members";
  const [oldest] = chain.window;
  if (!oldest) return "";
  const tail = oldest.tail_side;
  return tail.state === "open" ? "Oldest member" : `Oldest member; its tail ${words.sideWords(tail)}`;
}

const endWords = (chain) => (chain.later ? "… later members" : "");

/** The strip: where the gaps are, and which part of the chain is drawn below. */
function map(chain) {
  const isPart = chain.earlier || chain.later;
  show(byId("map"), isPart);
  show(byId("steps"), isPart || chain.gaps.length > 0);
  const span = Math.max(1, chain.last - chain.first);
  const place = (serial) => (1000 * (serial - chain.first)) / span;
  const first = chain.window[0]?.serial ?? chain.first;
  const [begin, end] = [place(first), place(chain.window.at(-1)?.serial ?? first)];
  set(byId("window"), "x", begin);
  set(byId("window"), "width", Math.max(4, end - begin));
  set(byId("gaps"), "d", chain.gaps.map((serial) => `M${place(serial).toFixed(1)} 0v10`).join(""));
  const strip = byId("strip");
  set(strip, "min", chain.first);
  set(strip, "max", chain.last);
  // A hand that drags it is not to be disturbed.
  if (!strip.matches(":active")) strip.value = first;
  set(strip, "aria-valuetext", `member ${words.memberId(first)}`);
  const { earlier, later } = chain;
  const possible = { oldest: earlier, earlier, later, newest: later, gap: chain.gaps.length > 0 };
  for (const button of byId("steps").children) {
    button.disabled = !possible[button.dataset.go];
    show(button, isPart || button.dataset.go === "gap");
  }
}

/** What is known of a socket: an answer, or why there is none. */
export function explanation(address, answer, refusal) {
  const isNew = byId("explanation").hidden;
  show(byId("explanation"), address !== null);
  if (address === null) return;
  say(byId("explained"), address);
  const says = refusal === null ? answer.says : [refusal];
  each(byId("says"), says.entries(), ([at]) => at, "line", (row, [, text]) => say(row, text));
  const events = answer?.events ?? [];
  each(byId("events"), events, (event) => `${event.entry} ${event.text}`, "event-row", (row, event) => {
    say(row.querySelector(".ago"), `${words.duration(event.ago_ms)} ago`);
    say(row.querySelector(".text"), event.text);
    sayOrHide(row.querySelector(".request"), event.request && `request ${event.request}`);
  });
  say(byId("history"), answer === null ? "" : historyWords(events, answer.history));
  if (isNew) byId("explanation").scrollIntoView({ block: "nearest" });
}

function historyWords(events, history) {
  if (history.since_ms === null) return "This instance has recorded no events yet.";
  const reach = `The event log of this instance covers the last ${words.duration(history.since_ms)}.`;
  return events.length === 0 ? `No events for this socket. ${reach}` : reach;
}

/** The search for `text`: a note, and the results. `hrefOf` makes the link to a changed view. */
export function search(text, note, results, hrefOf) {
  show(byId("answer"), text !== null);
  if (text === null) return;
  say(byId("answer-title").querySelector("bdi"), text);
  say(byId("answer-note"), note);
  const explain = (address) => ({ address, from: null, before: null });
  show(byId("explain-sought"), /^(\[.+\]|[\d.]+):\d+$/.test(text));
  set(byId("explain-sought"), "href", hrefOf(explain(text)));
  each(byId("findings"), results.entries(), ([at]) => at, "finding-row", (row, [, found]) => {
    finding(row, found);
    const link = row.querySelector("a");
    const chain = found.room === "default" ? "" : found.room;
    sayOrHide(link, chain !== null && `Room ${found.room}`);
    set(link, "href", hrefOf({ chain, ...explain(found.socket) }));
    // The page scrolls to a member's own card instead.
    if (found.kind === "member") link.removeAttribute("data-room");
    else set(link, "data-room", chain);
  });
}

function finding(row, { kind, name, id, says, user, address, origin, message }) {
  set(row, "data-kind", kind);
  say(row.querySelector(".kind"), kind);
  say(row.querySelector(".name"), name || user || address);
  sayOrHide(row.querySelector(".id"), id);
  say(row.querySelector(".says"), says);
  const facts = Object.entries({ user, address, origin, message }).filter(([, value]) => value);
  each(row.querySelector(".facts"), facts, ([label]) => label, "fact", (fact, [label, value]) => {
    say(fact.querySelector("dt"), label);
    say(fact.querySelector("bdi"), value);
  });
}

/** Scrolls to the room, unless it already begins in the upper half of the screen. */
export function revealRoom() {
  const { top } = byId("chain").getBoundingClientRect();
  if (top >= 0 && top < innerHeight / 2) return;
  byId("chain").scrollIntoView({ block: "start" });
  byId("chain-title").focus({ preventScroll: true });
}

/** Brings a client of the window, or the gap after it, into sight. */
export function reveal(serial, part) {
  const row = byId("path").querySelector(`[data-key="${serial}"]`);
  row?.querySelector(part).scrollIntoView({ block: "center" });
}
