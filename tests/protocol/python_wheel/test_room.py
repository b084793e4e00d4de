"""Access tokens, member data, room state and removal, on loopback."""

import asyncio
import os

from emnetchain import (
    BlockingNode,
    Grants,
    Host,
    Left,
    Refused,
    RoomError,
    State,
    Updated,
)
from harness import bounded, expect
from wheel_case import WheelCase


class Room(WheelCase):
    async def reason(self, call):
        with self.assertRaises(RoomError) as raised:
            await bounded(call)
        return raised.exception.reason

    async def test_the_host_runs_its_room(self):
        host, other = await self.nodes(2, watch_room=True)
        self.assertEqual(await expect(other, State), State(0, b""))
        epoch = (await expect(other, Host)).epoch
        version = await bounded(host.set_state(b"one", epoch=epoch, version=0))
        self.assertEqual(await expect(other, State), State(version, b"one"))
        self.assertEqual(await bounded(host.state()), State(version, b"one"))
        self.assertEqual(await self.reason(host.set_state(b"", epoch=epoch, version=0)), "conflict")
        self.assertEqual(await self.reason(other.set_closed()), "not_host")
        self.assertEqual(await self.reason(other.set_data("x" * 257)), "too_large")
        await bounded(other.set_data("ready"))
        self.assertEqual((await bounded(other.members()))[1].data, "ready")
        self.assertEqual((await expect(host, Updated)).member.data, "ready")

        with self.assertRaisesRegex(ValueError, "seconds"):
            await host.remove_member(other.id, ban=-1)
        await bounded(host.remove_member(other.id, "idle"))
        self.assertTrue((await expect(other, Refused)).text.endswith("600 s: idle"))
        self.assertEqual((await expect(host, Left)).why, "removed")
        await bounded(host.set_closed())
        self.assertIs(await bounded(host.is_closed()), True)
        self.assertEqual((await expect(await self.node(self.url), Refused)).code, "ROOM_CLOSED")

    async def test_a_blocking_node_has_the_same_calls(self):
        url = await self.service()

        def play():
            with BlockingNode(url) as node:
                version = node.set_state(b"one", epoch=node.host().epoch, version=0, timeout=30)
                node.set_data("ready")
                node.set_closed(False)
                self.assertIs(node.is_closed(), False)
                node.set_access_token("")
                with self.assertRaises(RoomError):
                    node.remove_member("n999")
                return node.state() == State(version, b"one"), node.members()[0].data

        self.assertEqual(await bounded(asyncio.to_thread(play)), (True, "ready"))

    async def test_a_token_is_refused_by_a_service_without_keys(self):
        node = await self.node(await self.service(), access_token="a.b.c")
        self.assertIn("--access-keys-file", (await expect(node, Refused)).text)

    async def test_grants_are_seen_and_used(self):
        keys = self.directory / "access.keys"
        keys.touch(0o600)
        keys.write_text("k" * 32)
        url = await self.service("--access-keys-file", keys)

        async def join(*words):
            command = [os.environ["EMNETCHAIN_BINARY"], "token", "default", *words]
            issuer = await self.spawn(*command, "--access-keys-file", keys)
            token = await bounded(issuer.stdout.readline())
            node = await self.node(url, access_token=token.decode())
            await bounded(node.joined())
            return node

        host, moderator = await join("ada", "--exclusive"), await join("bob", "--moderate", "yes")
        grants = [member.grants for member in await bounded(host.members())]
        self.assertEqual(grants, [Grants(exclusive=True), Grants(moderate=True)])
        self.assertEqual(await self.reason(host.remove_member(moderator.id)), "forbidden")
        await bounded(moderator.set_closed())
        await join("ada", "--exclusive")
        self.assertEqual((await expect(host, Refused)).code, "REPLACED")
