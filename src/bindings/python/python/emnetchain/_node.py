"""`Node` and `BlockingNode`: end-to-end delivery, addressing and members."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from time import monotonic
from typing import Union

from ._errors import DeliveryError
from ._events import Host, Link, LinkStats, Member, NodeEvent, Peer, State, Status
from ._exit import note_closed, note_opened
from ._monitor import LOG, Monitor
from ._native import GRACE_MAX, NodeHandle, Operation, Options
from ._waiting import TimeSlice, block_on, complete

Data = Union[bytes, bytearray, memoryview]


class _NodeBase:
    """What both forms share: the options, and the calls that never wait."""

    def __init__(
        self,
        url: str,
        *,
        room: str | None = None,
        name: str = "",
        data: str = "",
        token: str = "",
        ca: str | os.PathLike[str] | None = None,
        secret_file: str | os.PathLike[str] | None = None,
        require_encryption: bool = False,
        unreliable_rate: int = 0,
        watch_members: bool = False,
        watch_delivery: bool = False,
        receive: bool = True,
        event_queue_bytes: int | None = None,
        exclude_networks: Sequence[str] = (),
        strict: bool = False,
        direct_links: bool = True,
        access_token: str = "",
        watch_room: bool = False,
        grace: float = 0,
        watch_away: bool = False,
    ) -> None:
        """Describe a node. It joins the chain as its newest member when `with` is entered.

        `url` is `emnet://HOST[:PORT][/CHAIN]`, or `emnets://` for TLS to the service.
        `room` names the chain in place of the URL: 1 to 64 ASCII letters, digits, `-`, `.` and `_`.
        Use it for a name that comes from a user, because any other text raises `ValueError`.
        `name` (32 bytes of UTF-8) and `data` (256) are shown to other members.
        `token` (128 bytes) admits the node to a private chain.
        `ca` is a PEM file of CAs for `emnets://`, in place of the system's.
        `secret_file` keeps the node's id across restarts, and is created if missing. Only `leave`,
        or the end of `with` without an exception, gives the id up. The node's key always stays.
        `require_encryption` refuses links to older clients.
        `unreliable_rate`, in bits per second, exempts unreliable messages from congestion control.
        `watch_members` adds the events `Joined`, `Left` and `Host`; `watch_delivery`, `Unreached`.
        `receive=False` is for a node that only sends: it gets no messages, and need not read.
        `event_queue_bytes` are the unread bytes at which senders wait; 32 MiB by default.
        `exclude_networks`, such as `["10.77.0.0/24"]`, keeps links out of a VPN's own network.
        `strict` refuses messages that are unverified, or addressed and unsealed.
        `direct_links=False` links only to the two neighbours, so no others learn the address.
        `access_token` is a JWT from the application's back end, which admits one user to one chain.
        `watch_room` is `watch_members`, and adds the events `State` and `Updated`.
        `grace` is for how many seconds, up to 30, this process may be silent and still keep its
        membership and the host role. It needs server 0.5.0.
        `watch_away` is `watch_members`, and adds the events `Away` and `Back`.
        """
        if not isinstance(grace, (int, float)):
            raise TypeError(f"grace is a number of seconds, not {grace!r}")
        if not 0 <= grace <= GRACE_MAX:
            raise ValueError(f"grace is 0 to {GRACE_MAX} seconds, not {grace}")
        if not 0 <= unreliable_rate < 2**64:
            raise ValueError(f"unreliable_rate is in bits per second, not {unreliable_rate}")
        if event_queue_bytes is not None and not 0 <= event_queue_bytes <= sys.maxsize:
            raise ValueError(f"event_queue_bytes is a size, not {event_queue_bytes}")
        self._options = Options.parse(
            url, name, data, token, secret_file, ca, exclude_networks, room
        )
        self._settings = (
            bool(require_encryption),
            int(unreliable_rate),
            bool(watch_members),
            bool(watch_delivery),
            bool(receive),
            None if event_queue_bytes is None else int(event_queue_bytes),
            bool(strict),
            bool(direct_links),
            access_token,
            bool(watch_room),
            float(grace),
            bool(watch_away),
        )
        self._handle: NodeHandle | None = None
        self._slice = TimeSlice()

    @property
    def id(self) -> str | None:
        """This node's id, such as "n17", once the service has accepted it: see `joined`."""
        return self._handle.id() if self._handle else None

    def key(self) -> str:
        """Return this node's key, which others see in `Received.key` and `Member.key`."""
        return self._joined().key()

    def path_to(self, id: str) -> str:
        """Return how a message to a member would travel now: "direct", "relayed" or "chain"."""
        return self._joined().path_to(str(id))

    def link_stats(self) -> dict[str, LinkStats]:
        """Return the round trip, loss and queued bytes of each member that has a link, by its id."""
        return self._joined().link_stats()

    def rejected(self) -> int:
        """Return how many frames this node has dropped for a wrong signature or seal."""
        return self._joined().rejected()

    def status(self) -> Status:
        """Return this node's id and its current problem, if any."""
        return self._joined().status()

    def neighbour(self, part: str) -> Peer | None:
        """Return the neighbour on one side, if its link is up."""
        return self._joined().neighbour(part)

    def link(self, part: str) -> Link | None:
        """Return how the link on one side runs, if it is up."""
        return self._joined().link(part)

    def poll(self) -> NodeEvent | None:
        """Return the next event if there is one now. Raise `ConnectionError` after the last."""
        return self._joined().try_next()

    def _join(self) -> Operation[NodeHandle]:
        if self._handle is not None:
            raise RuntimeError("a node joins only once")
        return NodeHandle.join(self._options, *self._settings)

    def _joined(self) -> NodeHandle:
        if self._handle is None:
            raise RuntimeError("the node has not joined yet: use it in a `with` statement")
        return self._handle

    @contextlib.contextmanager
    def _closing(self, *, detach: bool) -> Iterator[Operation[object]]:
        handle = self._joined()
        handle.close(detach)
        try:
            yield handle.closed()
        except DeliveryError:
            note_closed(handle)
            raise
        except BaseException:
            # The caller was interrupted. The engine goes on leaving, and the exit waits for it.
            handle.abandon()
            raise
        note_closed(handle)

    @contextlib.contextmanager
    def _exiting(self, error: object) -> Iterator[Operation[object]]:
        """Raise a loss, unless that would hide the block's own exception. Log all else."""
        if error is not None:
            self._joined().abandon()
        try:
            with self._closing(detach=False) as closed:
                yield closed
        except DeliveryError as found:
            if error is None and not found.is_expected:
                raise
            LOG.warning("emnetchain: on leaving: %s", found)


