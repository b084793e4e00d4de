"""The grace, link statistics, and each recipient's own send buffer, on loopback."""

import asyncio
import signal

from emnetchain import Away, Back, BlockingNode, DeliveryError, Host, Node, Received
from harness import bounded, expect, until
from wheel_case import WheelCase

MEMBER = """
    import sys, emnetchain
    with emnetchain.BlockingNode(sys.argv[1], grace=30, secret_file=sys.argv[2]) as node:
        print(node.joined(), flush=True)
        for event in node:
            if isinstance(event, emnetchain.Received):
                print(event.data[:9].decode(), flush=True)
"""


class SlowMembers(WheelCase):
    async def member(self):
        process = await self.script(MEMBER, self.url, self.directory / "secret")
        return process, (await bounded(process.stdout.readline())).decode().strip()

    async def test_a_frozen_host_with_a_grace_is_away_and_back(self):
        self.url = await self.service()
        process, id = await self.member()
        watcher = await self.node(self.url, watch_away=True)
        host = await expect(watcher, Host)
        await bounded(watcher.linked())
        process.send_signal(signal.SIGSTOP)
        await watcher.broadcast(b"meanwhile")
        self.assertEqual(await expect(watcher, Away), Away(id))
        self.assertEqual([it.is_away for it in await bounded(watcher.members())], [True, False])
        process.send_signal(signal.SIGCONT)
        self.assertEqual(await expect(watcher, Back), Back(id))
        self.assertEqual(await bounded(watcher.host()), Host(id, host.epoch))
        self.assertEqual(await bounded(process.stdout.readline()), b"meanwhile\n")

    async def test_a_grace_is_at_most_30_seconds(self):
        for grace in (-1, 30.1, float("nan"), float("inf")):
            with self.assertRaisesRegex(ValueError, "0 to 30 seconds"):
                Node("127.0.0.1", grace=grace)

    async def test_a_full_buffer_delays_no_other_send_and_a_message_is_dated_by_its_call(self):
        bystander, sender = await self.nodes(2)
        process, slow = await self.member()
        await until(lambda: slow in sender.link_stats())
        process.send_signal(signal.SIGSTOP)
        messages = [b"x" * 9_000_000] * 3 + [b"old"]
        sends = [asyncio.ensure_future(sender.send_to(slow, it)) for it in messages]
        await until(lambda: sender.link_stats()[slow].queued_bytes >= 9_000_000)
        await bounded(sender.send_to(bystander.id, b"a word"))
        await bounded(sender.broadcast(b"to all"))
        self.assertFalse(sends[-1].done())
        await bounded(sender.flush_to(bystander.id))
        for data in (b"a word", b"to all"):
            self.assertEqual((await expect(bystander, Received)).data, data)

        # A node may get messages that were sent up to a second before its start.
        await asyncio.sleep(1.2)
        process.kill()
        process, restarted = await self.member()
        self.assertEqual(restarted, slow)
        await bounded(asyncio.gather(*sends))
        await bounded(sender.send_to(slow, b"new"))
        self.assertEqual(await bounded(process.stdout.readline()), b"new\n")

    async def test_a_flush_for_one_member_reports_only_its_messages(self):
        (other,) = await self.nodes(1)

        def send():
            with BlockingNode(self.url) as node:
                node.linked(30)
                node.send_to("n999", b"lost")
                node.send_to(other.id, b"a word")
                node.flush_to(other.id, timeout=30)
                for flush in (lambda: node.flush_to("n999", 30), node.flush):
                    with self.assertRaises(DeliveryError) as raised:
                        flush()
                    self.assertEqual(raised.exception.reason, "not_received")
                with self.assertRaisesRegex(ValueError, "n17"):
                    node.flush_to("bob")
                return node.link_stats()[other.id]

        stats = await bounded(asyncio.to_thread(send))
        self.assertIn(stats.path, ("direct", "relayed"))
        self.assertTrue(0 < stats.round_trip < 2 and 0 <= stats.loss < 0.5, stats)
