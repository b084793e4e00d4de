"""The Python side of `goodput.py`: asyncio|blocking URL send|receive SIZE SECONDS"""

import asyncio
import itertools
import os
import sys
from time import monotonic

import emnetchain

WARM_UP = 0.5
FORM, URL, ROLE = sys.argv[1:4]
SIZE, SECONDS = int(sys.argv[4]), float(sys.argv[5])
PADDING = bytes(SIZE - 8)


class Meter:
    def __init__(self) -> None:
        self.start, self.total, self.measured = 0.0, 0, 0

    def count(self, data: bytes) -> None:
        if len(data) != SIZE or data[:8] != self.total.to_bytes(8, "big"):
            sys.exit(f"message {self.total} is wrong")
        now = monotonic()
        self.start = self.start or now + WARM_UP
        self.total += 1
        if now >= self.start + SECONDS:
            print(self.measured, self.total, flush=True)
            os._exit(0)  # like the Rust side, which does not leave either
        self.measured += now >= self.start


async def run_asyncio(meter: Meter) -> None:
    async with emnetchain.Node(URL, require_encryption=True) as node:
        await node.linked()
        if ROLE == "send":
            for number in itertools.count():
                await node.broadcast(number.to_bytes(8, "big") + PADDING)
        async for event in node:
            if isinstance(event, emnetchain.Received):
                meter.count(event.data)


def run_blocking(meter: Meter) -> None:
    with emnetchain.BlockingNode(URL, require_encryption=True) as node:
        node.linked()
        if ROLE == "send":
            for number in itertools.count():
                node.broadcast(number.to_bytes(8, "big") + PADDING)
        for event in node:
            if isinstance(event, emnetchain.Received):
                meter.count(event.data)


if FORM == "asyncio":
    asyncio.run(run_asyncio(Meter()))
else:
    run_blocking(Meter())
