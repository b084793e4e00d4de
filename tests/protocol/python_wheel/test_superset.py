"""Programs for the one-file client run on the wheel."""

import asyncio
import dataclasses
import inspect
import typing
import unittest

import emnetchain
import test_examples
from harness import HELLO, bounded, error, expect, until, welcomed
from wheel_case import CLIENTS, WheelCase, one_file


def parameters(function):
    found = inspect.signature(function).parameters.values()
    return [(it.name, it.kind, it.default) for it in found], inspect.iscoroutinefunction(function)


def public_fields(kind):
    return [(it.name, it.default) for it in dataclasses.fields(kind) if it.name[0] != "_"]


class Names(unittest.TestCase):
    def test_every_public_name_has_the_same_shape(self):
        self.assertIsNotNone(emnetchain._native)
        self.assertLessEqual(set(one_file.__all__), set(emnetchain.__all__))
        for name in one_file.__all__:
            with self.subTest(name):
                self.compare(getattr(one_file, name), getattr(emnetchain, name))

    def compare(self, old, new):
        if dataclasses.is_dataclass(old):
            self.assertEqual(public_fields(old), public_fields(new))
            self.assertTrue(new.__dataclass_params__.frozen)
        elif inspect.isclass(old):
            self.assertTrue(issubclass(new, old.__bases__))
            for name, method in inspect.getmembers(old, inspect.isfunction):
                if not name.startswith("_") or name.endswith("__"):
                    self.assertEqual(parameters(method), parameters(getattr(new, name)), name)
        elif inspect.isfunction(old):
            self.assertEqual(parameters(old), parameters(new))
        elif typing.get_args(old):
            self.assertEqual(*({it.__name__ for it in typing.get_args(of)} for of in (old, new)))
        else:
            self.assertEqual(old, new)

    def test_text_is_shown_alike(self):
        everything = "".join(map(chr, range(0x3000)))
        for text in (everything, everything.encode() + b"\xff"):
            self.assertEqual(emnetchain.plain(text), one_file.plain(text))
        for peer in ((("::1", 7), "n1", "ada"), (("10.0.0.1", 7),)):
            self.assertEqual(str(emnetchain.Peer(*peer)), str(one_file.Peer(*peer)))


class Chains(WheelCase):
    async def test_both_clients_exchange_every_kind_of_message(self):
        url = await self.service()
        new = await self.join(url, name="new", data="{}")
        await welcomed(new)
        async with one_file.join(url, name="old") as old:
            peer = (await expect(old, one_file.Up)).peer
            self.assertEqual((peer.name, peer.data), ("new", "{}"))
            up = await expect(new, emnetchain.Up)
            self.assertEqual((up.part, up.peer.name), (emnetchain.HEAD, "old"))
            self.assertEqual((new.neighbour("head"), new.neighbour("tail")), (up.peer, None))
            for sender, part, receiver, module in (
                (new, "head", old, one_file),
                (old, "tail", new, emnetchain),
            ):
                await sender.broadcast(bytes(1200))
                self.assertEqual((await expect(receiver, module.Broadcast)).data, bytes(1200))
                for reliable in (True, False):
                    await sender.send(part, bytearray([reliable]), reliable=reliable)
                    event = await expect(receiver, module.Message)
                    self.assertEqual(event.data, bytes([reliable]))
                await bounded(sender.flush())
        self.assertEqual(await expect(new, emnetchain.Down), emnetchain.Down("head", "it left"))

    async def test_both_clients_raise_the_same_errors(self):
        url = await self.service()
        for module in (one_file, emnetchain):
            self.assertRaises(ValueError, module.join, "http://127.0.0.1")
            for kind, options in (
                (ValueError, {"data": "{" * 256}),
                (ValueError, {"ca": __file__}),
                (FileNotFoundError, {"secret_file": str(self.directory / "no/secret")}),
            ):
                with self.assertRaises(kind):
                    await module.join(url, **options).__aenter__()
            chain = module.join(url)
            self.assertIsNone(chain.neighbour("head"))
            with self.assertRaises(RuntimeError):
                await chain.broadcast(b"")
            async with chain:
                for kind, data in ((ValueError, bytes(1201)), (TypeError, "text"), (TypeError, 3)):
                    with self.assertRaises(kind):
                        await chain.broadcast(data)
                with self.assertRaises(module.NoNeighbour):
                    await chain.send("tail", b"")
                await chain.broadcast(b"for nobody")
            with self.assertRaises(module.Undelivered) as caught:
                await bounded(chain.flush())
            self.assertEqual(caught.exception.count, 1)
            with self.assertRaises(ConnectionError):
                await chain.broadcast(b"")

    async def test_a_refusal_is_the_last_event(self):
        service = await self.instances([HELLO, error("BAD_TOKEN", "ask the operator")])
        chain = await self.join(f"127.0.0.1:{service.port}")
        self.assertEqual((await expect(chain, emnetchain.Refused)).code, "BAD_TOKEN")
        self.assertEqual([event async for event in chain], [])

    async def test_a_node_that_never_reads_misses_events_and_does_not_stall_the_chain(self):
        first, idle, last = await self.linked(await self.service(), 3)

        async def send():
            for number in range(5000):
                await first.broadcast(b"%d" % number)

        async def receive():
            return [int((await expect(last, emnetchain.Broadcast)).data) for _ in range(5000)]

        _, numbers = await bounded(asyncio.gather(send(), receive()))
        self.assertEqual(numbers, list(range(5000)))
        self.assertIsInstance(await bounded(idle.__anext__()), emnetchain.Missed)
        await expect(idle, emnetchain.Broadcast, lambda event: event.data == b"4999")

    async def test_a_slow_reader_slows_the_sender_and_misses_nothing(self):
        first, slow = await self.linked(await self.service(), 2)

        async def send():
            for number in range(5000):
                await first.broadcast(b"%d" % number)

        sending = asyncio.ensure_future(send())
        await asyncio.sleep(1)
        for number in range(5000):
            self.assertEqual(await slow.__anext__(), emnetchain.Broadcast("tail", b"%d" % number))
        await sending

    async def test_a_detached_node_resumes_its_id(self):
        url, secret = await self.service(), str(self.directory / "secret")
        await self.linked(url, 1)
        ids = []
        for _ in range(2):
            chain = await self.join(url, secret_file=secret)
            ids.append((await welcomed(chain)).id)
            await until(lambda chain=chain: chain.neighbour("tail"))
            await bounded(chain.detach())
            self.assertIsNone(chain.neighbour("tail"))
        self.assertEqual(ids[0], ids[1])


class Examples(WheelCase, test_examples.Examples):
    """The one-file client's tests of its examples."""

    async def example(self, name, *arguments):
        return await self.python(CLIENTS / "examples" / name, *arguments)
