"""Calls between members: handlers, events, and failures."""

import asyncio
import itertools
import threading
import time

import emnetchain
from emnetchain import Received, Request, RequestError
from harness import bounded, expect, until
from wheel_case import WheelCase


class Calls(WheelCase):
    async def pair(self, **options):
        [ada] = await self.nodes(1)
        bob = await self.node(self.url, **options)
        await bounded(bob.joined())
        return ada, bob

    async def recording_pair(self, is_slow):
        """Also return the requests and messages that the second node has seen, and its reading task."""
        seen = []

        async def note(request):
            seen.append(request.data)

        ada, bob = await self.pair(on_request=note)

        async def read():
            async for event in bob:
                if isinstance(event, Received):
                    seen.append(event.data)
                    if is_slow:
                        await asyncio.sleep(0.001 * (len(seen) % 3))

        return ada, bob, seen, asyncio.create_task(read())

    async def failure(self, call):
        with self.assertRaises(RequestError) as raised:
            await bounded(call)
        return raised.exception.reason, raised.exception.may_be_handled, str(raised.exception)

    async def test_async_handlers_run_together_and_each_call_gets_its_own_answer(self):
        arrived = []

        async def handle(request):
            arrived.append(request.data)
            await until(lambda: len(arrived) == 100)
            return request.data + request.sender.encode()

        ada, bob = await self.pair(on_request=handle)
        texts = [b"%d " % number for number in range(100)]
        answers = await bounded(asyncio.gather(*(ada.request(bob.id, text) for text in texts)))
        self.assertEqual(answers, [text + ada.id.encode() for text in texts])
        self.assertEqual(arrived, texts)

    async def test_a_handler_rejects_with_its_text_and_hides_any_other_error(self):
        def handle(request):
            if request.data == b"wrong type":
                return "text"
            if request.data:
                raise (RequestError if request.data == b"reject" else KeyError)("sesame")

        ada, bob = await self.pair(on_request=handle)
        self.assertEqual(await bounded(ada.request(bob.id, b"")), b"")
        self.assertEqual(await self.failure(ada.request(bob.id, b"reject")), ("rejected", True, "sesame"))
        for data in (b"crash", b"wrong type"):
            with self.assertLogs("emnetchain", "ERROR"):
                found = await self.failure(ada.request(bob.id, data))
            self.assertEqual(found, ("rejected", True, "the handler has failed"))

    async def test_a_handler_keeps_its_place_among_the_senders_messages(self):
        ada, bob, seen, reader = await self.recording_pair(is_slow=True)
        texts = [b"%d" % number for number in range(300)]
        calls = []
        for number, text in enumerate(texts):
            if number % 3:
                calls.append(asyncio.create_task(ada.request(bob.id, text)))
                await asyncio.sleep(0)
            else:
                await ada.send_to(bob.id, text)
        await bounded(asyncio.gather(*calls))
        self.assertEqual(seen, texts)
        await bounded(bob.leave())
        await bounded(reader)

    async def test_a_handler_keeps_its_place_in_a_burst_that_arrives_while_the_loop_is_blocked(self):
        ada, bob, seen, reader = await self.recording_pair(is_slow=False)
        await bounded(ada.request(bob.id, b"link"))
        for burst in itertools.product((b"call", b"message"), repeat=4):
            seen.clear()
            texts, calls = [b"%s %d" % (kind, number) for number, kind in enumerate(burst)], []
            for text in texts:
                if text.startswith(b"call"):
                    calls.append(asyncio.create_task(ada.request(bob.id, text)))
                    await asyncio.sleep(0)
                else:
                    await ada.send_to(bob.id, text)
            asyncio.get_running_loop().call_soon(time.sleep, 0.05)
            await bounded(asyncio.gather(*calls))
            await until(lambda: len(seen) == 4)
            self.assertEqual(seen, texts)
        await bounded(bob.leave())
        await bounded(reader)

    async def test_two_loops_that_wait_in_calls_still_answer_each_other(self):
        nodes = await self.nodes(2, on_request=lambda request: request.data)

        async def call_from_the_loop(node):
            await node.broadcast(b"hello")
            return await node.request((await expect(node, Received)).sender, b"echo")

        self.assertEqual(await bounded(asyncio.gather(*map(call_from_the_loop, nodes))), [b"echo"] * 2)

    async def test_a_handler_needs_no_loop_over_the_events(self):
        ada, bob = await self.pair(on_request=lambda request: request.data)
        await ada.broadcast(b"unread")
        self.assertEqual(await bounded(ada.request(bob.id, b"echo")), b"echo")
        self.assertEqual(await bounded(bob.request(bob.id, b"self")), b"self")

    async def test_each_failure_has_its_reason_and_leaving_reports_none_again(self):
        ada, bob = await self.pair(take_requests=True)
        self.assertEqual((await self.failure(bob.request(ada.id, b"")))[:2], ("no_handler", False))
        self.assertEqual((await self.failure(ada.request(bob.id, b"", timeout=0.2)))[:2], ("timeout", True))
        self.assertEqual((await self.failure(ada.request(bob.id, b"", timeout=3601)))[:2], ("too_large", False))
        with self.assertRaises(ValueError):
            await ada.request(bob.id, b"", timeout=-1)
        await bob.respond(await expect(bob, Request), b"late")

        call = asyncio.create_task(ada.request(bob.id, b"?"))
        await bob.reject(await expect(bob, Request), "no")
        self.assertEqual(await self.failure(call), ("rejected", True, "no"))

        call = asyncio.create_task(ada.request(bob.id, b"?"))
        await expect(bob, Request)
        await bounded(bob.leave())
        self.assertEqual((await self.failure(call))[:2], ("gone", True))
        await bounded(ada.leave())

    async def test_a_request_waits_for_room_in_the_send_buffer_until_its_timeout(self):
        ada, bob = await self.pair(take_requests=True, event_queue_bytes=1)
        await bounded(ada.linked())
        for _ in range(3):
            await ada.send_to(bob.id, bytes(4 << 20))
        self.assertEqual((await self.failure(ada.request(bob.id, b"never", timeout=0.2)))[:2], ("timeout", False))
        call = asyncio.create_task(ada.request(bob.id, b"later"))
        request = await expect(bob, Request)
        await bob.respond(request, request.data)
        self.assertEqual(await bounded(call), b"later")

    async def test_cancelled_calls_make_room_for_new_calls(self):
        ada, bob = await self.pair(take_requests=True)
        calls = [asyncio.create_task(ada.request(bob.id, b"")) for _ in range(1024)]
        await asyncio.sleep(0)
        self.assertEqual((await self.failure(ada.request(ada.id, b"")))[:2], ("busy", False))
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
        self.assertEqual((await self.failure(ada.request(ada.id, b"")))[0], "no_handler")

    async def test_blocking_nodes_call_and_answer_with_the_largest_message(self):
        url, largest = await self.service(), bytes(emnetchain.RELIABLE_BYTES_MAX)

        def talk():
            with emnetchain.BlockingNode(url) as ada, emnetchain.BlockingNode(url, take_requests=True) as bob:
                request = (event for event in bob if isinstance(event, Request))
                threading.Thread(target=lambda: bob.respond(next(request), largest)).start()
                return ada.request(bob.joined(), largest, timeout=100)

        self.assertTrue(await asyncio.to_thread(talk) == largest)
        with self.assertRaisesRegex(TypeError, "take_requests"):
            emnetchain.BlockingNode(url, on_request=print)
