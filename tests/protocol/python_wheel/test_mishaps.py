"""Forks, interruptions, timeouts and options that the service would refuse."""

import asyncio
import os
import signal
import sys
import traceback

from emnetchain import BlockingNode, Node, Received
from harness import HELLO, TIMEOUT, bounded, error, expect, trouble
from wheel_case import WheelCase


class Forks(WheelCase):
    async def finish(self, source, *expected):
        """Run a script beside one node, which must get these messages from it."""
        (first,) = await self.nodes(1)
        prelude = """
            import asyncio, gc, os, selectors, signal, sys, warnings, emnetchain
            warnings.simplefilter("ignore", DeprecationWarning)
            def fork():
                if os.fork() == 0:
                    signal.alarm(30)  # a child that hangs must not outlive the test
                    return True
                assert os.wait()[1] == 0
        """
        process = await self.script(prelude + source, self.url)
        self.assertEqual(await bounded(process.communicate()), (b"", b""))
        self.assertEqual(process.returncode, 0)
        self.assertCountEqual([(await expect(first, Received)).data for _ in expected], expected)

    async def test_a_child_gets_errors_from_a_blocking_node_and_can_join_by_itself(self):
        source = """
            with emnetchain.BlockingNode(sys.argv[1]) as node:
                node.linked()
                own = node.joined()
                if fork():
                    for call in (
                        lambda: node.broadcast(b"lost"),
                        lambda: node.broadcast(b"lost", reliable=False),
                        lambda: node.send_to(own, b"lost"),
                        lambda: node.send_to_neighbour("tail", b"lost"),
                        lambda: node.link("tail"),
                        lambda: node.neighbour("tail"),
                        lambda: node.id,
                        lambda: list(node),
                        node.flush, node.recv, node.poll, node.joined, node.linked, node.members,
                        node.host, node.status, node.leave, node.detach,
                    ):
                        try:
                            call()
                        except RuntimeError as error:
                            assert "join in the child" in str(error), error
                        else:
                            raise AssertionError(call)
                    with emnetchain.BlockingNode(sys.argv[1]) as second:
                        second.linked()
                        second.broadcast(b"child")
                    sys.exit()
                node.broadcast(b"parent")
            """
        await self.finish(source, b"child", b"parent")

    async def test_a_child_gets_errors_from_async_nodes_and_ends_their_blocks(self):
        source = """
            async def main():
                async with emnetchain.Node(sys.argv[1]) as node:
                    await node.linked()
                    async with emnetchain.Node(sys.argv[1]) as second:
                        if fork():
                            for it in (node, second):
                                for call in (it.flush(), it.broadcast(b"lost"), it.__anext__()):
                                    try:
                                        await call
                                    except RuntimeError as error:
                                        assert "join in the child" in str(error), error
                                    else:
                                        raise AssertionError(call)
                            return
                        await node.broadcast(b"parent")
                        await node.flush()
            async def main_then_end_child():
                parent = os.getpid()
                await main()
                # Newer Pythons report an error for any task that returns to its loop in a child.
                if os.getpid() != parent and sys.version_info >= (3, 14):
                    gc.collect()
                    os._exit(0)
            # `asyncio.run` cannot wind its loop up in a child.
            loop = asyncio.SelectorEventLoop(selectors.PollSelector())
            loop.run_until_complete(main_then_end_child())
            loop.close()
            gc.collect()
            """
        await self.finish(source, b"parent")


class Identity(WheelCase):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        (self.first,) = await self.nodes(1)
        self.secret = self.directory / "secret"

    async def next_id(self):
        """Return the id that a node with the secret gets now, and detach it."""
        async with Node(self.url, secret_file=self.secret) as node:
            await bounded(node.linked())
            own = await bounded(node.joined())
            await bounded(node.detach())
        return own

    async def test_an_exception_keeps_the_id_and_an_orderly_end_gives_it_up(self):
        own = await self.next_id()
        with self.assertRaises(KeyError):
            async with Node(self.url, secret_file=self.secret) as node:
                await bounded(node.joined())
                raise KeyError
        self.assertEqual(await self.next_id(), own)
        async with Node(self.url, secret_file=self.secret) as node:
            self.assertEqual(await bounded(node.joined()), own)
        self.assertNotEqual(await self.next_id(), own)

    async def test_ctrl_c_the_exit_and_garbage_collection_keep_the_id(self):
        # A background job ignores SIGINT, and its children would inherit that.
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        self.addCleanup(signal.signal, signal.SIGINT, previous)
        for code, ending in (
            (-signal.SIGINT, "with contextlib.ExitStack() as it: it.push(node); interrupt()"),
            (-signal.SIGINT, "interrupt()"),
            (0, "del node\nwhile len(os.listdir('/proc/self/task')) > 1: time.sleep(0.01)"),
        ):
            source = (
                "import contextlib, os, signal, sys, time, emnetchain\n"
                "def interrupt(): signal.raise_signal(signal.SIGINT)\n"
                "node = emnetchain.BlockingNode(sys.argv[1], secret_file=sys.argv[2]).__enter__()\n"
                "node.linked()\n"
                "print(node.joined(), flush=True)\n"
            )
            process = await self.script(source + ending, self.url, self.secret)
            stdout, stderr = await bounded(process.communicate())
            self.assertEqual(process.returncode, code, stderr)
            self.assertEqual(await self.next_id(), stdout.decode().strip(), ending)


