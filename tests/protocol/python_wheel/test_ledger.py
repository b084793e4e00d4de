"""The example `ledger.py` under random schedules, without a network or a clock."""

import collections
import contextlib
import importlib.util
import io
import json
import os
import queue
import random
import types
import unittest
from unittest import mock

from emnetchain import Host, Joined, Left, Member, Received
from wheel_case import CLIENTS

spec = importlib.util.spec_from_file_location("ledger", CLIENTS / "examples/ledger.py")
ledger = importlib.util.module_from_spec(spec)
spec.loader.exec_module(ledger)

#: The ledger assumes that a node that has it stays a member.
SURVIVOR = "n4"


class Idle(Exception):
    """Ends `Ledger.run` after one event."""


class FakeNode:
    def __init__(self, world, id):
        self.world, self.id, self.lines, self.submitted = world, id, queue.SimpleQueue(), []
        #: One queue for each sender, and one for the service.
        self.inboxes = collections.defaultdict(collections.deque)
        self.is_paused, self.events = False, []
        self.ledger = ledger.Ledger(self)

    def joined(self):
        return self.id

    def send_to(self, to, data):
        if to in self.world.nodes and self.world.chance.random() >= self.world.loss:
            self.world.nodes[to].inboxes[self.id].append(Received(self.id, data, False, "key"))

    def recv(self, timeout):
        if not self.events:
            raise Idle
        return self.events.pop()

    def step(self):
        waiting = [inbox for inbox in self.inboxes.values() if inbox]
        self.events = [self.world.chance.choice(waiting).popleft() if waiting else None]
        with contextlib.suppress(Idle):
            self.ledger.run(self.lines)

    def committed(self):
        return self.ledger.blocks[: self.ledger.committed]


class World:
    def __init__(self, seed):
        self.chance, self.loss, self.now = random.Random(seed), 0.05, 2.0
        self.nodes, self.members, self.host, self.count = {}, [], Host("", 0), 0
        self.history = []

    def announce(self, event):
        for node in self.nodes.values():
            node.inboxes[None].append(event)

    def set_member(self, id, is_member):
        (self.members.append if is_member else self.members.remove)(id)
        self.announce(Joined(Member(id, "", "")) if is_member else Left(id))
        if self.host.id not in self.members or self.host.id == SURVIVOR:
            # Harsher than the service: any member may be next, even one that has just joined.
            others = [id for id in self.members if id != SURVIVOR]
            self.host = Host(self.chance.choice(others or self.members), self.host.epoch + 1)
            self.announce(self.host)

    def add(self):
        self.count += 1
        node = self.nodes[f"n{self.count}"] = FakeNode(self, f"n{self.count}")
        node.inboxes[None].extend(Joined(Member(id, "", "")) for id in self.members)
        node.inboxes[None].extend([self.host] if self.members else [])
        self.set_member(node.id, True)

    def disturb(self):
        """Kill, drop or readmit a node. A node that was dropped runs on, and may not hear of it."""
        node = self.nodes[self.chance.choice([self.host.id, *self.nodes])]
        if node.id not in self.members:
            node.is_paused = False
            self.set_member(node.id, True)
        elif node.id != SURVIVOR:
            self.set_member(node.id, False)
            node.is_paused = self.chance.random() < 0.5
            if self.chance.random() < 0.4:
                del self.nodes[node.id]
        if len(self.nodes) < 5:
            self.add()

    def run(self, steps):
        nodes = list(self.nodes.values())
        speeds = [self.chance.choice([1, 10, 10]) for _ in nodes]
        for node in self.chance.choices(nodes, speeds, k=steps):
            self.now += 0.01
            if not node.is_paused:
                node.step()
            committed = node.committed()
            last = min(len(committed), len(self.history)) - 1  # its hash covers those before it
            assert last < 0 or committed[last] == self.history[last], "a fork"
            self.history = max(self.history, committed, key=len)


class Forgeries(unittest.TestCase):
    def commits(self, host, sender, key):
        """Return whether n2 commits a block that comes in the host's epoch."""
        node = FakeNode(World(0), "n2")
        block = {"epoch": 7, "id": "a", "text": "pay"}
        block["hash"] = ledger.digest(node.ledger.blocks[0], block)
        message = {"epoch": 7, "committed": 2, "start": 1, "blocks": [block]}
        node.events = [Received(sender, json.dumps(message).encode(), False, key), Host(host, 7)]
        with (
            contextlib.suppress(Idle),
            contextlib.redirect_stdout(io.StringIO()),
            contextlib.redirect_stderr(io.StringIO()),
        ):
            node.ledger.run(node.lines)
        return block in node.committed()

    def test_only_the_verified_host_is_believed(self):
        self.assertTrue(self.commits(host="n1", sender="n1", key="key"))
        self.assertFalse(self.commits(host="n1", sender="n1", key=None))
        self.assertFalse(self.commits(host="n1", sender="n3", key="key"))

    def test_a_new_host_takes_no_block_that_it_has_not_asked_for(self):
        self.assertFalse(self.commits(host="n2", sender="n3", key="key"))


class Schedules(unittest.TestCase):
    def test_committed_entries_are_neither_lost_nor_forked_nor_repeated(self):
        first = int(os.environ.get("EMNETCHAIN_TEST_SEED") or random.getrandbits(32))
        for seed in range(first, first + (500 if os.environ.get("EMNETCHAIN_SOAK") else 12)):
            world = World(seed)
            with (
                self.subTest(seed=seed),
                mock.patch.object(ledger, "time", types.SimpleNamespace(monotonic=None)) as clock,
                mock.patch.object(ledger, "BATCH_MAX", 50),
                contextlib.redirect_stdout(io.StringIO()),
                contextlib.redirect_stderr(io.StringIO()),
            ):
                clock.monotonic = lambda world=world: world.now
                self.check(world)

    def check(self, world):
        for _ in range(4):
            world.add()
        world.run(1000)
        for number in range(30):
            for node in world.nodes.values():
                node.submitted.append(f"{node.id}-{number}")
                node.lines.put(node.submitted[-1])
            world.run(world.chance.randrange(300))
            world.disturb()
        world.loss = 0
        for node in world.nodes.values():
            node.is_paused = False
            if node.id not in world.members:
                world.set_member(node.id, True)
        for _ in range(100):
            world.run(200)
            nodes = world.nodes.values()
            if all(it.lines.empty() and not it.ledger.entry for it in nodes):
                break
        for _ in range(10):
            world.run(200)
        texts = [block["text"] for block in world.history if block["id"]]
        self.assertEqual(len(texts), len(set(texts)))
        for node in nodes:
            self.assertEqual(node.committed(), world.history)
            self.assertEqual([it for it in texts if it.startswith(f"{node.id}-")], node.submitted)
