"""`join` and `Chain`: the earlier API, as in the one-file client `emnetchain.py`."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from time import monotonic

from ._events import Event, Peer
from ._exit import note_closed, note_opened
from ._native import ChainHandle, Options
from ._waiting import TimeSlice, complete


def join(
    url: str,
    *,
    name: str = "",
    data: str = "",
    token: str = "",
    secret_file: str | os.PathLike[str] | None = None,
    ca: str | os.PathLike[str] | None = None,
) -> Chain:
    """Return a `Chain` for `async with`. The arguments are those of `Node`.

    Its messages hold at most 1,200 bytes. They are acknowledged by the next neighbour (hop by hop),
    and not by their final recipients. New programs should use `Node`.
    """
    return Chain(url, {"token": token, "name": name, "data": data}, secret_file, ca)


class Chain:
    """A node with hop-by-hop delivery: an async context manager, and an iterator of events."""

    def __init__(
        self,
        url: str,
        card: dict[str, str] | None = None,
        secret_file: str | os.PathLike[str] | None = None,
        ca: str | os.PathLike[str] | None = None,
    ) -> None:
        name, data, token = ((card or {}).get(key) or "" for key in ("name", "data", "token"))
        self._options = Options.parse(url, name, data, token, secret_file, ca)
        self._handle: ChainHandle | None = None
        self._slice = TimeSlice()

    async def __aenter__(self) -> Chain:  # noqa: PYI034 (Python 3.9 lacks Self)
        if self._handle is not None:
            raise RuntimeError("a node joins only once")
        self._handle = await complete(ChainHandle.join(self._options))
        note_opened(self._handle)
        return self

    async def __aexit__(self, *error: object) -> None:
        if self._handle is None or self._handle.is_inherited():
            return
        if error and error[0]:
            self._handle.abandon()
        await self.leave()

    def __aiter__(self) -> AsyncIterator[Event]:
        return self

    async def __anext__(self) -> Event:
        """Wait for the next event. Cancelling the wait loses no event."""
        handle = self._joined()
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        event = handle.try_next() or await complete(handle.next())
        if event is None:
            raise StopAsyncIteration
        return event

    def neighbour(self, part: str) -> Peer | None:
        """Return the neighbour on one side, if its link is up."""
        return self._handle.neighbour(part) if self._handle else None

    async def send(
        self, part: str, data: bytes | bytearray | memoryview, *, reliable: bool = False
    ) -> None:
        """Send a message to the neighbour on one side; it may be lost unless `reliable`."""
        await self._send(str(part), data, bool(reliable))

    async def broadcast(self, data: bytes | bytearray | memoryview) -> None:
        """Send a message to all other nodes of the chain."""
        await self._send(None, data, True)

    async def flush(self) -> None:
        """Wait until the neighbours have acknowledged all broadcasts and reliable messages so far.

        Raise `Undelivered` if any were dropped since the last call. A message waits at most 15
        seconds for a missing neighbour. It waits without a limit for a slow neighbour that keeps
        acknowledging messages.
        """
        if self._handle:
            await complete(self._handle.flush())

    async def leave(self) -> None:
        """Leave the chain. The neighbours are linked with each other at once.

        Queued messages are sent first. Call `flush`, before or after, to learn whether all arrived.
        """
        await self._close(detach=False)

    async def detach(self) -> None:
        """Close like `leave`, but a later node with the same `secret_file` resumes this one."""
        await self._close(detach=True)

    def _joined(self) -> ChainHandle:
        if self._handle is None:
            raise RuntimeError("join the chain first: async with emnetchain.join(url) as chain")
        return self._handle

    async def _send(
        self, part: str | None, data: bytes | bytearray | memoryview, reliable: bool
    ) -> None:
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        if waiting := self._joined().send(part, data, reliable):
            await complete(waiting)

    async def _close(self, *, detach: bool) -> None:
        if self._handle:
            self._handle.close(detach)
            await complete(self._handle.closed())
            note_closed(self._handle)
