// A chat with shared cursors. `?url=` chooses the service and the room, and `?name=` the name.
// What members send is only ever set as `textContent`.

import { EMNetChainError, join } from "../dist/index.js";

/** The member data of those that draw cursors. `EMNetChain node` would print them as text. */
const DRAWS_CURSORS = "cursors";
/** A cursor is two 32-bit floats. */
const CURSOR_BYTES = 8;
const CHAT_LINES_MAX = 500;
const NAME_BYTES_MAX = 32;
/** A phone that changes its network, or a tab that is frozen, stays a member for this long. */
const GRACE_MS = 20_000;
/** The ports of the three instances of `EMNetChain dev`, which listen only on loopback. */
const DEV_PORTS = [8081, 8083, 8085];

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * @param {string} className
 * @param {string} text
 */
function label(className, text) {
  return Object.assign(document.createElement("bdi"), { className, textContent: text });
}

/** @param {HTMLElement[]} parts */
function item(...parts) {
  const element = document.createElement("li");
  element.append(...parts);
  return element;
}

const chat = byId("chat");
/** Where the page has last scrolled the chat to, or infinity once the reader has scrolled up. */
let followedTop = 0;

function scrollToEnd() {
  chat.scrollTop = chat.scrollHeight;
  followedTop = chat.scrollTop;
}

/** A phone's keyboard can hide the end although the reader has not scrolled. */
const followsEnd = () => chat.scrollTop + 2 >= Math.min(followedTop, chat.scrollHeight - chat.clientHeight);

// A list that grows scrolls back, which would later look as if the reader had scrolled up.
new ResizeObserver(() => followsEnd() && scrollToEnd()).observe(chat);

/** @param {HTMLElement[]} parts */
function addLine(...parts) {
  const isFollowing = followsEnd();
  const line = chat.appendChild(item(...parts));
  if (chat.childElementCount > CHAT_LINES_MAX) chat.firstElementChild?.remove();
  if (isFollowing) scrollToEnd();
  else followedTop = Infinity;
  return line;
}

/** @param {Error} error */
function showError(error) {
  byId("status").textContent = error.message;
}

/**
 * Shows that this page is not a member, and will not become one by itself.
 * @param {string} why
 */
function showEnd(why) {
  byId("status").textContent = "Not in the room";
  addLine(label("note", why));
  scrollToEnd();
  byId("members").replaceChildren();
  byId("cursors").replaceChildren();
  byId("send").toggleAttribute("disabled", true);
  byId("send").hidden = true;
  byId("line").toggleAttribute("disabled", true);
  byId("rejoin").hidden = false;
}

byId("rejoin").addEventListener("click", () => location.reload());

const query = new URLSearchParams(location.search);
const ports = ["127.0.0.1", "localhost"].includes(location.hostname) ? DEV_PORTS : DEV_PORTS.slice(0, 1);
// With a list of URLs, the page also joins while an instance is down.
const url = query.get("url") ?? ports.map((port) => `ws://${location.hostname}:${port}/chat`).join();
const name = query.get("name") ?? (sessionStorage.name ??= `guest-${Math.floor(Math.random() * 1000)}`);
byId("command").textContent = `EMNetChain node ${url} --stdin`;

/** Leaves the room, once this page has joined it. */
let leave = () => Promise.resolve();

const nameField = /** @type {HTMLInputElement} */ (byId("name"));
nameField.placeholder = name;
nameField.addEventListener("input", () => {
  const isTooLong = new TextEncoder().encode(nameField.value).length > NAME_BYTES_MAX;
  nameField.setCustomValidity(isTooLong ? `A name may have at most ${NAME_BYTES_MAX} bytes.` : "");
});

// A member keeps the name with which it joined, so the page leaves and joins again.
byId("rename").addEventListener("submit", (event) => {
  event.preventDefault();
  if (nameField.value === name) return;
  query.set("name", nameField.value);
  leave().catch(showError).finally(() => location.replace(`?${query}`));
});
byId("set-name").toggleAttribute("disabled", false);

/** @returns {Promise<import("../dist/index.js").Node>} */
function joinOnceItRuns() {
  return join(url, { name, data: DRAWS_CURSORS, graceMs: GRACE_MS, watchAway: true }).catch((error) => {
    showError(error);
    if (error instanceof EMNetChainError && error.code === "unavailable") return joinOnceItRuns();
    showEnd(error.message);
    // Waits for a reload, because the rest of the page needs a node.
    return new Promise(() => undefined);
  });
}

