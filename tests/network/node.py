"""A node that prints its events like `EMNetChain node --json`: node.py URL NAME"""

import asyncio
import json
import sys

import emnetchain


def describe(event):
    if isinstance(event, emnetchain.Up):
        return {"event": "up", "part": event.part, "name": event.peer.name}
    if isinstance(event, emnetchain.Down):
        return {"event": "down", "part": event.part, "why": event.why}
    if isinstance(event, emnetchain.Status):
        return {"event": "service", "id": event.id or None, "trouble": event.trouble}
    return {"event": repr(event)}


async def main(url, name):
    async with emnetchain.join(url, name=name) as chain:
        async for event in chain:
            print(json.dumps(describe(event)), flush=True)


asyncio.run(main(*sys.argv[1:]))
