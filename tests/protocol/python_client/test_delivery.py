"""An accepted message is delivered or reported, and a node that ends leaves nothing open."""

import asyncio
import os

import emnetchain
from harness import SERVES, Case, bounded, expect, trouble, until, welcomed


async def send(node, count):
    for number in range(count):
        await node.broadcast(b"%d" % number)


class Delivery(Case):
    async def receive(self, node, count):
        for number in range(count):
            event = await expect(node, emnetchain.Broadcast)
            self.assertEqual(event.data, b"%d" % number)

    async def test_a_sender_waits_for_its_first_link_and_leaving_flushes(self):
        for scheme in ("emnet://", "emnet+seed://"):
            self.directory /= "next"
            url = scheme + await self.service()
            sender = await self.join(url)
            sending = asyncio.ensure_future(send(sender, 900))
            await asyncio.sleep(0.5)
            receiver = await self.join(url)
            await bounded(sending)
            await bounded(sender.leave())
            await sender.flush()
            await self.receive(receiver, 900)

    async def test_a_slow_reader_behind_a_forwarder_misses_nothing(self):
        sender, middle, slow = await self.linked(await self.service(), 3)
        others = asyncio.gather(send(sender, 2000), self.receive(middle, 2000))
        await asyncio.sleep(2)
        await self.receive(slow, 2000)
        await bounded(others)
        await bounded(sender.flush())

    async def test_a_program_that_never_reads_does_not_block_the_chain(self):
        self.patch("_READER_TIMEOUT", 0.2)
        sender, deaf = await self.linked(await self.service(), 2)
        await bounded(send(sender, 1500))
        await bounded(sender.flush())
        self.assertIsInstance(await deaf.__anext__(), emnetchain.Missed)

    async def test_a_forwarder_that_leaves_loses_nothing(self):
        sender, middle, last = await self.linked(await self.service(), 3)
        others = asyncio.gather(send(sender, 2000), self.receive(last, 2000))
        await self.receive(middle, 200)
        await bounded(middle.leave())
        await bounded(others)
        await bounded(sender.flush())

    async def test_each_dropped_message_is_counted_once(self):
        self.patch("_WAIT_MAX", 0.3)
        node = await self.join(self.refusing_url())
        await bounded(send(node, 300))
        with self.assertRaises(emnetchain.Undelivered) as caught:
            await bounded(node.flush())
        self.assertEqual(caught.exception.count, 300)
        await trouble(node, "(UNDELIVERED)")
        await node.flush()

    async def test_what_was_dropped_at_a_gap_is_a_loss(self):
        _, sender, crashed, _ = await self.linked(await self.service(), 4)
        self.patch("_WAIT_MAX", 0.01)
        await crashed.detach()
        await send(sender, 3)
        with self.assertRaisesRegex(emnetchain.Undelivered, "3 messages"):
            await bounded(sender.flush())

    async def test_a_crash_at_either_end_leaves_no_gap(self):
        first, *survivors, tip = await self.linked(await self.service(), 4)
        await asyncio.gather(first.detach(), tip.detach())
        for node in survivors:
            await expect(node, emnetchain.Down)
        for sender, receiver in (survivors, reversed(survivors)):
            await bounded(send(sender, 300))
            await bounded(sender.flush())
            await self.receive(receiver, 300)


class Closing(Case):
    async def test_detach_keeps_the_identity_and_leave_forgets_it(self):
        url, ids = await self.service(), []
        await self.linked(url, 1)  # the service keeps no node that never had a neighbour
        for end in ("detach", "leave", "leave"):
            async with emnetchain.join(url, secret_file=self.directory / "secret") as node:
                ids.append((await welcomed(node)).id)
                await getattr(node, end)()
        self.assertEqual(ids[0], ids[1])
        self.assertNotEqual(ids[1], ids[2])

    async def test_cancellation_while_leaving_closes_everything(self):
        def resources():
            return asyncio.all_tasks(), len(os.listdir("/dev/fd"))

        service = await self.instances(SERVES)
        before = resources()
        for queued, steps in ((1, 1), (0, 1), (0, 12)):  # while flushing, before BYE, after it
            node = await self.join(service.url)
            await welcomed(node)
            await send(node, queued)
            leaving = asyncio.ensure_future(node.__aexit__(None, None, None))
            for _ in range(steps):
                await asyncio.sleep(0)
            leaving.cancel()
            await until(lambda: resources() == before)
            with self.assertRaises(ConnectionError):
                await node.broadcast(b"late")
        self.assertEqual(service.messages.count("LEAVE"), 3)
