"""`Node`, on loopback."""

import asyncio
import gc
import os
import random
import time

import emnetchain
from emnetchain import DeliveryError, Member, Received
from harness import HELLO, TIMEOUT, bounded, error, expect, until
from wheel_case import WheelCase


async def received(node, count):
    return [(await expect(node, Received)).data for _ in range(count)]


class Messages(WheelCase):
    async def test_messages_name_their_sender_and_reach_only_their_addressees(self):
        a, b, c = await self.nodes(3)
        self.assertRegex(a.id, r"^n\d+$")
        self.assertEqual(a.link("head"), emnetchain.Link("head", "direct", True))
        self.assertEqual((a.neighbour("head").id, a.status().id), (b.id, a.id))
        await a.send_to(c.id, b"for c")
        await a.send_to(a.id, bytearray(b"for a"))
        await a.broadcast(memoryview(b"f.o.r. .a.l.l")[::2])
        await bounded(a.flush())
        self.assertEqual(await expect(a, Received), Received(a.id, b"for a", False))
        self.assertEqual(await expect(c, Received), Received(a.id, b"for c", False))
        for node in (b, c):
            self.assertEqual(await expect(node, Received), Received(a.id, b"for all", True))
        await c.send_to(a.id, b"quick", reliable=False)
        self.assertEqual(await expect(a, Received), Received(c.id, b"quick", False))
        await c.broadcast(b"quick", reliable=False)
        self.assertEqual(await expect(b, Received), Received(c.id, b"quick", True))
        await c.send_to_neighbour("tail", b"next door")
        self.assertEqual(await expect(b, Received), Received(c.id, b"next door", False))

    async def test_a_message_says_whether_it_was_sent_reliably(self):
        a, b = await self.nodes(2)
        for reliable in (True, False):
            await a.broadcast(b"all", reliable=reliable)
            self.assertIs((await expect(b, Received)).is_reliable, reliable)
            await a.send_to(b.id, b"you", reliable=reliable)
            self.assertIs((await expect(b, Received)).is_reliable, reliable)

    async def test_the_largest_message_arrives_and_a_larger_one_is_refused(self):
        a, b = await self.nodes(2)
        data = os.urandom(16 << 20)
        await a.broadcast(data)
        self.assertTrue(await received(b, 1) == [data])
        with self.assertRaisesRegex(ValueError, "16777216 bytes at most, not 16777217"):
            await a.broadcast(data + b"x")
        with self.assertRaisesRegex(ValueError, "1180 bytes at most, not 1184"):
            await a.broadcast(memoryview(bytes(1184)).cast("I"), reliable=False)

    async def test_a_blocked_event_loop_keeps_its_links_and_still_forwards(self):
        (first,) = await self.nodes(1)
        blocked = await self.script(
            """
            import asyncio, ctypes, sys, emnetchain
            async def main():
                async with emnetchain.Node(sys.argv[1]) as node, emnetchain.Node(sys.argv[1]):
                    await node.linked()
                    print(flush=True)
                    ctypes.PyDLL(None).getchar()  # holds the GIL
                    while event := node.poll():
                        assert not isinstance(event, emnetchain.Down), event
            asyncio.run(main())
            """,
            self.url,
        )
        await bounded(blocked.stdout.readline())
        last = await self.node(self.url)
        await bounded(last.linked())
        await asyncio.sleep(4)  # twice the link's timeout
        await first.broadcast(b"through")
        self.assertEqual(await received(last, 1), [b"through"])
        self.assertEqual(await bounded(blocked.communicate(b"x")), (b"", b""))

    async def test_cancelled_receives_lose_no_event(self):
        a, b = await self.nodes(2)
        got, cancelled = [], 0

        async def send():
            for number in range(1000):
                await a.broadcast(b"%d" % number)
                await asyncio.sleep(0.001)

        sending, deadline = asyncio.ensure_future(send()), time.monotonic() + TIMEOUT
        while len(got) < 1000 and time.monotonic() < deadline:
            task = asyncio.ensure_future(b.recv())
            for _ in range(random.randrange(6)):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
            cancelled += task.cancelled()
            if not task.cancelled() and isinstance(task.result(), Received):
                got.append(int(task.result().data))
        await sending
        self.assertEqual(got, list(range(1000)))
        self.assertGreater(cancelled, 100)

    async def test_a_full_buffer_makes_senders_wait_and_a_cancelled_one_sends_nothing(self):
        a, b = await self.nodes(2)
        sent = []
        while True:
            data = bytes([len(sent) % 256]) * (1 << 18)
            task = asyncio.ensure_future(a.broadcast(data))
            await asyncio.wait([task], timeout=0.5)
            if task.cancel():
                break
            sent.append(data)
            self.assertLess(len(sent), 400, "the buffers have no limit")
        sent += [b"one", b"two"]
        sending = asyncio.gather(a.broadcast(b"one"), a.broadcast(b"two"))
        self.assertTrue(await received(b, len(sent)) == sent)
        await sending

    async def test_several_readers_share_the_events_and_end_with_the_node(self):
        a, b = await self.nodes(2)
        got = []

        async def read():
            async for event in b:
                if isinstance(event, Received):
                    got.append(int(event.data))

        readers = asyncio.gather(read(), read(), read())
        for number in range(200):
            await a.broadcast(b"%d" % number)
        await until(lambda: len(got) == 200)
        await bounded(b.leave())
        await bounded(readers)
        self.assertEqual(got, list(range(200)))
        for call in (b.recv(), b.broadcast(b"")):
            with self.assertRaises(ConnectionError):
                await call

    async def test_a_loop_that_only_sends_lets_other_tasks_run(self):
        (alone,) = await self.nodes(1)
        other, deadline = asyncio.ensure_future(asyncio.sleep(0.05)), time.monotonic() + TIMEOUT
        while not other.done():
            await alone.broadcast(b"", reliable=False)
            self.assertLess(time.monotonic(), deadline)

    async def test_an_event_loop_without_add_reader_is_woken_too(self):
        a, b = await self.nodes(2)

        class Loop(asyncio.SelectorEventLoop):
            def add_reader(self, *_):
                raise NotImplementedError

        async def echo():
            for _ in range(3):
                await b.broadcast(*await received(b, 1))

        loop = Loop()
        self.addCleanup(loop.close)
        echoing = asyncio.ensure_future(asyncio.to_thread(loop.run_until_complete, echo()))
        for data in (b"1", b"2", b"3"):
            await a.broadcast(data)
            self.assertEqual(await received(a, 1), [data])
        await bounded(echoing)


