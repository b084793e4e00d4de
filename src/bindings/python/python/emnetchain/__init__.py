"""The EMNetChain client: join a room, and exchange messages with its other members.

    import asyncio, emnetchain

    async def main():
        async with emnetchain.Node("emnet://chain.example", name="ada") as node:
            await node.linked()
            await node.broadcast(b"hello, all")
            async for event in node:
                if isinstance(event, emnetchain.Received):
                    print(event.sender, emnetchain.plain(event.data))

    asyncio.run(main())

`BlockingNode` has the same calls without asyncio. `join` is the earlier API, which exists for
programs that were written for the one-file client, `emnetchain.py`.

Each node runs the Rust client on its own thread, which does not need the GIL. So its links stay up
while Python is busy. Messages are signed, and only its recipient can read a message that is sent
with `send_to`. Older nodes lack this protection; the option `strict` refuses their messages.
"""

from . import _gate  # noqa: F401 (it must be the first to import the native module)
from ._chain import Chain, join
from ._errors import Crashed, DeliveryError, MembersError, NoNeighbour, RoomError, Undelivered
from ._events import (
    Away,
    Back,
    Broadcast,
    Down,
    Event,
    Gap,
    Grants,
    Host,
    Joined,
    Left,
    Link,
    LinkStats,
    Member,
    Message,
    Missed,
    NodeEvent,
    Peer,
    Received,
    Refused,
    State,
    Status,
    Unreached,
    Up,
    Updated,
    WatchFailed,
)
from ._native import MESSAGE_BYTES_MAX, RELIABLE_BYTES_MAX, UNRELIABLE_BYTES_MAX
from ._node import BlockingNode, Node
from ._text import plain

HEAD = "head"
TAIL = "tail"

__all__ = [
    "HEAD", "MESSAGE_BYTES_MAX", "RELIABLE_BYTES_MAX", "TAIL", "UNRELIABLE_BYTES_MAX",
    "Away", "Back", "BlockingNode", "Broadcast", "Chain", "Crashed", "DeliveryError", "Down",
    "Event", "Gap", "Grants", "Host", "Joined", "Left", "Link", "LinkStats", "Member",
    "MembersError", "Message", "Missed", "NoNeighbour", "Node", "NodeEvent", "Peer", "Received",
    "Refused", "RoomError", "State", "Status", "Undelivered", "Unreached", "Up", "Updated",
    "WatchFailed", "join", "plain",
]  # fmt: skip
