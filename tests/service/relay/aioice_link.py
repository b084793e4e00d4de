"""Links two aioice TURN clients through a relay. Arguments: the RELAY answer, two transports."""

import asyncio
import json
import sys

from aioice.turn import create_turn_endpoint


class Inbox(asyncio.DatagramProtocol):
    def __init__(self):
        self.datagrams = asyncio.Queue()
        self.closed = asyncio.Event()

    def datagram_received(self, data, addr):
        self.datagrams.put_nowait((data, addr))

    def connection_lost(self, exc):
        self.closed.set()


async def allocate(grant, transport, prefix):
    host, port = grant[transport][0].rsplit(":", 1)
    user, password = grant[prefix + "user"], grant[prefix + "pass"]
    return await create_turn_endpoint(Inbox, (host, int(port)), user, password, transport=transport)


async def main(grant, transports):
    a, a_inbox = await allocate(grant, transports[0], "")
    b, b_inbox = await allocate(grant, transports[1], "peer")
    a_address, b_address = a.get_extra_info("sockname"), b.get_extra_info("sockname")
    # Each side's first send binds its channel; until then, the other side's packets are dropped.
    while a_inbox.datagrams.empty() or b_inbox.datagrams.empty():
        a.sendto(b"", b_address)
        b.sendto(b"", a_address)
        await asyncio.sleep(0.02)
    directions = [(a, a_address, b_address, b_inbox), (b, b_address, a_address, a_inbox)]
    for size in [1, 2, 3, 4, 1200]:
        for sender, source, destination, inbox in directions:
            sender.sendto(b"x" * size, destination)
            while (received := await inbox.datagrams.get())[0] == b"":
                pass
            assert received == (b"x" * size, source), received
    a.close()
    b.close()
    await a_inbox.closed.wait()
    await b_inbox.closed.wait()
    print("linked")


asyncio.run(asyncio.wait_for(main(json.loads(sys.argv[1]), sys.argv[2:]), 25))