class Node(_NodeBase):
    """A member of a chain: an async context manager, and an async iterator of events.

    A member is owed the reliable messages sent since it started, until it leaves, is removed, or
    has been absent for 30 seconds. It gets each once, in its sender's order. Otherwise `flush`
    raises, and the member gets a `Gap`.

    Keep reading events: a node that leaves 32 MiB unread slows the senders, and after 8 seconds
    misses messages. Every call may be cancelled, without losing an event or sending its message;
    only a change of the room may still take effect. Those changes raise `RoomError`.
    The end of `async with` flushes and leaves, and raises `DeliveryError` if messages were lost.
    """

    async def __aenter__(self) -> Node:  # noqa: PYI034 (Python 3.9 lacks Self)
        self._handle = await complete(self._join())
        note_opened(self._handle, Monitor(self._handle))
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        if not self._joined().is_inherited():
            with self._exiting(kind) as closed:
                await complete(closed)

    def __aiter__(self) -> AsyncIterator[NodeEvent]:
        return self

    async def __anext__(self) -> NodeEvent:
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        handle = self._handle or self._joined()
        try:
            return handle.try_next() or await complete(handle.next())
        except ConnectionError:
            raise StopAsyncIteration from None

    async def recv(self) -> NodeEvent:
        """Wait for the next event. Raise `ConnectionError` after the last."""
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        return self.poll() or await complete(self._joined().next())

    async def joined(self) -> str:
        """Wait until the service has accepted this node, and return its id."""
        return await complete(self._joined().joined())

    async def linked(self) -> None:
        """Wait until a link to a neighbour is up. The first node waits for a second one."""
        await complete(self._joined().linked())

    async def broadcast(self, data: Data, *, reliable: bool = True) -> None:
        """Send up to 16 MiB to every other member. Wait while the send buffer is full.

        An unreliable message has at most 1,180 bytes, never waits, and may be lost or reordered.
        """
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        if waiting := (self._handle or self._joined()).send(None, data, reliable):
            await complete(waiting)

    async def send_to(self, id: str, data: Data, *, reliable: bool = True) -> None:
        """Like `broadcast`, privately to one member, which may be this node.

        Each recipient has its own send buffer, so a slow member delays only the sends to it.
        """
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        # `str`, because None would mean all.
        if waiting := (self._handle or self._joined()).send(str(id), data, reliable):
            await complete(waiting)

    async def send_to_neighbour(self, part: str, data: Data) -> None:
        """Send up to 1,200 bytes reliably to the neighbour on one side, even one without an id."""
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        if waiting := self._joined().send_to_neighbour(part, data):
            await complete(waiting)

    async def flush(self) -> None:
        """Wait until every addressee has the reliable messages so far, or raise `DeliveryError`.

        Each loss is reported once.
        """
        await complete(self._joined().flush())

    async def flush_to(self, id: str) -> None:
        """Like `flush`, for the `send_to` messages to one member. Other members do not delay it.

        The next `flush`, or leaving, reports the same loss again.
        """
        await complete(self._joined().flush_to(str(id)))

    async def members(self) -> list[Member]:
        """Return the members in the order in which they joined, or raise `MembersError`.

        With `watch_members` the node's own copy answers, which may be ahead of unread events.
        Otherwise each call asks the service.
        """
        return await complete(self._joined().members())

    async def host(self) -> Host:
        """Return the first of `members`, and its epoch."""
        return await complete(self._joined().host())

    async def set_access_token(self, token: str) -> None:
        """Replace the access token, for the next time that the node connects."""
        await complete(self._joined().set_access_token(token))

    async def set_data(self, data: str) -> None:
        """Replace this node's `Member.data` (256 bytes). It keeps its membership and its links."""
        await complete(self._joined().set_data(data))

    async def state(self) -> State:
        """Return the room's state."""
        return await complete(self._joined().state())

    async def set_state(self, data: Data, *, epoch: int, version: int) -> int:
        """As the host, replace the room's state (16 KiB), and return its new version.

        `epoch` is this node's as the `Host`, and `version` that of the `State` it has read.
        """
        return await complete(self._joined().set_state(data, epoch, version))

    async def remove_member(self, id: str, reason: str = "", *, ban: float = 600) -> None:
        """As the host or a moderator, remove a member and all of its user's, for `ban` seconds.

        It is `Refused` with the `reason`. Without access tokens, a new secret evades the ban.
        """
        await complete(self._joined().remove_member(str(id), reason, ban))

    async def set_closed(self, is_closed: bool = True) -> None:
        """As the host, close the room to newcomers, or open it. Members may still return."""
        await complete(self._joined().set_closed(bool(is_closed)))

    async def leave(self) -> None:
        """Flush and leave; unread events are discarded. Raise as `flush` does, after leaving."""
        with self._closing(detach=False) as closed:
            await complete(closed)

    async def detach(self) -> None:
        """Like `leave`, but a node with the same `secret_file` resumes with this id."""
        with self._closing(detach=True) as closed:
            await complete(closed)


