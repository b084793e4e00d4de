"""Nodes of the test in this folder, several in one process: nodes.py URL NUMBER...

Each line on standard input is an order for all of them. Each line of standard output begins with what
happened, and the number of the node. `own.rs` has the same nodes in Rust.
"""

import asyncio
import sys
from typing import Dict, List, Tuple

import emnetchain
from emnetchain import HEAD, TAIL

BEAT, SPEAKERS = 1.0, 4


def tell(*words: object) -> None:
    print(*words, flush=True)


class Node:
    def __init__(self, number: int) -> None:
        self.number, self.talks = number, False
        self.sent, self.heard = {"S": 0, "B": 0}, {"S": 0, "B": 0}
        self.last: Dict[Tuple[str, str], int] = {}

    async def live(self, url: str) -> None:
        try:
            async with emnetchain.join(url, name=str(self.number)) as self.chain:
                talking = asyncio.ensure_future(self.talk())
                async for event in self.chain:
                    await self.take(event)
                talking.cancel()
        except Exception as error:
            tell("error", self.number, repr(error))

    async def talk(self) -> None:
        try:
            while True:
                await asyncio.sleep(BEAT)
                if self.talks:
                    await self.chain.send(HEAD, self.next("S"), reliable=True)
                if self.talks and self.number <= SPEAKERS:
                    await self.chain.broadcast(self.next("B"))
        except Exception as error:
            tell("error", self.number, repr(error))

    def next(self, stream: str) -> bytes:
        self.sent[stream] += 1
        return f"{stream} {self.number} {self.sent[stream]}".encode()

    async def take(self, event: emnetchain.Event) -> None:
        if isinstance(event, emnetchain.Up):
            tell("up", self.number, event.part)
        elif isinstance(event, emnetchain.Down):
            tell("down", self.number, event.part, event.why)
        elif isinstance(event, emnetchain.Status):
            tell("service", self.number, event.trouble or "-")
        elif isinstance(event, (emnetchain.Message, emnetchain.Broadcast)):
            if event.data.startswith(b"T"):
                other = TAIL if event.part == HEAD else HEAD
                await self.chain.send(other, event.data, reliable=True)
            else:
                self.count(event.data.decode())
        else:
            tell("error", self.number, event)

    def count(self, text: str) -> None:
        stream, origin, number = text.split()
        before, self.last[stream, origin] = self.last.get((stream, origin)), int(number)
        self.heard[stream] += 1
        if before is not None and int(number) != before + 1:
            tell("gap" if int(number) > before else "again", self.number, text, "after", before)


async def main(url: str, *numbers: str) -> None:
    nodes = [Node(int(number)) for number in numbers]
    lives = [asyncio.ensure_future(node.live(url)) for node in nodes]
    while order := (await asyncio.to_thread(sys.stdin.readline)).strip():
        for node in nodes:
            if order == "sum":
                tell("sum", node.number, *node.sent.values(), *node.heard.values())
            else:
                node.talks = order == "talk"
    for life in lives:
        life.cancel()


asyncio.run(main(*sys.argv[1:]))
