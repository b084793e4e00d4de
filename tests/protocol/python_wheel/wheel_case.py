"""The base class of the wheel's tests, which starts nodes and Python programs."""

import asyncio
import contextlib
import sys
import textwrap
from pathlib import Path

import emnetchain
from harness import Case, bounded

CLIENTS = Path(__file__).resolve().parents[3] / "proto-docs/clients"


class WheelCase(Case):
    async def node(self, url, **options):
        node = await emnetchain.Node(url, **options).__aenter__()

        async def leave():
            with contextlib.suppress(emnetchain.DeliveryError):
                await bounded(node.leave())

        self.addAsyncCleanup(leave)
        return node

    async def nodes(self, count, **options):
        """Start a service, and return that many linked nodes in the order of their chain."""
        self.url, nodes = await self.service(), []
        for _ in range(count):
            nodes.append(await self.node(self.url, **options))
            await bounded(nodes[-1].joined())
            if len(nodes) > 1:
                await bounded(asyncio.gather(nodes[-1].linked(), nodes[-2].linked()))
        return nodes

    async def python(self, *arguments):
        # -I, so that only the installed wheel can be imported.
        return await self.spawn(sys.executable, "-IB", "-W", "error", *arguments)

    async def script(self, source, *arguments):
        return await self.python("-c", textwrap.dedent(source), *arguments)
