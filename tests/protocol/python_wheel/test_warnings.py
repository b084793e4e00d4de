"""A program that ignores `Status` and `Refused` still shows why nothing happens."""

import asyncio
import time

from harness import HELLO, bounded, error
from wheel_case import CLIENTS, WheelCase

READS = """
    import sys, emnetchain
    with emnetchain.BlockingNode(sys.argv[1]) as node:
        for event in node: pass
    """
AWAITS = """
    import asyncio, sys, emnetchain
    async def main():
        async with emnetchain.Node(sys.argv[1]) as node:
            async for event in node: pass
    asyncio.run(main())
    """
IDLES = """
    import sys, emnetchain
    node = emnetchain.BlockingNode(sys.argv[1]).__enter__()
    sys.stdin.read()
    """


class Warnings(WheelCase):
    async def refusing_service(self):
        service = await self.mock_instance([HELLO, error("BAD_TOKEN", "ask the operator")])
        return f"127.0.0.1:{service.port}"

    async def test_a_refusal_is_logged_once(self):
        process = await self.script(IDLES, await self.refusing_service())
        line = await bounded(process.stderr.readline())
        self.assertRegex(line, b"refused.*ask the operator.*BAD_TOKEN")
        self.assertEqual(await bounded(process.communicate(b"end")), (b"", b""))

    async def test_a_program_that_reads_or_sends_past_a_refusal_fails(self):
        url = await self.refusing_service()
        for source in (READS, AWAITS, READS.replace("for event in node: pass", "node.broadcast(b'x')")):
            process = await self.script(source, url)
            _, stderr = await bounded(process.communicate())
            self.assertEqual(stderr.count(b"emnetchain: the service has refused"), 1)
            self.assertRegex(stderr, b"Error: .*ask the operator" if "for event" in source else b"Error: ")
            self.assertEqual(process.returncode, 1)

    async def test_trouble_is_logged_after_five_seconds(self):
        async def check(source):
            started = time.monotonic()
            process = await self.script(source, self.refusing_url())
            self.assertRegex(await bounded(process.stderr.readline()), b"still retrying.*refused")
            self.assertGreater(time.monotonic() - started, 5)

        await asyncio.gather(*map(check, (READS, AWAITS, IDLES)))

    async def test_passing_trouble_is_not_logged(self):
        hello = {**HELLO, "servers": [(await self.service()).partition("?")[0]]}
        service = await self.mock_instance([hello, error("NOT_READY", retry=True)])
        source = """
            import sys, time, emnetchain
            with emnetchain.BlockingNode(sys.argv[1]) as node:
                node.joined()
                time.sleep(6)
            """
        process = await self.script(source, f"127.0.0.1:{service.port}")
        self.assertEqual(await bounded(process.communicate()), (b"", b""))

    async def test_the_manuals_first_programs_fail_when_refused(self):
        url = await self.refusing_service()
        for page in (CLIENTS / "../../README.md", CLIENTS / "../tutorial.md"):
            source = page.read_text("utf-8").split("```python\n")[1].split("```")[0]
            process = await self.script(source.replace("127.0.0.1", url))
            _, stderr = await bounded(process.communicate())
            self.assertIn(b"ask the operator", stderr)
            self.assertEqual(process.returncode, 1)
