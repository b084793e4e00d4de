"""`Node` and `BlockingNode`: end-to-end delivery, addressing and members."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from time import monotonic

from ._errors import Crashed, DeliveryError
from ._events import Host, Link, LinkStats, Member, NodeEvent, Peer, Request, State, Status
from ._exit import note_closed, note_opened, release
from ._handler import Data, Handler, RequestServer
from ._monitor import LOG
from ._native import (
    ARGUMENT_BYTES_MAX,
    GRACE_MAX,
    REQUEST_TIMEOUT,
    SEATS_MAX,
    URLS_MAX,
    NodeHandle,
    Operation,
    Options,
)
from ._waiting import TimeSlice, block_on, complete


def _is_cancelled_by_exit(error: BaseException | None) -> bool:
    """Return whether `asyncio.run` is cancelling this task because another has called `sys.exit`."""
    if not isinstance(error, asyncio.CancelledError):
        return False
    return isinstance(error.__context__, SystemExit) or _is_cancelled_by_exit(error.__context__)


class _NodeBase:
    """What `Node` and `BlockingNode` share: the options, and the calls that never wait."""

    def __init__(
        self,
        url: str | Sequence[str],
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
        seats: int | None = None,
        quick_match: bool = False,
        take_requests: bool = False,
        on_request: Handler | None = None,
    ) -> None:
        """Set the node's options. It joins when its `with` block is entered, or on `start`.

        - `url` is `emnet://HOST[:PORT][/ROOM]`. Use `emnets://` to reach the service over TLS. If
          the instances have no common DNS name, pass a list of their URLs.
        - `room` is the room's name, as an alternative to naming it in the URL. It takes 1 to 64 ASCII
          letters, digits, `-`, `.` and `_`, or another node's `room`. Any other text raises
          `ValueError`, so use it for a name that comes from a user.
        - `seats` limits the room to 1 to 256 members. The seats become part of its name, so nodes
          meet only if they give the same number.
        - `quick_match` joins the oldest open room of this name that has a free seat, or else a new
          room. It needs `seats`.
        - `name` (up to 32 bytes of UTF-8) and `data` (up to 256 bytes) are shown to other members.
        - `token` is the shared token of a private room, of up to 128 bytes.
        - `access_token` is your back end's JWT of up to 8 KiB, for one user and one room. Either
          token goes to a public address only with `emnets://`, or if the URL has `?insecure`.
        - `ca` is a PEM file of certificate authorities to trust for `emnets://`, instead of the
          system's.
        - `secret_file` keeps the node's id and key across restarts, and is created if missing.
          The node gives up its id only on `leave`, or when `with` ends without an exception. It
          keeps its key even then.
        - `direct_links=False` links only to the two neighbours, so that no other member learns
          this node's address.
        - `exclude_networks`, such as `["10.77.0.0/24"]`, keeps links from using those networks.
          A VPN that runs over the chain must exclude its own network.
        - `unreliable_rate` is a rate in bits per second, up to which unreliable messages are sent
          even if congestion control would drop them.
        - `receive=False` is for a node that only sends. It gets no messages, and need not read its
          events.
        - `event_queue_bytes` is how many bytes of events may be unread before senders have to
          wait. The default is 32 MiB. The newest 1 MiB of unreliable messages is kept in addition.
        - `grace` is how many seconds, up to 30, this process may be silent and still keep its
          membership and the host role.
        - `watch_members` adds the events `Joined`, `Left` and `Host`.
        - `watch_room` implies `watch_members`, and adds the events `State` and `Updated`.
        - `watch_away` implies `watch_members`, and adds the events `Away` and `Back`.
        - `watch_delivery` adds the event `Unreached`.
        - `take_requests` adds the event `Request`.
        - `on_request`, for a `Node`, gets each `Request` instead. It returns the answer or raises
          `RequestError`. If it is async, it runs in a task of its own.
        - `strict` and `require_encryption` have no effect: every node works that way.
        """
        if on_request is not None and not (callable(on_request) and isinstance(self, Node)):
            raise TypeError("on_request is a function, for a Node; a BlockingNode has take_requests")
        if not isinstance(grace, (int, float)):
            raise TypeError(f"grace is a number of seconds, not {grace!r}")
        if not 0 <= grace <= GRACE_MAX:
            raise ValueError(f"grace is 0 to {GRACE_MAX} seconds, not {grace}")
        if seats is not None and not isinstance(seats, int):
            raise TypeError(f"seats is a whole number, not {seats!r}")
        if seats is not None and not 1 <= seats <= SEATS_MAX:
            raise ValueError(f"seats is 1 to {SEATS_MAX}, not {seats}")
        if not 0 <= unreliable_rate < 2**64:
            raise ValueError(f"unreliable_rate is in bits per second, not {unreliable_rate}")
        if event_queue_bytes is not None and not 0 <= event_queue_bytes <= sys.maxsize:
            raise ValueError(f"event_queue_bytes is a size, not {event_queue_bytes}")
        if isinstance(url, (list, tuple)):
            # What is cut off would only be copied: the rest is refused for the same reason.
            url = ",".join(
                part[: ARGUMENT_BYTES_MAX + 1] if isinstance(part, str) else part
                for part in url[: URLS_MAX + 1]
            )
        if not isinstance(url, str):
            raise TypeError(f"url is a str or a list of them, not {type(url).__name__}")
        self._options = Options.parse(
            url, name, data, token, secret_file, ca, exclude_networks, room, seats, bool(quick_match)
        )
        self._settings = (
            int(unreliable_rate),
            bool(watch_members),
            bool(watch_delivery),
            bool(receive),
            None if event_queue_bytes is None else int(event_queue_bytes),
            bool(direct_links),
            access_token,
            bool(watch_room),
            float(grace),
            bool(watch_away),
            bool(take_requests) or on_request is not None,
        )
        self._on_request = on_request
        self._server: RequestServer | None = None
        self._handle: NodeHandle | None = None
        self._slice = TimeSlice()

    @property
    def id(self) -> str | None:
        """This node's id, such as "n17", once the service has accepted it: see `joined`."""
        return self._handle.id() if self._handle else None

    @property
    def room(self) -> str | None:
        """The room's name, such as "duel~4~17", once the service has accepted this node.

        A friend joins with this name as `room`, and without `seats` and `quick_match`.
        """
        return self._handle.room() if self._handle else None

    def key(self) -> str:
        """Return this node's public key, which other members see in `Member` and `Received`."""
        return self._joined().key()

    def path_to(self, id: str) -> str:
        """Return how a message to a member would travel now: "direct", "relayed" or "chain"."""
        return self._joined().path_to(str(id))

    def link_stats(self) -> dict[str, LinkStats]:
        """Return the round trip, loss and queued bytes of each member that has a link, by its id."""
        return self._joined().link_stats()

    def rejected(self) -> int:
        """Return how many frames this node has dropped because of an invalid signature or seal."""
        return self._joined().rejected()

    def status(self) -> Status:
        """Return this node's id and its current problem, if any."""
        return self._joined().status()

    def neighbour(self, part: str) -> Peer | None:
        """Return the neighbour on the side `part` (`HEAD` or `TAIL`), or None if it has no link."""
        return self._joined().neighbour(part)

    def link(self, part: str) -> Link | None:
        """Return the path of the link on one side, or None if it is down."""
        return self._joined().link(part)

    def poll(self) -> NodeEvent | None:
        """Return the next event, or None if no event is waiting.

        Raise `ConnectionError` once the node has ended and all its events have been read.
        """
        event = self._joined().try_next()
        while self._server and self._server.takes(event):
            event = self._joined().try_next()
        return event

    def _join(self) -> Operation[NodeHandle]:
        if self._handle is not None:
            raise RuntimeError("a node joins only once")
        return NodeHandle.join(self._options, *self._settings)

    def _joined(self) -> NodeHandle:
        if self._handle is None:
            raise RuntimeError("the node has not joined yet: use it in a `with` statement, or call `start`")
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
            # The caller was interrupted. The node continues to leave in the background, and the
            # interpreter's exit handler waits for it.
            handle.abandon()
            raise
        note_closed(handle)

    @contextlib.contextmanager
    def _exiting(self, error: BaseException | None) -> Iterator[Operation[object]]:
        """Leave at the end of a `with` block, and report any `DeliveryError`.

        The error is only logged if it is expected, or if it would hide the block's own failure.
        """
        is_success = error is None or (isinstance(error, SystemExit) and error.code in (0, None))
        if isinstance(error, (SystemExit, GeneratorExit)):
            self._joined().release()
        elif error is not None:
            self._joined().abandon()
        try:
            with self._closing(detach=False) as closed:
                yield closed
        except DeliveryError as found:
            if is_success and not found.is_expected:
                raise
            LOG.warning("emnetchain: on leaving: %s", found)


