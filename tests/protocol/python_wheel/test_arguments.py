"""Arguments that are too large or of the wrong type, and calls on a node that has ended."""

import math

from emnetchain import Refused, RoomError
from harness import bounded, expect
from wheel_case import WheelCase

HUGE_ARGUMENTS = """
    import re, resource, sys, time
    from emnetchain import BlockingNode, RoomError

    url, data, text = sys.argv[1], bytes(1 << 30), "x" * (1 << 28)
    with BlockingNode(url) as node:
        node.joined()
        with open("/proc/self/status") as status:
            cap = int(re.search(r"VmData:\\s*(\\d+)", status.read())[1]) * 1024 + (128 << 20)
        resource.setrlimit(resource.RLIMIT_DATA, (cap, cap))
        calls = [
            lambda: node.broadcast(data),
            lambda: node.set_state(data, epoch=0, version=0),
            lambda: node.set_state(memoryview(data), epoch=0, version=0),
            lambda: node.set_data(text),
            lambda: node.remove_member("n7", text),
            lambda: node.remove_member(text),
            lambda: node.send_to(text, b""),
            lambda: node.send_to_neighbour(text, b""),
            lambda: node.flush_to(text),
            lambda: node.path_to(text),
            lambda: BlockingNode(text),
            lambda: BlockingNode([url, text]),
            lambda: BlockingNode(url, exclude_networks=[text]),
        ]
        for option in ("room", "name", "data", "token", "secret_file", "ca"):
            calls.append(lambda option=option: BlockingNode(url, **{option: text}))
        start = time.thread_time()
        for number, call in enumerate(calls):
            try:
                call()
            except (ValueError, RoomError) as error:
                assert len(str(error)) < 10_000, number
            else:
                sys.exit(f"call {number} has succeeded")
        assert time.thread_time() - start < 1
        node.set_data("x" * 256)
"""


class Arguments(WheelCase):
    async def test_a_huge_argument_is_refused_at_once_under_a_cap_on_memory(self):
        program = await self.script(HUGE_ARGUMENTS, await self.service())
        _, stderr = await bounded(program.communicate())
        self.assertEqual((program.returncode, stderr.decode()), (0, ""))

    async def test_each_error_names_its_own_limit(self):
        host, other = await self.nodes(2)
        epoch = (await bounded(host.host())).epoch
        for call, text in [
            (lambda: host.set_state(bytes(16385), epoch=epoch, version=0), "state .* 16384 bytes$"),
            (lambda: host.set_data("ü" * 129), "data .* 256 bytes$"),
            (lambda: host.remove_member(other.id, "x" * 129), "reason .* 128 bytes$"),
            (lambda: host.remove_member(other.id, ban=86401), "^the ban .* 24 hours"),
            (lambda: host.remove_member(other.id, ban=math.inf), "^the ban .* 24 hours"),
        ]:
            with self.assertRaisesRegex(RoomError, text) as raised:
                await bounded(call())
            self.assertEqual(raised.exception.reason, "too_large")
        with self.assertRaisesRegex(TypeError, "a str, not dict"):
            await host.set_data({"ready": True})
        with self.assertRaisesRegex(TypeError, "state is bytes, not str"):
            await host.set_state("text", epoch=epoch, version=0)
        await bounded(host.set_state(bytes(16384), epoch=epoch, version=0))
        await bounded(host.remove_member(other.id, "x" * 128, ban=86400))

    async def test_a_call_after_the_end_names_its_cause(self):
        left, detached = await self.nodes(2)
        await bounded(left.leave())
        await bounded(detached.detach())
        for node, text in [(left, "has left its room"), (detached, "has detached")]:
            for call in (node.broadcast(b"late"), node.set_data("late"), node.members()):
                with self.assertRaisesRegex(ConnectionError, text):
                    await bounded(call)

        first = await self.node(self.url, secret_file=self.directory / "secret")
        await bounded(first.joined())
        await self.node(self.url, secret_file=self.directory / "secret")
        refusal = await expect(first, Refused)
        self.assertEqual(refusal.code, "TAKEN_OVER")
        self.assertIn("same secret file", refusal.text)
