"""A replicated, hash-linked ledger: ledger.py emnet://127.0.0.1/ledger (needs the wheel)

Each line of input becomes one entry, and every node prints the committed entries in one order.

The chain's host orders them. An entry is committed once every member, and at least two, has it.
The rest is Raft, with the service in place of elections: nodes ignore messages of other epochs, and
a new host first copies the newest log of any member. Messages are signed, and nodes believe only
the host, so no other member can forge a block or a commit, nor alter one that it forwards.

Not guaranteed:
- The ledger is in memory only, and lasts only if, at each change of host, a node that has it stays
  a member. After all have died or lost the service at once, a node that sees a fork exits.
- The host is trusted, and so is the member whose log a new host copies. Any member can become
  either, so give the chain a token.
- Nothing is committed while a member is silent, until the service drops it. So the chain must have
  no other programs. A line whose node dies before printing it may or may not be committed.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import queue
import secrets
import sys
import threading
import time
from typing import Any

import emnetchain

Json = dict[str, Any]
TEXT_MAX, BATCH_MAX = 1000, 1000  # so that a batch of blocks fits into a message


class Ledger:
    def __init__(self, node: emnetchain.BlockingNode) -> None:
        self.node, self.me = node, node.joined()
        self.host = emnetchain.Host("", -1)
        self.blocks: list[Json] = [{"hash": "", "epoch": -1, "id": "", "text": ""}]
        self.ids: set[str] = set()
        self.committed, self.reported_at = 1, 0.0
        self.entry: Json | None = None  # this node's submission, until it is committed
        self.others: set[str] = set()
        self.reports: dict[str, Json] = {}  # the latest of each member in this epoch
        self.source = ""  # the member whose log this node, as a new host, has asked for

    def send(self, to: str, **message: object) -> None:
        message.update(epoch=self.host.epoch, committed=self.committed)
        self.node.send_to(to, json.dumps(message).encode())

    def rank(self) -> list[int]:
        return [self.blocks[-1]["epoch"], len(self.blocks)]

    def report(self, to: str) -> None:
        """Acknowledge blocks, ask for more, and submit the entry. Repeating this is harmless."""
        self.send(to, rank=self.rank(), tip=self.blocks[-1]["hash"], entry=self.entry)
        self.reported_at = time.monotonic()

    def shared_height(self, report: Json) -> int:
        height = report["rank"][1]
        is_prefix = height <= len(self.blocks) and self.blocks[height - 1]["hash"] == report["tip"]
        return int(height if is_prefix else min(report["committed"], len(self.blocks)))

    def answer(self, to: str, report: Json) -> None:
        start = self.shared_height(report)
        if start < len(self.blocks) or report["committed"] < self.committed:
            self.send(to, start=start, blocks=self.blocks[start : start + BATCH_MAX])
            report["is_answered"] = True

    def append(self, entry: Json) -> None:
        block = {"epoch": self.host.epoch, "id": entry["id"], "text": entry["text"]}
        self.store(len(self.blocks), {**block, "hash": digest(self.blocks[-1], block)})

    def store(self, height: int, block: Json) -> None:
        if height < len(self.blocks) and self.blocks[height] == block:
            return
        if height < self.committed or block["hash"] != digest(self.blocks[height - 1], block):
            sys.exit(f"the ledger has forked at block {height}")
        self.ids -= {dropped["id"] for dropped in self.blocks[height:]}  # a deposed host's
        self.ids.add(block["id"])
        self.blocks[height:] = [block]

    def commit(self, height: int) -> None:
        for block in self.blocks[self.committed : height]:
            if block["id"]:
                print(block["hash"][:16], block["epoch"], emnetchain.plain(block["text"]))
            if self.entry and self.entry["id"] == block["id"]:
                self.entry = None
        sys.stdout.flush()
        self.committed = max(self.committed, height)

    def receive(self, sender: str, message: Json) -> None:
        is_host, before = self.host.id == self.me, (self.blocks[-1], self.committed)
        if message["epoch"] != self.host.epoch:
            return  # a deposed host is fenced off; a node that is ahead repeats itself
        if not is_host and sender != self.host.id:
            return
        is_copying = sender == self.source and self.rank()[0] != self.host.epoch
        if "blocks" in message and (is_copying or not is_host):
            for height, block in enumerate(message["blocks"], message["start"]):
                self.store(height, block)
            self.commit(min(message["committed"], message["start"] + len(message["blocks"])))
            if not is_host and before != (self.blocks[-1], self.committed):
                self.report(sender)
        elif "rank" in message and is_host:
            self.reports[sender] = message
        elif "rank" in message:
            self.answer(sender, message)

    def lead(self) -> None:
        if not self.others or not self.others <= self.reports.keys():
            return
        if self.rank()[0] != self.host.epoch:
            newest = max(self.others, key=lambda member: self.reports[member]["rank"])
            if self.reports[newest]["rank"] > self.rank():
                self.source = newest
                return self.report(newest)
            self.append({"id": "", "text": ""})  # older blocks are committed only with this one
        for entry in [self.entry, *(self.reports[member]["entry"] for member in self.others)]:
            if entry and entry["id"] not in self.ids:
                self.append(entry)
        height = min(self.shared_height(self.reports[member]) for member in self.others)
        if self.blocks[height - 1]["epoch"] == self.host.epoch:
            self.commit(height)
        for member in self.others:
            if "is_answered" not in self.reports[member]:
                self.answer(member, self.reports[member])

    def run(self, lines: queue.Queue[str]) -> None:
        while True:
            event = self.node.recv(timeout=0.05)
            if isinstance(event, emnetchain.Received) and event.sender and event.is_verified:
                # A message may not be a ledger's.
                with contextlib.suppress(ValueError, LookupError, TypeError, RecursionError):
                    self.receive(event.sender, json.loads(event.data))
            elif isinstance(event, emnetchain.Joined) and event.member.id != self.me:
                self.others.add(event.member.id)
            elif isinstance(event, emnetchain.Left):
                self.others.discard(event.id)
                self.reports.pop(event.id, None)
            elif isinstance(event, emnetchain.Host):
                self.host, self.reports, self.reported_at, self.source = event, {}, 0.0, ""
                print(f"{self.me}: the host is {event.id} in epoch {event.epoch}", file=sys.stderr)
            elif isinstance(event, emnetchain.WatchFailed):
                sys.exit(event.text)
            if self.entry is None and not lines.empty():
                self.entry, self.reported_at = {"id": secrets.token_hex(16), "text": lines.get()}, 0
            if self.host.id == self.me:
                self.lead()
            elif self.host.id and time.monotonic() > self.reported_at + 1:
                self.report(self.host.id)


def digest(previous: Json, block: Json) -> str:
    content = [previous["hash"], block["epoch"], block["id"], block["text"]]
    return hashlib.sha256(json.dumps(content).encode()).hexdigest()


def read_input(lines: queue.Queue[str]) -> None:
    with open(0, encoding="utf-8", errors="replace", closefd=False) as stdin:
        for line in stdin:
            if len(text := line.rstrip("\n")) <= TEXT_MAX:
                lines.put(text)
            else:
                print(f"skipped a line of more than {TEXT_MAX} characters", file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: ledger.py URL")
    submitted: queue.Queue[str] = queue.Queue(maxsize=1)
    threading.Thread(target=read_input, args=[submitted], daemon=True).start()
    try:
        with emnetchain.BlockingNode(sys.argv[1], watch_members=True) as member:
            Ledger(member).run(submitted)
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