class Node(_NodeBase):
    """A member of a room: an async context manager, and an async iterator of events.

    A member receives the reliable messages that are sent after its node was created, until it
    leaves, is removed, or has been out of reach for 30 seconds. It gets each message once, in the
    order in which the sender sent it. If a member does miss a message, it gets a `Gap`, and the
    sender's first `flush` after learning of the loss raises. There is no `Gap` if a sender crashes
    before its last messages reach anyone, or if all members that held them crash before the member
    returns.

    Keep reading events. A node with 32 MiB of unread events slows the senders down, and if it then
    reads nothing for 8 seconds, it misses messages.

    You can cancel any call. A cancelled read loses no event, and a cancelled send sends nothing,
    but a cancelled change of the room may still take effect. A change of the room that fails raises
    `RoomError`.

    The end of `async with` flushes and leaves, and raises `DeliveryError` if messages were lost. So
    does `sys.exit(0)` inside the block. A loop over the events ends once the node has left, and
    raises `ConnectionError` if it reads past `Refused`.
    """

    async def start(self) -> Node:
        """Start the node without `async with`, as in a notebook, and return it.

        End it with `leave` or `detach`. Otherwise it flushes and ends when it is garbage-collected,
        or when the interpreter exits. If it then loses messages, it logs that, and the process
        exits with code 1. A start that is cancelled has not joined, and takes no seat.
        """
        self._handle = await complete(self._join())
        if self._on_request is not None:
            self._server = RequestServer(self._handle, self._on_request)
        note_opened(self, self._handle)
        return self

    async def __aenter__(self) -> Node:  # noqa: PYI034 (Python 3.9 lacks Self)
        return await self.start()

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if _is_cancelled_by_exit(error):
            # An error raised here could not change the exit code.
            release(self._joined())
        elif not self._joined().is_inherited():
            with self._exiting(error) as closed:
                await complete(closed)

    def __aiter__(self) -> AsyncIterator[NodeEvent]:
        return self

    async def __anext__(self) -> NodeEvent:
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        handle = self._handle or self._joined()
        try:
            if self._server:
                return await self.recv()
            return handle.try_next() or await complete(handle.next())
        except Crashed:
            raise
        except ConnectionError:
            if handle.refusal():
                raise
            raise StopAsyncIteration from None

    async def recv(self) -> NodeEvent:
        """Wait for the next event.

        Raise `ConnectionError` once the node has ended and all its events have been read.
        """
        handle, server = self._joined(), self._server
        while True:
            if monotonic() > self._slice.ends_at:
                await self._slice.renew()
            if not server:
                return handle.try_next() or await complete(handle.next())
            if not server.takes(event := await server.next_event()):
                return event

    async def joined(self) -> str:
        """Wait until the service has accepted this node, and return its id."""
        return await complete(self._joined().joined())

    async def linked(self) -> None:
        """Wait until a link to a neighbour is up. A node that is alone waits for a second node."""
        await complete(self._joined().linked())

    async def broadcast(self, data: Data, *, reliable: bool = True) -> None:
        """Send up to 16 MiB to every other member. Wait while the send buffer is full.

        With `reliable=False` the call never waits, and the message holds at most 1,180 bytes and
        may be lost or reordered.
        """
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        if waiting := (self._handle or self._joined()).send(None, data, reliable):
            await complete(waiting)

    async def send_to(self, id: str, data: Data, *, reliable: bool = True) -> None:
        """Like `broadcast`, but send privately to one member, which may be this node.

        Each recipient has its own send buffer, so a slow member delays only the sends to it.
        """
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        # Convert to `str`, because the native call treats None as a broadcast.
        if waiting := (self._handle or self._joined()).send(str(id), data, reliable):
            await complete(waiting)

    async def request(self, id: str, data: Data, *, timeout: float = REQUEST_TIMEOUT) -> bytes:
        """Send up to 16 MiB to a member, and return its answer or raise `RequestError`.

        The request keeps its order among this node's messages, and is handled at most once.
        `timeout` is up to 3,600 seconds. A call that you cancel may still be handled.
        """
        return await complete(self._joined().call(str(id), data, timeout))

    async def respond(self, request: Request, data: Data = b"") -> None:
        """Answer a `Request`. A second answer is dropped, and so is one after the timeout."""
        if waiting := self._joined().respond((request.sender, request.number), data, None):
            await complete(waiting)

    async def reject(self, request: Request, reason: str) -> None:
        """Like `respond`, but the call fails with the first 256 bytes of `reason`."""
        if waiting := self._joined().respond((request.sender, request.number), b"", str(reason)):
            await complete(waiting)

    async def send_to_neighbour(self, part: str, data: Data) -> None:
        """Send up to 1,200 bytes reliably to the neighbour on one side."""
        if monotonic() > self._slice.ends_at:
            await self._slice.renew()
        if waiting := self._joined().send_to_neighbour(part, data):
            await complete(waiting)

    async def flush(self) -> None:
        """Wait until every recipient that is present has the reliable messages sent so far.

        Raise `DeliveryError` if that cannot be confirmed. Each loss is reported once, so the next
        flush can succeed.
        """
        await complete(self._joined().flush())

    async def flush_to(self, id: str) -> None:
        """Like `flush`, for the `send_to` messages to one member. Other members do not delay it.

        The next `flush`, or leaving, reports the same loss again.
        """
        await complete(self._joined().flush_to(str(id)))

    async def members(self) -> list[Member]:
        """Return the members in the order in which they joined, or raise `MembersError`.

        With `watch_members`, the result comes from the node's own copy of the list, which may
        already reflect events that you have not read.
        Otherwise each call asks the service.
        """
        return await complete(self._joined().members())

    async def host(self) -> Host:
        """Return the host, which is the oldest member, and its epoch."""
        return await complete(self._joined().host())

    async def set_access_token(self, token: str) -> None:
        """Replace the access token, for the next time that the node connects."""
        await complete(self._joined().set_access_token(token))

    async def set_data(self, data: str) -> None:
        """Replace this node's `Member.data` (up to 256 bytes), without rejoining the room.

        Once the call has returned, `members` has the new data.
        """
        await complete(self._joined().set_data(data))

    async def state(self) -> State:
        """Return the room's state."""
        return await complete(self._joined().state())

    async def set_state(self, data: Data, *, epoch: int, version: int) -> int:
        """As the host, replace the room's state (up to 16 KiB), and return its new version.

        `epoch` comes from the `Host` event that named this node, and `version` from the last
        `State` that it has read. The call raises `RoomError` if either is out of date. With the
        grant `write`, any member may call it, and `epoch` is ignored.
        """
        return await complete(self._joined().set_state(data, epoch, version))

    async def remove_member(self, id: str, reason: str = "", *, ban: float = 600) -> None:
        """As the host or a moderator, remove a member and ban it for `ban` seconds.

        All other nodes of the same user are removed too. Each gets `Refused`, with the `reason`.
        Without access tokens, a node can evade the ban by joining with a new secret.
        """
        await complete(self._joined().remove_member(str(id), reason, ban))

    async def set_closed(self, is_closed: bool = True) -> None:
        """As the host or a moderator, close the room to newcomers, or open it.

        A member that has lost its connection can still return to a closed room.
        """
        await complete(self._joined().set_closed(bool(is_closed)))

    async def is_closed(self) -> bool:
        """Return whether the room is closed to newcomers. Each call asks the service."""
        return await complete(self._joined().is_closed())

    async def leave(self) -> None:
        """Flush, and leave the room. Unread events are discarded.

        If the flush fails, the node still leaves, and then `DeliveryError` is raised.
        """
        with self._closing(detach=False) as closed:
            await complete(closed)

    async def detach(self) -> None:
        """Like `leave`, but a later node with the same `secret_file` resumes with this id."""
        with self._closing(detach=True) as closed:
            await complete(closed)