class Members(WheelCase):
    async def test_a_watcher_sees_the_members_and_the_change_of_host(self):
        (a,) = await self.nodes(1, name="ada", data="{}")
        b = await self.node(self.url, watch_members=True)
        both = [Member(a.id, "ada", "{}"), Member(await bounded(b.joined()), "", "")]
        self.assertEqual([(await expect(b, emnetchain.Joined)).member for _ in both], both)
        host = await expect(b, emnetchain.Host)
        self.assertEqual(host.id, a.id)
        for node in (a, b):
            self.assertEqual((await node.members(), await node.host()), (both, host))
        await bounded(a.leave())
        left = await expect(b, emnetchain.Left)
        self.assertEqual((left, left.why), (emnetchain.Left(both[0].id), "left"))
        successor = await expect(b, emnetchain.Host)
        self.assertEqual(successor.id, b.id)
        self.assertGreater(successor.epoch, host.epoch)
        with self.assertRaisesRegex(ConnectionError, "has left"):
            await a.members()


class Leaving(WheelCase):
    async def test_the_end_of_the_block_delivers_what_was_sent(self):
        (first,) = await self.nodes(1)
        messages = [b"%01000d" % number for number in range(500)]
        async with emnetchain.Node(self.url) as node:
            await bounded(node.linked())
            for message in messages:
                await node.broadcast(message)
        self.assertEqual(await received(first, 500), messages)
        self.assertEqual((await expect(first, emnetchain.Down)).why, "it left")

    async def test_a_loss_is_raised_once_and_never_hides_another_exception(self):
        await self.nodes(1)
        with self.assertRaises(DeliveryError) as caught:
            async with emnetchain.Node(self.url) as node:
                await bounded(node.linked())
                await node.send_to("n999999", b"")
        self.assertEqual((caught.exception.reason, caught.exception.count), ("not_received", 1))
        await bounded(node.flush())
        with self.assertRaises(KeyError), self.assertLogs("emnetchain"):
            async with emnetchain.Node(self.url) as node:
                await bounded(node.linked())
                await node.send_to("n999999", b"")
                raise KeyError

    async def test_a_message_for_a_member_that_is_known_to_be_gone_is_only_logged(self):
        (host,) = await self.nodes(1)
        with self.assertLogs("emnetchain") as logs:
            async with emnetchain.Node(self.url, watch_members=True, watch_delivery=True) as node:
                await bounded(node.linked())
                await expect(node, emnetchain.Host)
                await bounded(host.detach())
                await node.send_to(host.id, b"too late")
                self.assertEqual((await expect(node, emnetchain.Left)).id, host.id)
                await node.send_to(host.id, b"later")
                with self.assertRaises(DeliveryError) as caught:
                    await bounded(node.flush())
                event = await expect(node, emnetchain.Unreached)
                await node.send_to(host.id, b"last")
        self.assertEqual((caught.exception.reason, caught.exception.count), ("unconfirmed", 2))
        self.assertEqual((event.to, event.is_final), (host.id, False))
        self.assertRegex("\n".join(logs.output), "may still arrive: 1")

    async def test_a_node_that_only_sends_need_not_read(self):
        (first,) = await self.nodes(1)
        publisher = await self.node(self.url, receive=False, event_queue_bytes=1000)
        await bounded(asyncio.gather(first.linked(), publisher.linked()))
        for _ in range(10):
            await first.broadcast(bytes(1000))
        await bounded(first.flush())
        await publisher.broadcast(b"news")
        self.assertEqual(await received(first, 1), [b"news"])
        with self.assertRaisesRegex(ValueError, "is a size"):
            emnetchain.Node(self.url, event_queue_bytes=-1)

    async def test_being_alone_is_only_logged(self):
        url = await self.service()
        with self.assertLogs("emnetchain") as logs:
            async with emnetchain.Node(url) as node:
                await bounded(node.joined())
                await node.broadcast(b"for nobody")
        self.assertRegex("\n".join(logs.output), "alone: 1")

    async def test_a_detached_node_resumes_its_id(self):
        await self.nodes(1)
        ids = set()
        for _ in range(2):
            async with emnetchain.Node(self.url, secret_file=self.directory / "secret") as node:
                await bounded(node.linked())
                ids.add(await bounded(node.joined()))
                await bounded(node.detach())
        self.assertEqual(len(ids), 1)

    async def test_a_node_that_is_garbage_leaves_and_ends_its_thread(self):
        (first,) = await self.nodes(1)
        threads = set(os.listdir("/proc/self/task"))
        node = await emnetchain.Node(self.url).__aenter__()
        await bounded(asyncio.gather(first.linked(), node.linked()))
        started = set(os.listdir("/proc/self/task")) - threads
        self.assertTrue(started)
        del node
        gc.collect()
        self.assertEqual((await expect(first, emnetchain.Down)).why, "it left")
        await until(lambda: started.isdisjoint(os.listdir("/proc/self/task")))


