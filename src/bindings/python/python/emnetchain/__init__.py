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

`BlockingNode` has the same calls without asyncio.

Each node runs the Rust client on its own thread, which does not need the GIL. So its links stay up
while Python is busy. Messages are signed, and only its recipient can read a message that is sent
with `send_to`.
"""

from . import _gate  # noqa: F401 (it must be the first to import the native module)
from ._errors import Crashed, DeliveryError, MembersError, RequestError, RoomError
from ._events import (
    Away,
    Back,
    Down,
    Gap,
    Grants,
    Host,
    Joined,
    Left,
    Link,
    LinkStats,
    Member,
    NodeEvent,
    Peer,
    Received,
    Refused,
    Request,
    State,
    Status,
    Unreached,
    Up,
    Updated,
    WatchFailed,
)
from ._native import RELIABLE_BYTES_MAX, UNRELIABLE_BYTES_MAX
from ._node import BlockingNode, Node
from ._text import plain

HEAD = "head"
TAIL = "tail"

__all__ = [
    "HEAD", "RELIABLE_BYTES_MAX", "TAIL", "UNRELIABLE_BYTES_MAX",
    "Away", "Back", "BlockingNode", "Crashed", "DeliveryError", "Down", "Gap", "Grants", "Host",
    "Joined", "Left", "Link", "LinkStats", "Member", "MembersError", "Node", "NodeEvent", "Peer",
    "Received", "Refused", "Request", "RequestError", "RoomError", "State", "Status", "Unreached",
    "Up", "Updated", "WatchFailed", "plain",
]  # fmt: skip