const node = await joinOnceItRuns();
leave = () => node.leave();

/** @type {Map<string, HTMLElement>} */
const cursors = new Map();
/** Names outlast the membership, because a member's last messages may follow its `left`. */
const names = new Map([[node.id, name]]);
/** The first `joined` events list the members that were here before this page. */
let hasListedEarlier = false;

/** @param {string} id */
function nameOf(id) {
  const element = label("name", names.get(id) || id);
  element.style.setProperty("--hue", String(Number(id.slice(1)) * 137));
  return element;
}

/**
 * @param {string} id
 * @param {import("../dist/index.js").LinkStats} [link]
 */
function describeLink(id, link) {
  if (id === node.id) return "you";
  if (node.away.has(id)) return "away";
  return link ? `${link.path}, ${Math.ceil(link.roundTripMs)} ms` : "along the chain";
}

async function showMembers() {
  const links = await node.linkStats();
  const items = [...node.members.keys()].map((id) =>
    item(
      nameOf(id),
      label("note", id === node.host?.id ? "host" : ""),
      label("note", describeLink(id, links.get(id))),
    ),
  );
  byId("members").replaceChildren(...items);
}

/**
 * @param {string} id
 * @param {Uint8Array<ArrayBuffer>} bytes
 */
function showCursor(id, bytes) {
  // A member's last position may follow its `left`.
  if (!node.members.has(id)) return;
  const cursor = cursors.get(id) ?? byId("cursors").appendChild(nameOf(id));
  const [x = 0, y = 0] = new Float32Array(bytes.buffer);
  Object.assign(cursor.style, { left: `${x}%`, top: `${y}%` });
  cursors.set(id, cursor);
}

addEventListener("pointermove", ({ clientX, clientY }) => {
  const position = Float32Array.of((100 * clientX) / innerWidth, (100 * clientY) / innerHeight);
  for (const { id, data } of node.members.values()) {
    if (data === DRAWS_CURSORS && id !== node.id) node.sendUnreliableTo(id, position);
  }
});

byId("form").addEventListener("submit", (event) => {
  event.preventDefault();
  const line = /** @type {HTMLInputElement} */ (byId("line"));
  if (!line.value) return;
  // The form of `EMNetChain node`.
  const sent = node.broadcast(`${name}: ${line.value}`);
  const shown = addLine(nameOf(node.id), label("", line.value));
  sent.catch((error) => shown.append(label("note", `not sent: ${error.message}`)));
  scrollToEnd();
  line.value = "";
});
byId("send").toggleAttribute("disabled", false);

// It fails only once the node has ended, which the loop below reports.
const refresh = setInterval(() => showMembers().catch(() => undefined), 500);
try {
  for await (const event of node) {
    if (event.type === "message" && event.isBroadcast) {
      const prefix = `${names.get(event.from ?? "")}: `;
      const text = event.text.startsWith(prefix) ? event.text.slice(prefix.length) : event.text;
      addLine(event.key && event.from ? nameOf(event.from) : label("note", "not verified: "), label("", text));
    } else if (event.type === "message" && event.isReliable) {
      addLine(event.key && event.from ? nameOf(event.from) : label("note", "not verified: "), label("note", "to you: "), label("", event.text));
    } else if (event.type === "message" && event.bytes.length === CURSOR_BYTES) {
      showCursor(event.from ?? "", event.bytes);
    } else if (event.type === "joined") {
      const { id } = event.member;
      names.set(id, event.member.name);
      hasListedEarlier ||= id === node.id;
      if (hasListedEarlier) addLine(nameOf(id), label("note", "joined"));
    } else if (event.type === "left") {
      addLine(nameOf(event.id), label("note", "left"));
      cursors.get(event.id)?.remove();
      cursors.delete(event.id);
    } else if (event.type === "gap") {
      addLine(label("note", `missed up to ${event.messages} messages`));
    } else if (event.type === "status") {
      if (event.trouble) byId("status").textContent = event.trouble.text;
      else byId("status").replaceChildren(label("", name), ` (${node.id}) in the room ${node.room || "default"}`);
    }
  }
} catch (error) {
  showEnd(/** @type {Error} */ (error).message);
}
clearInterval(refresh);
