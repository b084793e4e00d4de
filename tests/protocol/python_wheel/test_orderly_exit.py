"""A program that ends in good order delivers its last messages, or says so and fails."""

import asyncio
import signal
import uuid

import emnetchain
from harness import bounded, expect
from wheel_case import WheelCase

PRELUDE = """
import asyncio, sys, time, emnetchain as em
URL, PEER = sys.argv[1:3]
def send(node):
    node.linked()
    for _ in range(8):
        node.send_to(PEER, bytes(1 << 20))
    print("sent", flush=True)
"""

ENDINGS = {
    "sys.exit in the block": "with em.BlockingNode(URL) as node: send(node); sys.exit(0)",
    "a local node": "def main(): send(em.BlockingNode(URL).start())\nmain()",
    "a global node": "node = em.BlockingNode(URL).start()\nsend(node)",
    "sys.exit in another task": """
async def work(sent):
    async with em.Node(URL) as node:
        await node.linked()
        for _ in range(8):
            await node.send_to(PEER, bytes(1 << 20))
        print("sent", flush=True)
        sent.set()
        await asyncio.Event().wait()
async def main():
    sent = asyncio.Event()
    task = asyncio.ensure_future(work(sent))
    await sent.wait()
    sys.exit()
asyncio.run(main())
""",
}


class OrderlyExit(WheelCase):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.url = await self.service()

    async def start(self, source, *arguments, **options):
        """Start a program, and return it once it has sent to a new peer with these options."""
        url = self.url.replace("?", f"/{uuid.uuid4()}?")
        peer = await self.node(url, **options)
        process = await self.script(PRELUDE + source, url, await bounded(peer.joined()), *arguments)
        self.assertEqual(await bounded(process.stdout.readline()), b"sent\n")
        return process, peer

    async def test_the_exit_waits_for_a_slow_recipient(self):
        for name, source in ENDINGS.items():
            with self.subTest(name):
                process, peer = await self.start(source, event_queue_bytes=1)
                # A hurried node would give up after two seconds.
                await asyncio.sleep(3)
                for _ in range(8):
                    await expect(peer, emnetchain.Received)
                self.assertEqual((await bounded(process.communicate()), process.returncode), ((b"", b""), 0))

    async def test_a_loss_is_reported_and_fails_the_process(self):
        for name, source in ENDINGS.items():
            with self.subTest(name):
                process, _ = await self.start(source, receive=False)
                _, stderr = await bounded(process.communicate())
                self.assertIn(b"have not reached every recipient", stderr)
                self.assertEqual(process.returncode, 1)

    async def test_an_early_loss_fails_the_exit_after_the_files_are_flushed(self):
        source = "send(em.BlockingNode(URL).start())\nfile = open(sys.argv[3], 'w')\nfile.write('kept')\ninput()"
        process, _ = await self.start(source, self.directory / "file", receive=False)
        self.assertIn(b"on leaving", await bounded(process.stderr.readline()))
        await bounded(process.communicate(b"\n"))
        self.assertEqual((process.returncode, (self.directory / "file").read_text()), (1, "kept"))

    async def test_a_failing_block_keeps_its_exit_code(self):
        process, _ = await self.start("with em.BlockingNode(URL) as node: send(node); sys.exit(3)", receive=False)
        self.assertIn(b"on leaving", (await bounded(process.communicate()))[1])
        self.assertEqual(process.returncode, 3)

    async def test_ctrl_c_ends_the_wait_and_fails(self):
        source = "import signal\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
        process, _ = await self.start(source + ENDINGS["a global node"], event_queue_bytes=1)
        await asyncio.sleep(2)
        process.send_signal(signal.SIGINT)
        self.assertIn(b"interrupted", (await bounded(process.communicate()))[1])
        self.assertEqual(process.returncode, 1)