class Timeouts(WheelCase):
    async def test_every_wait_names_a_closed_port(self):
        def run(url):
            with self.assertLogs("emnetchain"), BlockingNode(url) as node:
                while not node.status().trouble:
                    self.assertIsNotNone(node.recv(TIMEOUT))
                for call in (node.joined, node.linked, node.members, node.host):
                    self.assertRaisesRegex(TimeoutError, "not accepted.*refused", call, 0.01)
                node.broadcast(b"")
                self.assertRaisesRegex(TimeoutError, "not confirmed.*refused", node.flush, 0)
                raise KeyError  # to hurry

        with self.assertRaises(KeyError):
            await bounded(asyncio.to_thread(run, self.refusing_url()))

    async def test_a_wait_without_trouble_names_what_is_missing(self):
        def run(url):
            with BlockingNode(url) as a:
                a.joined(TIMEOUT)
                self.assertRaisesRegex(TimeoutError, "no other node", a.linked, 0.01)
                with BlockingNode(url) as b:
                    a.linked(TIMEOUT)
                    b.linked(TIMEOUT)
                    unread = 0
                    with self.assertRaisesRegex(TimeoutError, "send buffer is full"):
                        while unread < 400:
                            a.broadcast(bytes(1 << 18), timeout=0)
                            unread += 1
                    while unread:
                        unread -= isinstance(next(b), Received)
                    a.flush(TIMEOUT)

        await bounded(asyncio.to_thread(run, await self.service()))

    async def test_the_traceback_of_an_asyncio_timeout_names_the_cause(self):
        node = await self.node(self.refusing_url())
        await trouble(node, "refused")
        with self.assertRaises(asyncio.TimeoutError):
            try:
                await asyncio.wait_for(node.joined(), 0.1)
            finally:
                shown = traceback.format_exc()
        self.assertEqual("refused" in shown, sys.version_info >= (3, 11), shown)


class Options(WheelCase):
    async def test_an_option_over_its_limit_is_an_error_at_once(self):
        url = self.refusing_url()
        for join in (Node, BlockingNode):
            for option, text, size in (
                ("name", "あ" * 11, "32 bytes.*not 33"),
                ("data", "x" * 257, "256 bytes.*not 257"),
                ("token", "x" * 129, "128 bytes.*not 129"),
            ):
                self.assertRaisesRegex(ValueError, f"{option}.*{size}", join, url, **{option: text})
            self.assertRaises(ValueError, join, url, name="\ud800")
            self.assertRaises(ValueError, join, f"{url}/{'x' * 65}")

    async def test_the_room_option_is_checked_and_names_the_same_chain_as_a_url(self):
        url = await self.service()
        named = url.replace("?", "/ada.notes?")
        for join in (Node, BlockingNode):
            for room in ("ada/notes", "", "a?udp=:9", "a#", "a ", "ü", "x" * 65):
                self.assertRaisesRegex(ValueError, "not a room's name", join, url, room=room)
            self.assertRaisesRegex(ValueError, "so does the option", join, named, room="notes")
        counts = []
        for address, room in ((url, "ada.notes"), (url, "bob.notes"), (named, None)):
            node = await self.node(address, room=room)
            counts.append(len(await bounded(node.members())))
        self.assertEqual(counts, [1, 1, 2])

    async def test_the_service_accepts_options_at_their_limits(self):
        name, data, secret = "あ" * 10 + "\0\n", "x" * 256, self.directory / "secret"
        secret.write_text(f"\ufeff{'-_aZ' * 16}\r\n", "utf-8")
        options = {"name": name, "data": data, "token": "x" * 128 + "\n", "secret_file": secret}
        url, token = await self.service(), self.directory / "token"
        token.touch(0o600)
        token.write_text(options["token"])
        command = ["env", f"EMNETCHAIN_DATA_DIR={self.directory / 'data'}"]
        command += [os.environ["EMNETCHAIN_BINARY"], "room", "create", "default"]
        create = await self.spawn(*command, "--token-file", token)
        self.assertEqual(await bounded(create.wait()), 0)
        node = await self.node(url, **options)
        self.assertEqual([it.data for it in await bounded(node.members())], [data])

    async def test_a_malformed_secret_is_an_error_on_joining_and_is_not_shown(self):
        url, secret = self.refusing_url(), self.directory / "secret"
        for text in ("s" * 21, "s" * 65, "s" * 22 + "="):
            secret.write_text(text)
            with self.assertRaisesRegex(ValueError, "22 to 64 characters") as caught:
                await Node(url, secret_file=secret).__aenter__()
            self.assertNotIn(text, str(caught.exception))

    async def test_a_refused_node_does_not_claim_to_have_left(self):
        service = await self.mock_instance([HELLO, error("BAD_TOKEN", "wrong token")])
        node = await self.node(f"127.0.0.1:{service.port}")
        with self.assertRaisesRegex(ConnectionError, "^the service has refused.*wrong token"):
            await bounded(node.joined())
