"""`BlockingNode`, signals, and the interpreter's exit."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor

import emnetchain
from emnetchain import BlockingNode, Received
from harness import TIMEOUT, bounded, expect
from wheel_case import WheelCase


def messages(node):
    return (event.data for event in node if isinstance(event, Received))


class Blocking(WheelCase):
    async def test_calls_time_out_and_poll_never_waits(self):
        def run(url):
            with BlockingNode(url) as a:
                self.assertEqual(a.joined(TIMEOUT), a.id)
                self.assertRaises(TimeoutError, a.linked, 0.1)
                while a.recv(0.2):
                    pass
                self.assertIsNone(a.poll())
                with BlockingNode(url) as b:
                    b.linked(TIMEOUT)
                    self.assertEqual([it.id for it in b.members(TIMEOUT)], [a.id, b.id])
                    b.send_to(b.host(TIMEOUT).id, b"hello")
                    b.flush(TIMEOUT)
                    self.assertIn(Received(b.id, b"hello", False), list(iter(a.poll, None)))
                    count = 0
                    with self.assertRaises(TimeoutError):
                        for count in range(400):
                            b.broadcast(bytes(1 << 18), timeout=0)
                    b.broadcast(b"lossy", reliable=False, timeout=0)
                    large = (data for data in messages(a) if data != b"lossy")
                    self.assertTrue(all(len(next(large)) == 1 << 18 for _ in range(count)))
                    b.broadcast(b"last")
                    self.assertEqual(next(large), b"last")
            self.assertRaises(ConnectionError, a.recv, 0)
            self.assertEqual(list(a), [])

        await bounded(asyncio.to_thread(run, await self.service()))

    async def test_threads_send_while_another_receives(self):
        def send(node, name):
            for number in range(500):
                node.broadcast(b"%c%04000d" % (name, number))

        def run(url):
            with BlockingNode(url) as a, BlockingNode(url) as b, ThreadPoolExecutor() as pool:
                a.linked(TIMEOUT)
                b.linked(TIMEOUT)
                sending = [pool.submit(send, a, name) for name in b"xyz"]
                got = [data for _, data in zip(range(1500), messages(b))]
                self.assertEqual([it.result() for it in sending], [None] * 3)
            for name in b"xyz":
                self.assertEqual([int(it[1:]) for it in got if it[0] == name], list(range(500)))

        await bounded(asyncio.to_thread(run, await self.service()))


class Exit(WheelCase):
    async def test_ctrl_c_interrupts_a_wait_and_the_node_leaves(self):
        # A background job ignores SIGINT, and its children would inherit that.
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        self.addCleanup(signal.signal, signal.SIGINT, previous)
        (first,) = await self.nodes(1)
        blocking = """
            import sys, emnetchain
            with emnetchain.BlockingNode(sys.argv[1]) as node:
                node.linked()
                node.broadcast(b"waiting")
                for _ in node: pass
            """
        awaiting = """
            import asyncio, sys, emnetchain
            async def main():
                async with emnetchain.Node(sys.argv[1]) as node:
                    await node.linked()
                    await node.broadcast(b"waiting")
                    async for _ in node: pass
            asyncio.run(main())
            """
        for source in (blocking, awaiting):
            process = await self.script(source, self.url)
            await expect(first, Received)
            process.send_signal(signal.SIGINT)
            self.assertEqual(await bounded(process.wait()), -signal.SIGINT)
            self.assertTrue((await process.stderr.read()).endswith(b"\nKeyboardInterrupt\n"))
            self.assertEqual((await expect(first, emnetchain.Down)).why, "it left")

    async def test_an_open_node_flushes_and_leaves_at_exit_under_busy_threads(self):
        (first,) = await self.nodes(1)
        process = await self.script(
            """
            import os, sys, threading, warnings, emnetchain
            node = emnetchain.BlockingNode(sys.argv[1]).__enter__()
            node.linked()
            warnings.simplefilter("ignore", DeprecationWarning)
            if os.fork() == 0:
                sys.exit()  # must neither wait for its parent's node nor end it
            os.wait()
            def spin():
                while True:
                    try:
                        node.recv(0.001)
                    except ConnectionError:
                        pass
            for target in (spin, lambda: list(node)):
                threading.Thread(target=target, daemon=True).start()
            node.broadcast(b"last words")
            """,
            self.url,
        )
        self.assertEqual(await bounded(process.communicate()), (b"", b""))
        self.assertEqual(process.returncode, 0)
        self.assertEqual((await expect(first, Received)).data, b"last words")
        self.assertEqual((await expect(first, emnetchain.Down)).why, "it left")

    async def test_the_exit_reports_a_loss_and_fails_if_the_service_stays_down(self):
        process = await self.script(
            """
            import sys, emnetchain
            node = emnetchain.BlockingNode(sys.argv[1]).__enter__()
            node.broadcast(b"for nobody")
            """,
            self.refusing_url(),
        )
        _, stderr = await bounded(process.communicate())
        self.assertEqual(process.returncode, 1)
        self.assertIn(b"at exit", stderr)
