"""The example programs, as a user runs them."""

import asyncio
import os
import signal
import sys

import emnetchain
from harness import CLIENTS, HELLO, SERVES, Case, bounded, error, expect


class Examples(Case):
    async def example(self, name, *arguments):
        python = sys.executable, "-B", "-W", "error"
        return await self.spawn(*python, CLIENTS / "examples" / name, *arguments)

    async def lines(self, process, count):
        lines = []
        while len(lines) < count:
            line = await bounded(process.stdout.readline())
            self.assertTrue(line, "the receiver ended")
            if line.strip().isdigit():
                lines.append(line)
        return lines

    async def test_piped_lines_cross_a_rust_node_to_a_blocked_pipe(self):
        url = await self.service()
        receiver = await self.example("chat.py", url)
        await bounded(receiver.stdout.readuntil(b"id='n"))
        rust = await self.spawn(os.environ["EMNETCHAIN_BINARY"], "node", url, "--stdin")
        await bounded(receiver.stdout.readuntil(b"Up("))
        lines = [b"%0500d\n" % number for number in range(1000)]
        sender = await self.example("chat.py", url)
        others = asyncio.gather(sender.communicate(b"".join(lines)), self.lines(rust, 1000))
        await asyncio.sleep(3)
        self.assertEqual(await self.lines(receiver, 1000), lines)
        (_, stderr), forwarded = await bounded(others)
        self.assertEqual((sender.returncode, stderr, forwarded), (0, b"", lines))

    async def test_chat_fails_and_counts_what_it_could_not_deliver(self):
        chat = await self.example("chat.py", self.refusing_url())
        _, stderr = await bounded(chat.communicate(b"hi\n" * 1000))
        self.assertEqual(chat.returncode, 1)
        self.assertRegex(stderr, b"^1000 messages were not delivered.*15 s.*refused")

    async def test_chat_reports_an_oversized_line_and_sends_the_rest(self):
        url = await self.service()
        (node,) = await self.linked(url, 1)
        chat = await self.example("chat.py", url, "ada")
        _, stderr = await bounded(chat.communicate(b"x" * 2000 + b"\ncaf\xe9 "))
        self.assertEqual(chat.returncode, 1)
        self.assertIn(b"1200 bytes at most", stderr)
        self.assertEqual((await expect(node, emnetchain.Broadcast)).data, b"ada: caf\xe9 ")

    async def test_a_refusal_is_shown_and_fails(self):
        service = await self.instances([HELLO, error("BAD_TOKEN", "ask the operator")])
        for name in ("hello.py", "chat.py"):
            process = await self.example(name, f"127.0.0.1:{service.port}")
            self.assertEqual(await bounded(process.wait()), 1)
            self.assertIn(b"refused: ask the operator BAD_TOKEN", await process.stderr.read())

    async def test_chat_leaves_on_ctrl_c_while_its_input_is_open(self):
        # A background job ignores SIGINT, and its children would inherit that.
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        self.addCleanup(signal.signal, signal.SIGINT, previous)
        service = await self.instances(SERVES)
        chat = await self.example("chat.py", f"127.0.0.1:{service.port}")
        await bounded(chat.stdout.readuntil(b"id='n"))
        chat.send_signal(signal.SIGINT)
        self.assertEqual((await bounded(chat.wait()), await chat.stderr.read()), (130, b""))
        self.assertIn("LEAVE", service.messages)