class BlockingNode(_NodeBase):
    """A `Node` without asyncio: a context manager, and an iterator of events.

    Any thread may use it, and Ctrl-C interrupts its calls. A call that exceeds its `timeout`, in
    seconds, raises `TimeoutError` with the cause, and has sent nothing. A game loop calls `poll`
    until that returns None, and sends with `reliable=False` or `timeout=0`.
    """

    def start(self) -> BlockingNode:
        """Start the node without `with`, as in a GUI, and return it. See `Node.start`."""
        self._handle = block_on(self._join())
        note_opened(self, self._handle)
        return self

    def __enter__(self) -> BlockingNode:  # noqa: PYI034 (Python 3.9 lacks Self)
        return self.start()

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if not self._joined().is_inherited():
            with self._exiting(error) as closed:
                block_on(closed)

    def __iter__(self) -> Iterator[NodeEvent]:
        return self

    def __next__(self) -> NodeEvent:
        handle = self._handle or self._joined()
        try:
            return handle.try_next() or block_on(handle.next())
        except Crashed:
            raise
        except ConnectionError:
            if handle.refusal():
                raise
            raise StopIteration from None

    def recv(self, timeout: float | None = None) -> NodeEvent | None:
        """Wait for the next event, and return None if the timeout expires.

        Raise `ConnectionError` once the node has ended and all its events have been read.
        """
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

    def request(self, id: str, data: Data, *, timeout: float = REQUEST_TIMEOUT) -> bytes:
        """See `Node.request`. Its timeout raises `RequestError`."""
        return block_on(self._joined().call(str(id), data, timeout))

    def respond(self, request: Request, data: Data = b"", *, timeout: float | None = None) -> None:
        """See `Node.respond`."""
        if waiting := self._joined().respond((request.sender, request.number), data, None):
            block_on(waiting, timeout)

    def reject(self, request: Request, reason: str, *, timeout: float | None = None) -> None:
        """See `Node.reject`."""
        if waiting := self._joined().respond((request.sender, request.number), b"", str(reason)):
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

    def is_closed(self, timeout: float | None = None) -> bool:
        """See `Node.is_closed`."""
        return block_on(self._joined().is_closed(), timeout)

    def leave(self) -> None:
        """See `Node.leave`."""
        with self._closing(detach=False) as closed:
            block_on(closed)

    def detach(self) -> None:
        """See `Node.detach`."""
        with self._closing(detach=True) as closed:
            block_on(closed)
