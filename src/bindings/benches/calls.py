"""Times calls beside `send_to` and its reply, between two processes: calls.py URL [SIZE COUNT]

The two take turns in slices, because the machine's speed drifts. The first slice warms up.
"""

import asyncio
import sys
import time

import emnetchain as em

SLICES = 20


async def echo(url: str) -> None:
    async with em.Node(url, on_request=lambda request: request.data) as node:
        async for event in node:
            if isinstance(event, em.Received) and event.sender:
                await node.send_to(event.sender, event.data)


async def measure(node: em.Node, peer: str, data: bytes, count: int) -> None:
    calls = messages = 0.0
    for turn in range(SLICES + 1):
        began = time.perf_counter()
        for _ in range(count // SLICES):
            await node.request(peer, data)
        between = time.perf_counter()
        for _ in range(count // SLICES):
            await node.send_to(peer, data)
            while not isinstance(await node.recv(), em.Received):
                pass
        if turn:
            calls, messages = calls + between - began, messages + time.perf_counter() - between
    print(f"{count} calls of {len(data)} bytes: {calls / count * 1e6:.0f} µs each, {calls / messages:.2f} × messages")


async def main(url: str, jobs: list[tuple[int, int]]) -> None:
    other = await asyncio.create_subprocess_exec(sys.executable, __file__, url, "echo")
    try:
        async with em.Node(url) as node:
            await node.linked()
            await asyncio.sleep(1)
            [peer] = node.link_stats()
            for size, count in jobs:
                await measure(node, peer, bytes(size), count)
    finally:
        other.kill()
        await other.wait()


if sys.argv[2:] == ["echo"]:
    asyncio.run(echo(sys.argv[1]))
else:
    given = [(int(sys.argv[2]), int(sys.argv[3]))] if sys.argv[2:] else []
    asyncio.run(main(sys.argv[1], given or [(16, 100_000), (8_000_000, 40)]))