class Errors(WheelCase):
    async def test_bad_arguments_are_named(self):
        (node,) = await self.nodes(1)
        for kind, text, call in (
            (TypeError, "not str", node.broadcast("text")),
            (TypeError, "not int", node.broadcast(5)),
            (ValueError, "such as n17", node.send_to("17", b"")),
            (ValueError, "such as n17", node.send_to(None, b"")),
            (ValueError, "head", node.send_to_neighbour("left", b"")),
            (RuntimeError, "only once", node.__aenter__()),
            (RuntimeError, "not joined", emnetchain.Node(self.url).flush()),
            (ValueError, "emnets://", emnetchain.Node(self.url, ca=__file__).__aenter__()),
            (OSError, "secret", emnetchain.Node(self.url, secret_file=self.directory).__aenter__()),
        ):
            with self.assertRaisesRegex(kind, text):
                await call
        self.assertRaisesRegex(ValueError, "port", emnetchain.Node, "127.0.0.1:99999")
        self.assertRaisesRegex(ValueError, "bits", emnetchain.Node, self.url, unreliable_rate=-1)
        emnetchain.Node(self.url, exclude_networks=["10.77.0.0/24", "fd00::/8"])
        with self.assertRaisesRegex(ValueError, "not an IP network"):
            emnetchain.Node(self.url, exclude_networks=["10.77.0.0/33"])

    async def test_a_refusal_ends_every_wait_with_its_reason(self):
        service = await self.mock_instance([HELLO, error("BAD_TOKEN", "ask the operator")])
        node = await self.node(f"127.0.0.1:{service.port}")
        for call in (node.joined, node.linked):
            with self.assertRaisesRegex(ConnectionError, "ask the operator"):
                await bounded(call())
        self.assertEqual((await expect(node, emnetchain.Refused)).code, "BAD_TOKEN")
        with self.assertRaisesRegex(ConnectionError, "ask the operator"):
            await bounded(node.__anext__())
        self.assertRaises(ConnectionError, node.poll)