class BlockingNode(_NodeBase):
    """A `Node` without asyncio: a context manager, and an iterator of events.

    Any thread may use it, and Ctrl-C interrupts its calls. A call that exceeds its `timeout`, in
    seconds, raises `TimeoutError` with the cause, and has sent nothing. A game loop calls `poll`
    until that returns None, and sends with `reliable=False` or `timeout=0`.
    """

    def __enter__(self) -> BlockingNode:  # noqa: PYI034 (Python 3.9 lacks Self)
        self._handle = block_on(self._join())
        note_opened(self._handle, Monitor(self._handle))
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if not self._joined().is_inherited():
            with self._exiting(kind) as closed:
                block_on(closed)

    def __iter__(self) -> Iterator[NodeEvent]:
        return self

    def __next__(self) -> NodeEvent:
        handle = self._handle or self._joined()
        try:
            return handle.try_next() or block_on(handle.next())
        except ConnectionError:
            raise StopIteration from None

    def recv(self, timeout: float | None = None) -> NodeEvent | None:
        """Wait for an event; return None on timeout. Raise `ConnectionError` after the last."""
        try:
            return self.poll() or block_on(self._joined().next(), timeout)
        except TimeoutError:
            return None

    def joined(self, timeout: float | None = None) -> str:
        """See `Node.joined`."""
        return block_on(self._joined().joined(), timeout)

    def linked(self, timeout: float | None = None) -> None:
        """See `Node.linked`."""
        block_on(self._joined().linked(), timeout)

    def broadcast(self, data: Data, *, reliable: bool = True, timeout: float | None = None) -> None:
        """See `Node.broadcast`."""
        if waiting := self._joined().send(None, data, reliable):
            block_on(waiting, timeout)

    def send_to(
        self, id: str, data: Data, *, reliable: bool = True, timeout: float | None = None
    ) -> None:
        """See `Node.send_to`."""
        if waiting := self._joined().send(str(id), data, reliable):
            block_on(waiting, timeout)

    def send_to_neighbour(self, part: str, data: Data, *, timeout: float | None = None) -> None:
        """See `Node.send_to_neighbour`."""
        if waiting := self._joined().send_to_neighbour(part, data):
            block_on(waiting, timeout)

    def flush(self, timeout: float | None = None) -> None:
        """See `Node.flush`."""
        block_on(self._joined().flush(), timeout)

    def flush_to(self, id: str, timeout: float | None = None) -> None:
        """See `Node.flush_to`."""
        block_on(self._joined().flush_to(str(id)), timeout)

    def members(self, timeout: float | None = None) -> list[Member]:
        """See `Node.members`."""
        return block_on(self._joined().members(), timeout)

    def host(self, timeout: float | None = None) -> Host:
        """See `Node.host`."""
        return block_on(self._joined().host(), timeout)

    def set_access_token(self, token: str) -> None:
        """See `Node.set_access_token`."""
        block_on(self._joined().set_access_token(token))

    def set_data(self, data: str, *, timeout: float | None = None) -> None:
        """See `Node.set_data`."""
        block_on(self._joined().set_data(data), timeout)

    def state(self, timeout: float | None = None) -> State:
        """See `Node.state`."""
        return block_on(self._joined().state(), timeout)

    def set_state(
        self, data: Data, *, epoch: int, version: int, timeout: float | None = None
    ) -> int:
        """See `Node.set_state`."""
        return block_on(self._joined().set_state(data, epoch, version), timeout)

    def remove_member(
        self, id: str, reason: str = "", *, ban: float = 600, timeout: float | None = None
    ) -> None:
        """See `Node.remove_member`."""
        block_on(self._joined().remove_member(str(id), reason, ban), timeout)

    def set_closed(self, is_closed: bool = True, *, timeout: float | None = None) -> None:
        """See `Node.set_closed`."""
        block_on(self._joined().set_closed(bool(is_closed)), timeout)

    def leave(self) -> None:
        """See `Node.leave`."""
        with self._closing(detach=False) as closed:
            block_on(closed)

    def detach(self) -> None:
        """See `Node.detach`."""
        with self._closing(detach=True) as closed:
            block_on(closed)
