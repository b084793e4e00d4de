"""A node of a chain: one call joins, and the node stays in its chain by itself.

    import asyncio, emnetchain

    async def main():
        async with emnetchain.join("emnet://chain.example") as chain:
            await chain.broadcast(b"hello, all")
            async for event in chain:
                print(event)

    asyncio.run(main())

A node has two sides: its *tail* faces the neighbour that joined before it, its *head* the one that
joined after it. When a neighbour leaves or crashes, the next one takes its place. The service may be
restarted, or be gone for hours: the links between nodes do not depend on it. It may be the original
EMNetChain, too; names, ids and errors are only known from one that speaks protocol 2.

A program that is to be the same node when it starts again keeps its secret in a file:
`emnetchain.join(url, name="ada", secret_file="ada.secret")`, and ends with `await chain.detach()`.

Messages are not encrypted. Neighbours prove them to each other by keys that the service tells them,
unless one of the two speaks the legacy protocol; every node can read and change what it passes on.
Encrypt and sign what needs it. `emnets://` in the URL protects the way to the service.

This is one file for Python 3.9 or later, without other packages. README.md beside it has the bytes.
"""

from __future__ import annotations

import asyncio
import base64
import collections
import contextlib
import functools
import hmac
import ipaddress
import json
import math
import os
import random
import re
import secrets
import select
import socket
import ssl
import string
import struct
import threading
import time
from dataclasses import dataclass, field
from typing import Any, AsyncIterator, Callable, Deque, Dict, List, Optional, Set, Tuple, Union
from urllib.parse import unquote

__all__ = [
    "HEAD", "TAIL", "MESSAGE_BYTES_MAX", "Broadcast", "Chain", "Down", "Event", "Message", "Missed",
    "NoNeighbour", "Peer", "Refused", "Status", "Undelivered", "Up", "join", "plain",
]

HEAD = "head"
TAIL = "tail"
#: A message fits into the smallest packet that every IPv6 link carries.
MESSAGE_BYTES_MAX = 1200

Address = Tuple[str, int]
#: A message, and for one to the whole chain its origin and its number there.
Parcel = Tuple[Optional[Tuple[int, int]], bytes]


@dataclass(frozen=True)
class Peer:
    """A neighbour, with what it says of itself. Of a legacy one only the address is known."""

    address: Address
    #: Its id at the service. A neighbour that moves, or starts again with its secret, keeps it.
    id: str = ""
    name: str = ""
    data: str = ""
    _key: str = field(default="", repr=False)

    def __str__(self) -> str:
        return f"{self.name} ({_text(self.address)})" if self.name else _text(self.address)


@dataclass(frozen=True)
class Up:
    """One side has a neighbour, and it answers."""

    part: str
    peer: Peer


@dataclass(frozen=True)
class Down:
    """A side has lost its neighbour; the node asks for the next one by itself."""

    part: str
    why: str


@dataclass(frozen=True)
class Message:
    """A neighbour sent this to this node; answer with `send(event.part, ...)`."""

    part: str
    data: bytes


@dataclass(frozen=True)
class Broadcast:
    """A node sent this to the whole chain. It has been passed on already."""

    part: str
    data: bytes


@dataclass(frozen=True)
class Status:
    """The service has taken the node in (no trouble), or cannot. Links stay as they are.

    A trouble that ends in `(UNREACHABLE)` or `(UNDELIVERED)` is a warning about a neighbour or about
    messages. Another `Status` follows it with the state of the service, if that is known.
    """

    trouble: Optional[str]
    #: The id of this node at the service, if it speaks protocol 2.
    id: str = ""


@dataclass(frozen=True)
class Refused:
    """The service refuses this node for good: the last event. The text says the way out."""

    code: str
    field: str
    text: str


@dataclass(frozen=True)
class Missed:
    """The program was too slow: this many of the oldest events have made room."""

    count: int


Event = Union[Up, Down, Message, Broadcast, Status, Refused, Missed]


class NoNeighbour(ConnectionError):
    """This side has no neighbour now: wait for `Up`, or send reliably."""


class Undelivered(ConnectionError):
    """`flush` found that `count` messages were dropped without being acknowledged."""

    def __init__(self, text: str, count: int = 0) -> None:
        super().__init__(text)
        self.count = count


def join(
    url: str,
    *,
    name: str = "",
    data: str = "",
    token: str = "",
    secret_file: Optional[str] = None,
    ca: Optional[str] = None,
) -> Chain:
    """Return a node for `async with`, which joins the chain of a service as its newest node.

    The URL is `emnet://HOST[:PORT][/CHAIN][?dis=[HOST]:PORT][&udp=[HOST]:PORT]`: the chain server
    (8081), the repair server (the port below; only the legacy protocol needs it) and the server that
    tells public addresses (3478). `emnets://` speaks protocol 2 over TLS and nothing else;
    `emnet+seed://` nothing but the legacy protocol.

    `name` (32 bytes) and `data` (256) are for the neighbours. `token` is what the operator of a
    chain gives to its clients. With `secret_file`, which is made if it is not there, a program that
    starts again takes its place again. `ca` is a file with the certificates of the authorities that
    may vouch for the service, in the place of the system's.
    """
    return Chain(url, {"token": token, "name": name, "data": data}, secret_file, ca)


# --- times, in seconds; src/client/ has the reason for each -----------------------------------

_HELLO_EVERY, _ASK_AGAIN_AFTER, _UNANSWERED_MAX = 0.75, 0.25, 5
#: Behind more hellos in a row without an answer, messages that may be lost are held back until one
#: comes. If they are more than the neighbour can take, they take the room of the next hello, too.
_VAIN_MAX = 3
_GREET_AGAIN_AFTER, _UNGREETED_MAX, _ALIVE_FOR = 0.1, 40, 10.0
_LOOK_EVERY, _PROBE_AGAIN_AFTER, _PROBES_MAX = 15.0, 0.25, 7
_JOIN_AGAIN_AFTER = _GOOD_AFTER = _STUCK_AFTER = 10.0
_REPAIR_TIME, _WAIT_MAX = 5.0, 15.0
_HELLO_MAX, _WELCOME_MAX, _PONG_MAX, _BYE_MAX = 2.0, 10.0, 5.0, 1.0
_LOST_EVERY, _TIME_MAX = 2.0, 3600.0
_ON_THE_WAY_MAX, _WAITING_MAX, _EVENTS_MAX, _ORIGINS_MAX = 32, 128, 1024, 256
_NUMBERS = 1 << 32
#: The delay between two reflectors, and until the node goes on with an unconfirmed address.
_STUN_STAGGER, _STUN_FALLBACK = 0.1, 1.0
#: How long a connection attempt runs alone at each step before HELLO, and after HELLO.
_CONNECT_STAGGER, _WELCOME_STAGGER = 0.25, 0.75
_CONNECT_TIMEOUT, _DNS_SLOW, _LINGER = 2.0, 2.0, 2.0
#: A backlog of unread events pauses the neighbours, for less than their `_STUCK_AFTER`.
_EVENTS_HIGH, _READER_TIMEOUT = _EVENTS_MAX - 64, 8.0
_DROP_REPORT_EVERY, _UNREACHABLE_REPORT_EVERY = 5.0, 60.0
_ADDRESSES_MAX, _SEQ_JUMPS_MAX, _SEND_BACKLOG_MAX = 32, 3, 4096
#: A node that has just lost its last link may be offline, and uses short timers for a while.
_ISOLATED_FOR, _ISOLATED_PONG_TIMEOUT, _ISOLATED_DOUBLINGS = 30.0, 1.5, 3
_PORT_HINT = "the URL names the port of -chain-addr, usually 8081"


@dataclass
class _Queued:
    """A reliable message. Both sides share one for a broadcast, so that a loss counts once."""

    parcel: Parcel
    #: How many send windows hold it.
    copies: int = 0
    #: Whether any node other than its origin has it.
    is_received: bool = False
    is_lost: bool = False
    queued_at: float = field(default_factory=time.monotonic)


class _SendWindow:
    """Messages that a neighbour has not acknowledged; when it is lost, they wait for the next."""

    def __init__(self, on_drop: Callable[[_Queued], None]) -> None:
        self.waiting: Deque[_Queued] = collections.deque()
        self.acknowledged_at = 0.0
        self._on_drop = on_drop
        self.restart()

    def restart(self) -> None:
        self.first = self.sent = self.repeats = 0
        self.repeat_at: Optional[float] = None
        self.moved_at = 0.0

    def push(self, message: _Queued) -> None:
        if len(self.waiting) >= _WAITING_MAX:
            self._drop_oldest()
        message.copies += 1
        self.waiting.append(message)

    def expires_at(self) -> float:
        """Time spent behind a slow neighbour does not count as waiting for one."""
        if not self.waiting:
            return math.inf
        return max(self.waiting[0].queued_at, self.acknowledged_at) + _WAIT_MAX

    def expire(self, now: float) -> None:
        while self.waiting and self.expires_at() <= now:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        message = self.waiting.popleft()
        message.copies -= 1
        self._on_drop(message)

    def acknowledge(self, following: int, now: float, round_trip: float) -> None:
        count = (following - self.first) % _NUMBERS
        if 0 < count <= self.sent:
            for _ in range(count):
                self.waiting.popleft().is_received = True
            self.acknowledged_at = now
            self.first, self.sent, self.repeats, self.moved_at = following, self.sent - count, 0, now
            self.repeat_at = now + self._pause(round_trip) if self.sent else None

    def due(self, now: float, round_trip: float) -> List[Tuple[int, Parcel]]:
        due = []
        if self.repeat_at is not None and self.repeat_at <= now:
            due.append((self.first, self.waiting[0].parcel))
            self.repeats += 1
            self.repeat_at = now + self._pause(round_trip)
        while self.sent < min(len(self.waiting), _ON_THE_WAY_MAX):
            if self.sent == 0:
                self.moved_at, self.repeat_at = now, now + self._pause(round_trip)
            due.append(((self.first + self.sent) % _NUMBERS, self.waiting[self.sent].parcel))
            self.sent += 1
        return due

    def is_stuck(self, now: float) -> bool:
        return self.sent > 0 and now - self.moved_at >= _STUCK_AFTER

    def _pause(self, round_trip: float) -> float:
        return float(min(2.0, max(0.1, 2 * round_trip) * 2 ** min(self.repeats, 8)))


class _Seen:
    """Numbers, of which each counts once if it is less than 64 behind the highest."""

    def __init__(self) -> None:
        self._highest, self._latest = -1, 0

    def take(self, number: int) -> bool:
        ahead = number - self._highest
        if ahead > 0:
            self._highest = number
            self._latest = (self._latest << min(ahead, 64) | 1) & 2**64 - 1
            return True
        bit = 1 << -ahead if ahead > -64 else 0
        is_new = bit & ~self._latest != 0
        self._latest |= bit
        return is_new


class _Key:
    """What a node proves itself to its neighbours by: X25519 (RFC 7748, section 5)."""

    _PRIME = 2**255 - 19

    def __init__(self, secret: bytes) -> None:
        self._secret = int.from_bytes(secret, "little") >> 3 << 3 & 2**255 - 1 | 2**254
        #: The part for the neighbours.
        self.public = _base64(self._times(9))

    def share(self, public: str) -> bytes:
        """Return the secret that both ends make of each other's key; nothing if that is none."""
        if not re.fullmatch("[A-Za-z0-9_-]{43}", public):
            return b""
        point = base64.urlsafe_b64decode(public + "=")
        if _base64(point) != public:
            return b""
        shared = self._times(int.from_bytes(point, "little") & 2**255 - 1)
        if hmac.compare_digest(shared, bytes(32)):
            raise ValueError("its key is a low-order point, which authenticates nothing")
        return shared

    def _times(self, x: int) -> bytes:
        prime, swapped = self._PRIME, 0
        # Python's integers are not constant-time. Random projective coordinates keep a peer from
        # choosing the operands whose timing it observes.
        blinds = [1 + secrets.randbelow(prime - 1) for _ in range(2)]
        one, other = (blinds[0], 0), (x * blinds[1] % prime, blinds[1])
        for place in reversed(range(255)):
            bit = self._secret >> place & 1
            pair, swap = (one, other), bit ^ swapped
            one, other, swapped = pair[swap], pair[1 - swap], bit
            a, b = one[0] + one[1], one[0] - one[1]
            c, d = (other[0] - other[1]) * a, (other[0] + other[1]) * b
            a, b = a * a % prime, b * b % prime
            one = a * b % prime, (a - b) * (a + 121665 * (a - b)) % prime
            other = (c + d) ** 2 % prime, x * (c - d) ** 2 % prime
        if swapped:
            one = other
        return (one[0] * pow(one[1], prime - 2, prime) % prime).to_bytes(32, "little")


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class _Partner:
    """The neighbour that the service named for one side."""

    def __init__(self, peer: Peer, key: _Key, now: float) -> None:
        self.peer = peer
        #: Where datagrams go: the announced address, unless `accepts` found a better one.
        self.route = peer.address
        shared = key.share(peer._key)
        #: What this node proves by, and what its neighbour does; nothing if that one has no key.
        self.proves = [shared + by.encode() for by in (key.public, peer._key)] if shared else []
        self.mine = secrets.randbits(64) | 1
        self.tag = 0  # the neighbour's; 0 until it has proved that it reads what we send
        self.leave_id = b""
        self.round_trip = 0.0
        self.since = self.said_at = self.hello_at = now
        self.unanswered = 0
        self.next = 0
        self.early: Dict[int, Parcel] = {}
        #: Messages that may be lost: how many we have sent, and which of its came.
        self.sent = 0
        self.seen = _Seen()
        #: The time in our last hello, in the latest one that it has answered, and in its last hello.
        self.stamp, self.answered, self.greeted = 0, -1, -1
        #: When no word counts as a sign of life any more, unless it answers a later hello.
        self.alive_until = now + _ALIVE_FOR
        self.counted_at = 0.0
        #: Hellos since the last one that was answered.
        self.in_vain = 0

    def accepts(self, sender: Address) -> bool:
        """Return whether the neighbour's datagrams may come from this address.

        A node that joined over loopback has another source address towards the LAN, and the reverse.
        Only authentication can tell that it is the same node.
        """
        announced = self.peer.address
        return sender == announced or (
            bool(self.proves)
            and sender[1] == announced[1]
            and _is_loopback(sender[0]) != _is_loopback(announced[0])
        )

    def hear(self) -> None:
        """Take something new for a sign of life, unless it may have been held back on the way."""
        if time.monotonic() < self.alive_until:
            self.unanswered = 0
            if not self.in_vain:
                self.hello_at = self.said_at + _HELLO_EVERY

    def is_pressed(self) -> bool:
        """Whether the neighbour seems to get more than it can take."""
        return self.in_vain > _VAIN_MAX

    def next_stamp(self) -> int:
        self.stamp = max(self.stamp + 1, int(time.monotonic() * 1e6))
        return self.stamp

    def close(self, kind: bytes, tag: int, content: bytes) -> bytes:
        """Return a datagram; if both nodes have keys, a proof stands in the place of the tag."""
        place = struct.pack(">Q", tag)
        if self.proves:
            place = _prove(self.proves[0], self.mine, kind + place + content)
        return kind + place + content

    def open(self, data: bytes) -> Optional[int]:
        """Return the tag in a datagram, or None if it is not the neighbour's."""
        if not self.proves:
            return int.from_bytes(data[1:9], "big")
        for tag in (self.mine, 0):
            plain = data[:1] + struct.pack(">Q", tag) + data[9:]
            if hmac.compare_digest(_prove(self.proves[1], self.tag, plain), data[1:9]):
                return tag
        return None

    def is_new(self, kind: bytes, tag: int, stamp: int) -> bool:
        """Return whether a greeting is not one that was repeated on the way."""
        if kind == b"!":  # with our own clock
            if not self.answered < stamp <= self.stamp:
                return False
            self.answered, self.in_vain = stamp, 0
            self.alive_until = stamp / 1e6 + _ALIVE_FOR
            return True
        if self.tag not in (0, tag) or stamp <= self.greeted:
            return False  # one with another tag may be of an older link
        self.greeted = stamp
        return True


def _prove(key: bytes, sender: int, datagram: bytes) -> bytes:
    """Return what stands in the place of the tag. A greeting has the sender's tag in it."""
    sender = 0 if datagram[:1] in b"?!" else sender
    return hmac.digest(key, datagram + struct.pack(">Q", sender), "sha256")[:8]


@dataclass
class _Line:
    """One kind of call to the service, and when the next one may be made."""

    task: Optional[asyncio.Task[None]] = None
    writer: Optional[asyncio.StreamWriter] = None
    asked_at: float = 0.0  # since when the service has had the question; 0 before
    attempts: int = 0
    not_before: float = 0.0

    def is_free(self, now: float) -> bool:
        return self.task is None and self.not_before <= now

    def begin(self, task: asyncio.Task[None], now: float) -> None:
        self.not_before = now + random.random() * min(10.0, 0.25 * 2 ** min(self.attempts, 16))
        self.task, self.asked_at, self.attempts = task, 0.0, self.attempts + 1

    def end(self, now: float) -> None:
        """End the call, also if the service has not hung up."""
        self._hang_up()
        asked_at, self.asked_at = self.asked_at, 0.0
        if asked_at and now - asked_at >= _GOOD_AFTER:
            self.attempts, self.not_before = 0, now + random.random()

    def reset(self) -> None:
        self._hang_up()
        self.asked_at, self.attempts, self.not_before = 0.0, 0, 0.0

    def say(self, **words: Any) -> None:
        if self.writer is not None:
            self.writer.write(json.dumps(words, separators=(",", ":")).encode() + b"\n")

    def _hang_up(self) -> None:
        task, self.task, self.writer = self.task, None, None
        if task is not None:
            task.cancel()


@dataclass
class _Talk:
    """The session of protocol 2, and what stays of it from call to call."""

    #: The fields of a CONNECT that stay the same, and its number, which rises over restarts too.
    card: str
    seq: int
    #: Whether the service speaks protocol 2, as far as is known.
    is_spoken: bool = False
    #: Of the present call: "", "reached", "greeted" (HELLO) and "welcome".
    stage: str = ""
    was_welcome: bool = False
    #: Further addresses of the service, as it says.
    servers: List[Address] = field(default_factory=list)
    reflectors: List[Address] = field(default_factory=list)
    #: Over how many connections the present `seq` was sent, and how often TAKEN_OVER raised it.
    copies: int = 0
    seq_jumps: int = 0
    #: Multiplies the handshake timeouts. It grows when they expire, so that slow paths succeed.
    slowness: float = 1.0
    ping_every: float = 1.0
    ping_at: float = 0.0
    #: When the service should have said something; 0 if it owes nothing.
    answer_by: float = 0.0
    #: When to go to another instance, because this one stops; and the call to that one.
    move_at: float = 0.0
    before: Optional[_Line] = None

    def is_greeted(self) -> bool:
        return self.stage in ("greeted", "welcome")

    def connect(self, sockets: str) -> bytes:
        self.seq, self.move_at = self.seq + 1, 0.0
        fields = f'{sockets},"v":2,"seq":{self.seq},"caps":["probe"]{self.card}'
        return f'{{"msg":"CONNECT",{fields}}}\n'.encode()


@dataclass
class _Probe:
    """One STUN transaction, sent to every reflector in turn until one answers."""

    transaction: bytes = field(default_factory=lambda: secrets.token_bytes(12))
    #: For each reflector that was asked: how often, and when to retransmit.
    asked: Dict[Address, Tuple[int, float]] = field(default_factory=dict)
    not_before: float = 0.0
    fallback_at: float = 0.0

    def restart(self, reflectors: List[Address], now: float) -> None:
        """Reset the backoff. The transaction stays, so that late answers count."""
        self.asked = {at: (0, 0.0) for at in reflectors if at in self.asked}
        self.fallback_at = now + _STUN_FALLBACK

    def send_at(self, reflectors: List[Address]) -> float:
        return max(self.not_before, min(map(self._due_at, reflectors), default=math.inf))

    def poll(
        self, reflectors: List[Address], trusted: Optional[Address], now: float
    ) -> Optional[Address]:
        """Return the reflector to send a request to now, if any."""
        if now < self.send_at(reflectors):
            return None
        to = min(reflectors, key=lambda at: (self._due_at(at), at != trusted))
        count = self.asked.get(to, (0, 0.0))[0] + 1
        pause = _PROBE_AGAIN_AFTER * 2 ** min(count - 1, 4) * random.uniform(0.75, 1.25)
        self.asked[to] = count, now + pause if count < _PROBES_MAX else math.inf
        # Another reflector may see another mapping, so the last one to answer gets a head start.
        self.not_before = now + _STUN_STAGGER * (5 if to == trusted else 1)
        return to

    def _due_at(self, reflector: Address) -> float:
        return self.asked.get(reflector, (0, 0.0))[1]


@dataclass
class _Side:
    """One of the node's two sockets, with its neighbour or the question for one."""

    part: str
    transport: _UdpSocket
    outgoing: _SendWindow
    partner: Optional[_Partner] = None
    #: The id to ask with; without a partner and this, the side joins by CONNECT.
    lost: Optional[str] = None
    #: When a neighbour that was lost should have been replaced: until then no message is given up.
    replaced_by: float = 0.0
    #: Messages queued before this time were meant for nodes beyond a lost neighbour.
    gap_until: float = 0.0
    #: Whether the service says that the chain ends here.
    is_end: bool = False
    #: Whether the service knows of no live node beyond the gap, as after a crash of the first one.
    #: Broadcasts dropped meanwhile count as lost only if a node turns out to be there.
    may_be_end: bool = False
    maybe_lost: int = 0
    #: The neighbour last reported as unreachable, and when; None once a link is up.
    unreachable: Optional[Tuple[Address, float]] = None
    line: _Line = field(default_factory=_Line)
    #: The number of the last word on this side, and whether the present call has yet to say one.
    link: int = 0
    awaits_word: bool = False
    #: Before that, no further partner is reported as lost.
    lost_again_at: float = 0.0
    address: Optional[Address] = None
    probe: Optional[_Probe] = None
    #: The address that the reflector has told as a text.
    told: Optional[Address] = None
    #: Whether an answer by STUN told the address. No text replaces it then.
    is_proven: bool = False
    trusted: Optional[Address] = None

    def is_up(self) -> bool:
        return self.partner is not None and self.partner.tag != 0

    def expects_link(self) -> bool:
        """Return whether a link is up or about to be, so that senders should wait for it."""
        failed = self.unreachable[0] if self.unreachable else None
        is_greeting = self.partner is not None and self.partner.peer.address != failed
        is_repairing = not self.is_end and time.monotonic() < self.replaced_by
        return self.is_up() or is_greeting or is_repairing

    def has_room(self) -> bool:
        return len(self.outgoing.waiting) < _WAITING_MAX or not self.expects_link()

    def owes(self, message: _Queued) -> bool:
        """Return whether a node on this side would miss the message. At a chain's end none does."""
        if self.is_end or self.is_up():
            return not self.is_end
        is_for_partner = self.partner is not None and message.queued_at >= self.partner.since
        is_for_gap = message.queued_at < self.gap_until and not self.may_be_end
        return is_for_partner or is_for_gap or self.unreachable is not None

    def port(self) -> int:
        return self.transport.port


class _UdpSocket:
    """A UDP socket that keeps receiving after errors.

    Windows reports ICMP "port unreachable" as a receive error, after which asyncio's own datagram
    transport never reads again (python/cpython#91227).
    """

    def __init__(self, family: int, on_datagram: Callable[[Address, bytes], None]) -> None:
        self._loop, self._on_datagram = asyncio.get_running_loop(), on_datagram
        self._backlog: Deque[Tuple[bytes, Address]] = collections.deque()
        self._drained, self._is_closed = threading.Event(), False
        self._socket = socket.socket(family, socket.SOCK_DGRAM)
        try:
            self._socket.setblocking(False)
            self._socket.bind(("", 0))
        except OSError:
            self._socket.close()
            raise
        self.port: int = self._socket.getsockname()[1]
        try:
            self._loop.add_reader(self._socket, self._drain)
        except NotImplementedError:
            threading.Thread(target=self._watch, name="emnetchain-udp", daemon=True).start()

    def sendto(self, data: bytes, to: Address) -> None:
        if len(self._backlog) < _SEND_BACKLOG_MAX:
            self._backlog.append((data, to))
            if len(self._backlog) == 1:
                self._send_backlog()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            with contextlib.suppress(NotImplementedError):
                self._loop.remove_reader(self._socket)
            self._socket.close()
            self._drained.set()

    def _send_backlog(self) -> None:
        while self._backlog:
            try:
                self._socket.sendto(*self._backlog[0])
            except BlockingIOError:
                self._loop.call_later(0.001, self._send_backlog)
                return
            except OSError:
                pass  # the same as packet loss, which timeouts detect and report
            self._backlog.popleft()

    def _drain(self) -> None:
        try:
            for _ in range(16):  # bounded, so that a flood cannot starve the event loop
                try:
                    data, sender = self._socket.recvfrom(2048)
                except BlockingIOError:
                    break
                except OSError:
                    continue
                self._on_datagram(_canonical(sender), data)
        finally:
            self._drained.set()

    def _watch(self) -> None:
        """Stand in for `add_reader`, which the proactor event loop lacks."""
        # These errors mean that the socket or the loop was closed meanwhile.
        with contextlib.suppress(OSError, ValueError, RuntimeError):
            while not self._is_closed:
                self._drained.clear()
                if select.select([self._socket], [], [], 0.25)[0]:
                    self._loop.call_soon_threadsafe(self._drain)
                    self._drained.wait()


class _Resolver:
    """Looks names up in the background. The last answer stays valid while DNS is slow or down."""

    def __init__(self, on_answer: Callable[[], None]) -> None:
        self._on_answer = on_answer
        self._found: Dict[str, List[str]] = {}
        self._lookups: Dict[str, asyncio.Task[None]] = {}
        self.errors: Dict[str, Exception] = {}

    def refresh(self, hosts: Set[str]) -> None:
        """Look these hosts up again, and forget all others."""
        self._found = {host: ips for host, ips in self._found.items() if host in hosts}
        self.errors = {host: error for host, error in self.errors.items() if host in hosts}
        for host in self._lookups.keys() - hosts:
            self._lookups.pop(host).cancel()
        for host in hosts - self._lookups.keys():
            try:
                self._found[host] = [str(ipaddress.ip_address(host))]
            except ValueError:
                self._lookups[host] = asyncio.ensure_future(self._look_up(host))

    def addresses(self, at: Address, family: int) -> List[Address]:
        ips = self._found.get(at[0], [])
        return [(ip, at[1]) for ip in ips if (":" in ip) == (family == socket.AF_INET6)]

    async def wait(self, host: str) -> bool:
        """Wait for a host's first answer or error; return False if that is slow."""
        if host in self._found or host not in self._lookups:
            return True
        done, _ = await asyncio.wait([self._lookups[host]], timeout=_DNS_SLOW)
        return bool(done)

    async def _look_up(self, host: str) -> None:
        try:
            ips = list({at[0] for _, at in await _resolve((host, 0))})
            self._found[host] = random.sample(ips, min(len(ips), _ADDRESSES_MAX))
            self.errors.pop(host, None)
        except (OSError, ValueError) as error:
            self.errors[host] = error
        self._lookups.pop(host, None)
        self._on_answer()


class _HandshakeFailed(Exception):
    """An instance did not take the node in. `after` is the delay that it asks for."""

    def __init__(self, trouble: str, after: float = 0.0) -> None:
        super().__init__(trouble)
        self.after = after


@dataclass
class _Attempt:
    """A connection to one instance, until it is known whether that one serves."""

    at: Address
    #: The name that its certificate must be for.
    host: str
    #: 0 while connecting, 1 when TCP is up, 2 after HELLO; and since when.
    step: int = 0
    since: float = field(default_factory=time.monotonic)
    streams: Optional[Tuple[asyncio.StreamReader, asyncio.StreamWriter]] = None
    received: bytes = b""

    def alone_until(self) -> float:
        return self.since + (_WELCOME_STAGGER if self.step == 2 else _CONNECT_STAGGER)

    def close(self) -> None:
        if self.streams is not None:
            _disconnect(self.streams[1])


class _Race:
    """Staggered handshakes with all instances, in the manner of RFC 8305; the first verdict wins.

    All attempts carry one `seq`. The service accepts it once, so a loser can never take the session
    over, however late a frozen instance passes it on.

    An original server says nothing until it has a neighbour to name. While the service may be one,
    silent connections stay open and the other addresses are retried, so any later HELLO counts.
    """

    def __init__(self, chain: Chain, request: bytes) -> None:
        self._node, self._talk, self._request = chain, chain._talk, request
        self._service = _text(chain._chain)
        self._running: Dict[asyncio.Task[Dict[str, Any]], _Attempt] = {}
        #: For each address that failed: how often, and when to retry.
        self._failed: Dict[Address, Tuple[int, float]] = {}
        #: The failure of the attempt that got furthest, which explains the most.
        self._failure, self._failure_step = _HandshakeFailed(f"{self._service}: no address"), -1
        #: An attempt that got TAKEN_OVER, and how long another one may take to bring the WELCOME.
        self._duplicate: Optional[_Attempt] = None
        self._ends_at = math.inf
        self._refresh_at = 0.0

    async def run(self) -> _Attempt:
        """Return the attempt that got a verdict, or raise `_HandshakeFailed`."""
        self._talk.copies, wake = 0, self._node._race_wake
        try:
            while True:
                wake.clear()
                now = time.monotonic()
                winner = self._collect(now)
                if winner is not None:
                    return winner
                if self._refresh_at <= now:
                    self._refresh_at = now + _LOOK_EVERY
                    self._node._refresh_names()
                times = [self._ends_at if self._duplicate else self._start_next(now)]
                times += [self._refresh_at, *map(self._deadline, self._running.values())]
                await _wait_for_event(wake, min(at for at in times if at > now) - now)
        finally:
            for task, attempt in self._running.items():
                task.cancel()
                attempt.close()

    def _deadline(self, attempt: _Attempt) -> float:
        slowness = self._talk.slowness
        timeouts = _CONNECT_TIMEOUT * slowness, _HELLO_MAX * slowness, _WELCOME_MAX
        return attempt.since + timeouts[attempt.step]

    def _collect(self, now: float) -> Optional[_Attempt]:
        """Handle attempts that finished or timed out; return the winner if there is one."""
        for task, attempt in list(self._running.items()):
            try:
                if not task.done():
                    if self._deadline(attempt) <= now:
                        self._handle_timeout(attempt)
                    continue
                if task.result().get("code") != "TAKEN_OVER":
                    return self._running.pop(task)
                self._duplicate = attempt
                self._ends_at = min(self._ends_at, now + _WELCOME_STAGGER * self._talk.slowness)
            except _HandshakeFailed as failure:
                count = self._failed.get(attempt.at, (0, 0.0))[0] + 1
                pause = min(10.0, 0.25 * 2 ** min(count, 6)) * random.uniform(0.5, 1.0)
                self._failed[attempt.at] = count, now + max(pause, failure.after)
                if attempt.step > self._failure_step:
                    self._failure, self._failure_step = failure, attempt.step
            task.cancel()
            self._running.pop(task).close()
        if self._ends_at <= now:
            self._slow_down()
        return self._duplicate if self._ends_at <= now or not self._running else None

    def _slow_down(self) -> None:
        self._talk.slowness = min(4.0, self._talk.slowness * 1.5)

    def _handle_timeout(self, attempt: _Attempt) -> None:
        node, at = self._node, self._service
        if attempt.step == 0:
            trouble = f"{at}: no answer; see that the service runs there: {_PORT_HINT}"
        elif self._talk.is_spoken:
            trouble = f"{at} does not answer; another instance may"
        elif node._tls:
            trouble = (
                f"{at} does not answer in TLS: it is too busy, or has no certificate for clients "
                "(--client-tls-cert)"
            )
        elif node._name:
            trouble = (
                f"{at} does not say HELLO: it is too busy, or too old to know chains by name; then "
                f"leave /{node._name} out of the URL"
            )
        else:  # it may be an original
            if not self._failed:
                node._service_is(None)
            return
        # A longer timeout would leave an offline node waiting for the kernel's SYN backoff.
        if attempt.step or not node._is_isolated():
            self._slow_down()
        raise _HandshakeFailed(trouble)

    def _start_next(self, now: float) -> float:
        """Start another attempt if one is due; return when to check again."""
        running = self._running.values()
        alone_until = max((attempt.alone_until() for attempt in running), default=0.0)
        if now < alone_until:
            return alone_until
        hosts, busy = self._node._instances(), {attempt.at for attempt in running}
        due = {at: self._failed.get(at, (0, 0.0))[1] for at in hosts if at not in busy}
        if all(at in self._failed for at in due):
            if self._failure_step <= 0 and not any(attempt.step for attempt in running):
                self._node._doubt_route()
            if not running:
                raise self._failure
            if self._failed:
                self._node._service_is(str(self._failure))
        at = min(due, key=due.__getitem__, default=None)
        if at is None or now < due[at]:
            return min(due.values(), default=math.inf)
        attempt = _Attempt(at, hosts[at])
        task = asyncio.ensure_future(self._handshake(attempt))
        task.add_done_callback(self._handle_done)
        self._running[task] = attempt
        return attempt.alone_until()

    def _handle_done(self, task: asyncio.Task[Dict[str, Any]]) -> None:
        if not task.cancelled():
            task.exception()  # or asyncio logs the failure of a loser as unhandled
        self._node._race_wake.set()

    def _advance(self, attempt: _Attempt, step: int) -> None:
        attempt.step, attempt.since = step, time.monotonic()
        self._node._is_route_doubted = False
        self._node._race_wake.set()

    async def _handshake(self, attempt: _Attempt) -> Dict[str, Any]:
        try:
            connection, _, _ = await _dial(self._node._family, attempt.at)
            self._advance(attempt, 1)
            reader, writer = attempt.streams = await _open(connection, attempt.host, self._node._tls)
            # In one write with nothing after it: the original reads once.
            writer.write(self._request)
            self._talk.copies += 1
            return await self._read_verdict(attempt, reader)
        except ssl.SSLError as error:
            trouble = _explain(attempt.host, error)
        except OSError as error:
            trouble = (
                f"{self._service}: {_reason(error)}; see that the service runs there: {_PORT_HINT}",
                f"{self._service} hangs up without a word: {_PORT_HINT}",
                f"{self._service} closed the connection before WELCOME",
            )[attempt.step]
        except (ValueError, TypeError, OverflowError):
            trouble = f"{self._service} answers, and is no chain server: {_PORT_HINT}"
        raise _HandshakeFailed(trouble)

    async def _read_verdict(self, attempt: _Attempt, reader: asyncio.StreamReader) -> Dict[str, Any]:
        """Read up to WELCOME, a legacy answer, or an error that any instance would give."""
        unread = b""
        while len(attempt.received) < 65536 and attempt.received.lstrip()[:1] in (b"", b"{"):
            data = await reader.read(4096)
            if not data:
                raise ConnectionResetError
            attempt.received, unread = attempt.received + data, unread + data
            while (end := b"\n" if attempt.step == 2 else b"}") in unread:
                text, _, unread = unread.partition(end)
                message = _parse_message(text + end)
                if self._is_verdict(attempt, message):
                    return message
        raise ValueError("not a handshake")

    def _is_verdict(self, attempt: _Attempt, message: Dict[str, Any]) -> bool:
        kind = message.get("msg")
        if attempt.step == 2:
            if kind == "ERROR" and message.get("code") == "NOT_READY":
                after = _seconds(message, "after") * random.uniform(1.0, 1.25)
                raise _HandshakeFailed(f"{_printable(message, 'text')} (NOT_READY)", after)
            return kind in ("WELCOME", "ERROR")
        if kind == "HELLO":
            self._advance(attempt, 2)
            self._node._handle_hello(attempt.at, message)
            return False
        if kind != "CONNECT":
            raise ValueError("not a handshake")
        # An original with two addresses links our two attempts. The later one is then its tip.
        is_self = _read_text(str(message.get("ip")).encode()) in (self._node._announced or ())
        return not (is_self and message.get("part") == HEAD)


class Chain:
    """A place in a chain: an async context manager, and an async iterator of events."""

    def __init__(
        self,
        url: str,
        card: Optional[Dict[str, str]] = None,
        secret_file: Optional[str] = None,
        ca: Optional[str] = None,
    ) -> None:
        (self._chain, self._dis, self._udp), self._name, scheme = _read_url(url)
        self._is_legacy = scheme == "emnet+seed"
        self._tls = _trust(ca) if scheme == "emnets" else None
        if ca and self._tls is None:
            raise ValueError("`ca` is for a URL that begins with emnets://; this one asks for no TLS")
        self._key = _Key(secrets.token_bytes(32))
        fields = {"chain": self._name, **(card or {}), "key": self._key.public}
        if fields.get("token"):
            fields["token"] = _trim(fields["token"])
        self._talk = _Talk(_card(secret_file, fields), int(time.time() * 1000))
        self._id = ""
        self._last: Optional[Address] = None
        self._answers = 0
        self._is_leaving = False
        self._parting: Optional[asyncio.Future[None]] = None
        self._sides: Dict[str, _Side] = {}
        self._line = _Line()
        self._family, self._local = 0, ""
        self._announced: Optional[Tuple[Address, Address]] = None
        self._is_head_told = False
        self._leave_id = secrets.token_bytes(16)
        self._look_at = 0.0
        self._look: Optional[asyncio.Task[None]] = None
        self._trouble: Optional[str] = None
        self._origin, self._count = secrets.randbits(64), 0
        self._seen: Dict[int, int] = {}
        self._events: Deque[Event] = collections.deque()
        self._missed = 0
        self._timer: Optional[asyncio.TimerHandle] = None
        self._is_left = self._is_closed = self._is_draining = self._is_detaching = False
        self._resolver = _Resolver(self._handle_addresses)
        self._reflectors: List[Address] = []
        #: Whether STUN had confirmed the announced addresses, and whether they were refused.
        self._is_confirmed = self._is_address_refused = False
        #: Whether no instance could be reached in the present address family.
        self._is_route_doubted = False
        #: Until when a node without a link presumes that its own network is down.
        self._isolated_until = 0.0
        #: Until when senders wait for the node's first link; None once it has had one.
        self._joining_until: Optional[float] = None
        #: Until when neighbours wait for the program to read its events; 0 while it keeps up.
        self._reader_deadline = 0.0
        #: Lost messages that `flush`, and that an event, has yet to report.
        self._undelivered = self._unreported = 0
        self._report_at = 0.0

    # --- for the program ----------------------------------------------------------------------

    async def __aenter__(self) -> Chain:
        self._heard, self._moved = asyncio.Event(), asyncio.Event()
        self._race_wake = asyncio.Event()
        self._joining_until = time.monotonic() + _WAIT_MAX
        try:
            self._refresh_names()
            await self._resolver.wait(self._chain[0])
            error = self._resolver.errors.get(self._chain[0])
            if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
                # A name that does not exist is a mistake, not an outage.
                raise socket.gaierror(error.errno, f"{self._chain[0]}: {error.strerror}")
            self._bind(next(iter(self._routes()), socket.AF_INET))
        except BaseException:
            self._resolver.refresh(set())
            raise
        self._tend()
        return self

    async def __aexit__(self, *error: object) -> None:
        # A program that is interrupted should end soon.
        await self._shut_down(_LINGER if error and error[0] else math.inf)

    def __aiter__(self) -> AsyncIterator[Event]:
        return self

    async def __anext__(self) -> Event:
        """Wait for the next event."""
        while not self._events:
            if self._is_left:
                raise StopAsyncIteration
            self._heard.clear()
            await self._heard.wait()
        if self._missed:
            count, self._missed = self._missed, 0
            return Missed(count)
        event = self._events.popleft()
        if self._reader_deadline and len(self._events) < _EVENTS_HIGH:
            self._reader_deadline = 0.0
            self._tend()
        return event

    def neighbour(self, part: str) -> Optional[Peer]:
        """Return the neighbour on one side, if there is one that answers."""
        partner = self._sides[part].partner if self._sides else None
        return partner.peer if partner is not None and partner.tag else None

    async def send(self, part: str, data: bytes, *, reliable: bool = False) -> None:
        """Send a message to the neighbour on one side; it may be lost unless `reliable`."""
        _check(data)
        if reliable:
            await self._wait_for_room()
            self._sides[part].outgoing.push(_Queued((None, bytes(data))))
            self._tend()
        elif self.neighbour(part) is None:
            raise NoNeighbour(f"there is no neighbour at the {part}")
        else:
            partner = self._sides[part].partner
            if partner.is_pressed():
                return
            partner.sent += 1
            self._say(part, b"d", struct.pack(">Q", partner.sent) + bytes(data))

    async def broadcast(self, data: bytes) -> None:
        """Send a message to all other nodes of the chain."""
        _check(data)
        await self._wait_for_room()
        self._count += 1
        message = _Queued(((self._origin, self._count), bytes(data)))
        for side in self._sides.values():
            side.outgoing.push(message)
        self._tend()

    async def flush(self) -> None:
        """Wait until the neighbours have acknowledged all broadcasts and reliable messages so far.

        Raise `Undelivered` if any were dropped since the last call. A message waits 15 seconds at
        most for a neighbour, and as long as it takes for one that keeps acknowledging.
        """
        began = time.monotonic()
        if self._sides:
            await self._wait_until(lambda: self._is_flushed(began) or self._is_stranded(), math.inf)
            if self._is_stranded():
                self._drop_queued()
        count, self._undelivered = self._undelivered, 0
        if count:
            raise Undelivered(self._describe_loss(count), count)

    async def leave(self) -> None:
        """Leave the chain. Both neighbours are told, and are linked with each other at once.

        Queued messages are sent first. Call `flush`, before or after, to learn whether all arrived.
        """
        await self._shut_down(math.inf)

    async def detach(self) -> None:
        """Close like `leave`, but stay known to the service: `secret_file` resumes this node."""
        self._is_detaching = True
        await self._shut_down(math.inf)

    async def _shut_down(self, seconds: float) -> None:
        if not self._sides or self._is_closed:
            return
        try:
            await self._drain(seconds)
            self._send_leave()
            if not self._is_detaching:
                await self._wait_until(lambda: self._talk.stage != "welcome", _BYE_MAX)
            self._part()
            if self._parting is not None:
                await asyncio.wait([self._parting])
        finally:
            # Nothing here waits, so a cancelled caller leaves nothing open either.
            if not self._is_left:
                self._send_leave()
                self._send_goodbye()
            self._release()

    async def _drain(self, seconds: float) -> None:
        """Send what is queued, then what was accepted for forwarding in the meantime."""
        began, sides = time.monotonic(), self._sides.values()

        def is_done() -> bool:
            is_alone = all(side.is_end and side.partner is None for side in sides)
            return self._is_flushed(began) or is_alone or self._is_stranded()

        # A node without a neighbour may get one any moment.
        await self._wait_until(lambda: self._is_flushed(began), min(seconds, _LINGER))
        await self._wait_until(is_done, began + seconds - time.monotonic())
        # Not earlier: two neighbours that leave together would wait for each other.
        self._is_draining = True
        while not self._is_left and any(side.is_up() and side.outgoing.waiting for side in sides):
            stalled_at = max(side.outgoing.moved_at for side in sides) + _REPAIR_TIME
            remaining = min(stalled_at, began + seconds) - time.monotonic()
            if remaining <= 0:
                break
            self._moved.clear()
            await _wait_for_event(self._moved, remaining)

    def _send_leave(self) -> None:
        is_due = not (self._is_leaving or self._is_left or self._is_detaching)
        self._is_leaving = True
        if is_due and self._talk.stage == "welcome":
            self._line.say(msg="LEAVE")

    async def _wait_until(self, is_so: Callable[[], bool], seconds: float) -> None:
        until = time.monotonic() + seconds
        while not self._is_left and not is_so() and time.monotonic() < until:
            self._moved.clear()
            await _wait_for_event(self._moved, until - time.monotonic())

    def _part(self) -> None:
        """End the node: tell the neighbours, and close everything."""
        if not self._is_left:
            self._drop_queued()
            self._is_left = True
            self._parting = asyncio.ensure_future(self._say_farewell())

    async def _say_farewell(self) -> None:
        for _ in range(3):
            self._send_goodbye()
            await asyncio.sleep(0.04)
        self._parting = None
        self._release()

    def _send_goodbye(self) -> None:
        if self._is_detaching:
            return  # the neighbours would close the gap before a restart
        for part in self._sides:
            self._say(part, b"x", self._leave_id)

    def _release(self) -> None:
        """Close all sockets and cancel all tasks."""
        self._drop_queued()
        self._is_left = self._is_closed = True
        for pending in (self._timer, self._look, self._parting):
            if pending is not None:
                pending.cancel()
        self._resolver.refresh(set())
        for line in [self._line, self._talk.before, *(side.line for side in self._sides.values())]:
            if line is not None:
                line.reset()
        for side in self._sides.values():
            side.transport.close()
        self._heard.set()
        self._moved.set()

    def _is_flushed(self, until: float) -> bool:
        """Return whether no message that was queued up to this time still has to be sent."""
        return not any(
            side.expects_link() or side.owes(message) or not message.is_received
            for side in self._sides.values()
            for message in side.outgoing.waiting
            if message.queued_at <= until
        )

    def _is_stranded(self) -> bool:
        """Return whether the time for joining is over, with no link so far and none in sight."""
        is_late = self._joining_until is not None and self._joining_until <= time.monotonic()
        return is_late and not any(side.expects_link() for side in self._sides.values())

    def _has_room(self) -> bool:
        sides = self._sides.values()
        if self._joining_until is not None and time.monotonic() < self._joining_until:
            return all(len(side.outgoing.waiting) < _WAITING_MAX for side in sides)
        return all(side.has_room() for side in sides)

    def _handle_drop(self, part: str, message: _Queued) -> None:
        side, reached_nobody = self._sides[part], not message.is_received and not message.copies
        if message.is_lost:
            return
        if reached_nobody or side.owes(message):
            message.is_lost = True
            self._count_lost(1)
        elif message.is_received and message.queued_at < side.gap_until:
            side.maybe_lost += 1

    def _count_lost(self, count: int) -> None:
        self._undelivered += count
        self._unreported += count

    def _drop_queued(self) -> None:
        for side in self._sides.values():
            side.outgoing.expire(math.inf)
            side.outgoing.restart()
        self._report_drops()

    def _report_drops(self) -> None:
        count, self._unreported = self._unreported, 0
        if count:
            self._report_at = time.monotonic() + _DROP_REPORT_EVERY
            self._warn(f"{self._describe_loss(count)} (UNDELIVERED)")

    def _describe_loss(self, count: int) -> str:
        subject = "1 message was" if count == 1 else f"{count} messages were"
        text = f"{subject} not delivered: not acknowledged by a neighbour (limit: {_WAIT_MAX:g} s)"
        return f"{text}; {self._trouble}" if self._trouble else text

    def _warn(self, trouble: str) -> None:
        self._tell(Status(trouble, self._id))
        # Programs take the latest Status for the state of the service, which has not changed.
        if self._trouble or self._id or self._answers:
            self._tell(Status(self._trouble, self._id))

    async def _wait_for_room(self) -> None:
        if not self._sides:
            raise RuntimeError("join the chain first: async with emnetchain.join(url) as chain")
        await asyncio.sleep(0)  # a program that only sends leaves the links their time
        while not self._is_left and not self._has_room():
            self._moved.clear()
            await self._moved.wait()
        if self._is_left:
            raise ConnectionError("this node has left its chain")

    def _tell(self, event: Event) -> None:
        if self._is_left:
            return
        if len(self._events) >= _EVENTS_MAX:
            self._events.popleft()
            self._missed += 1
        self._events.append(event)
        if len(self._events) >= _EVENTS_HIGH and not self._reader_deadline:
            self._reader_deadline = time.monotonic() + _READER_TIMEOUT
        self._heard.set()

    # --- the links ----------------------------------------------------------------------------

    def _say(self, part: str, kind: bytes, content: bytes) -> None:
        """Send a datagram to the neighbour; only greetings mean something before it is known."""
        side = self._sides[part]
        partner = side.partner
        if partner is not None and (partner.tag or kind in b"?!"):
            side.transport.sendto(partner.close(kind, partner.tag, content), partner.route)

    def _hear(self, part: str, sender: Address, data: bytes) -> None:
        side, now = self._sides[part], time.monotonic()
        if self._is_left or self._hear_address(side, sender, data):
            return
        partner = side.partner
        if partner is None or not partner.accepts(sender) or len(data) < 9:
            return
        kind, to, content = data[:1], partner.open(data), data[9:]
        if to is None:
            return
        if kind in b"?!" and len(content) == 32:
            tag, leave_id, stamp = struct.unpack(">Q16sQ", content)
            if tag == partner.mine or not tag:
                return  # a stranger returns it to its sender
            if not partner.tag:
                partner.route = sender
            if kind == b"?":
                if partner.tag not in (0, tag):
                    # It has begun another link, or this is an old hello. Its answer will tell, and has
                    # to be here before the first message, which may follow as soon as it is answered.
                    own = struct.pack(">Q16sQ", partner.mine, self._leave_id, partner.next_stamp())
                    side.transport.sendto(partner.close(b"?", tag, own), partner.route)
                answer = struct.pack(">Q16sQ", partner.mine, self._leave_id, stamp)
                side.transport.sendto(partner.close(b"!", tag, answer), partner.route)
            if to == partner.mine and partner.is_new(kind, tag, stamp):
                if kind == b"!":
                    partner.round_trip = max(0.0, now - stamp / 1e6)
                self._learn(side, partner, tag, leave_id)
        elif to != partner.mine:
            return
        elif kind == b"x" and len(content) == 16:
            self._lose(side, "it left", content.hex())
        elif not partner.tag:
            return
        elif kind == b"d" and 8 <= len(content) <= 8 + MESSAGE_BYTES_MAX:
            if partner.seen.take(int.from_bytes(content[:8], "big")):
                partner.hear()
                self._tell(Message(part, content[8:]))
        elif kind == b"a" and len(content) == 4:
            side.outgoing.acknowledge(int.from_bytes(content, "big"), now, partner.round_trip)
        elif kind in b"mb":
            self._receive(side, partner, kind, content)
        self._tend()

    def _learn(self, side: _Side, partner: _Partner, tag: int, leave_id: bytes) -> None:
        before, partner.tag, partner.leave_id = partner.tag, tag, leave_id
        partner.hear()
        if before == tag:
            return
        partner.next, partner.early, partner.seen = 0, {}, _Seen()
        # It may have another clock now, and could not answer before it knew of us.
        partner.greeted, partner.in_vain = -1, 0
        self._joining_until = side.unreachable = side.probe = None
        side.outgoing.restart()
        self._renew_leave_id()
        if before:
            self._tell(Down(side.part, "it started again"))
        self._tell(Up(side.part, partner.peer))

    def _receive(self, side: _Side, partner: _Partner, kind: bytes, content: bytes) -> None:
        head = 4 if kind == b"m" else 20
        if self._is_draining or not head <= len(content) <= head + MESSAGE_BYTES_MAX:
            return
        number, data = int.from_bytes(content[:4], "big"), content[head:]
        if (number - partner.next) % _NUMBERS < _ON_THE_WAY_MAX:
            cast = struct.unpack_from(">QQ", content, 4) if kind == b"b" else None
            if number not in partner.early:
                partner.hear()
            partner.early[number] = (cast, data)
        self._deliver(side, partner)
        self._say(side.part, b"a", partner.next.to_bytes(4, "big"))

    def _deliver(self, side: _Side, partner: _Partner) -> bool:
        """Pass received messages on as far as there is room; return whether there was any."""
        other, first = self._sides[TAIL if side.part == HEAD else HEAD], partner.next
        while partner.next in partner.early:
            if self._is_draining or time.monotonic() < self._reader_deadline:
                break
            cast, data = partner.early[partner.next]
            # One that cannot be passed on yet is not taken; the neighbour repeats it.
            if cast is not None and not other.has_room():
                break
            del partner.early[partner.next]
            partner.next = (partner.next + 1) % _NUMBERS
            if cast is None:
                self._tell(Message(side.part, data))
            elif self._is_new(*cast):
                self._tell(Broadcast(side.part, data))
                other.outgoing.push(_Queued((cast, data), is_received=True))
        return partner.next != first

    def _is_new(self, origin: int, count: int) -> bool:
        before = self._seen.pop(origin, 0)
        self._seen[origin] = max(before, count)  # the latest origin stands last
        if len(self._seen) > _ORIGINS_MAX:
            del self._seen[next(iter(self._seen))]
        return origin != self._origin and count > before

    def _lose(self, side: _Side, why: str, leave_id: str = "") -> None:
        partner, now = side.partner, time.monotonic()
        if partner is None:
            return
        leave_id = leave_id or (partner.leave_id or secrets.token_bytes(16)).hex()
        if why != "it left":
            self._say(side.part, b"x", bytes.fromhex(leave_id))
        side.partner, side.lost = None, leave_id
        side.outgoing.restart()
        if partner.tag:
            side.replaced_by = now + _REPAIR_TIME
            if self._talk.is_spoken and not side.is_end:
                side.gap_until = math.inf  # until the service says that the chain ends here
            elif why != "it left":
                side.gap_until = side.replaced_by
        if now - partner.since >= _GOOD_AFTER:
            side.line.reset()
        self._renew_leave_id()
        self._look_at = now
        if partner.tag:
            self._isolated_until = now + _ISOLATED_FOR
            self._tell(Down(side.part, why))

    def _is_isolated(self) -> bool:
        """Return whether the node has recently lost its last link."""
        has_link = any(side.is_up() for side in self._sides.values())
        return not has_link and time.monotonic() < self._isolated_until

    def _report_unreachable(self, side: _Side, peer: Peer, cause: str = "") -> None:
        now, last = time.monotonic(), side.unreachable
        if last is None or last[0] != peer.address or now >= last[1] + _UNREACHABLE_REPORT_EVERY:
            side.unreachable = peer.address, now
            own = side.address[0] if side.address else self._local
            cause = cause or _unreachable_cause(peer.address[0], own, self._local)
            self._warn(f"cannot reach the {side.part} neighbour {peer}: {cause} (UNREACHABLE)")

    def _renew_leave_id(self) -> None:
        """Draw another one and tell it at once: an id joins two sockets once."""
        self._leave_id = secrets.token_bytes(16)
        for side in self._sides.values():
            if side.partner is not None:
                side.partner.hello_at = time.monotonic()

    def _tend(self) -> None:
        """Do all that is due, and come back when more will be."""
        if self._is_left:
            return
        now = time.monotonic()
        for side in self._sides.values():
            if side.partner is not None and self._deliver(side, side.partner):
                self._say(side.part, b"a", side.partner.next.to_bytes(4, "big"))
        for side in self._sides.values():
            self._tend_side(side, now)
        if self._report_at <= now:
            self._report_drops()
        if not self._is_leaving:
            self._ask(now)
        self._moved.set()
        talk = self._talk
        times = [self._line.not_before, talk.answer_by, talk.move_at]
        times += [self._joining_until or 0.0, self._reader_deadline, self._report_at]
        times.append(talk.ping_at if talk.stage == "welcome" else 0.0)
        for side in self._sides.values():
            times += [side.outgoing.expires_at(), side.replaced_by]
            if side.probe is not None:
                times += [side.probe.send_at(self._reflectors), side.probe.fallback_at]
            if side.partner is None:
                joins_at = side.line.asked_at + _JOIN_AGAIN_AFTER
                times += [self._look_at, side.line.not_before, joins_at, side.lost_again_at]
            else:
                times += [side.partner.hello_at, side.outgoing.repeat_at or 0.0]
        wake_at = min([at for at in times if now < at < math.inf], default=now + _LOOK_EVERY)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(wake_at - now, self._tend)

    def _tend_side(self, side: _Side, now: float) -> None:
        self._tend_address(side, now)
        partner = side.partner
        if partner is not None and partner.hello_at <= now:
            most, pause = (
                (_UNANSWERED_MAX, _ASK_AGAIN_AFTER) if partner.tag
                else (_UNGREETED_MAX, _GREET_AGAIN_AFTER)
            )
            # One that was hurried leaves the neighbour no time to answer, so it does not count.
            if now >= partner.counted_at + pause:
                if partner.unanswered == most:
                    if not partner.tag:
                        self._report_unreachable(side, partner.peer)
                    return self._lose(side, "it does not answer")
                partner.unanswered, partner.counted_at = partner.unanswered + 1, now
                partner.in_vain += 1
            partner.said_at, partner.hello_at = now, now + pause
            greeting = struct.pack(">Q16sQ", partner.mine, self._leave_id, partner.next_stamp())
            self._say(side.part, b"?", greeting)
        if partner is None or not partner.tag:
            return side.outgoing.expire(now)
        if side.outgoing.is_stuck(now):
            return self._lose(side, "it does not answer")
        for number, (cast, data) in side.outgoing.due(now, partner.round_trip):
            head = number.to_bytes(4, "big") + (struct.pack(">QQ", *cast) if cast else b"")
            self._say(side.part, b"b" if cast else b"m", head + data)
        return None

    # --- the own addresses --------------------------------------------------------------------

    def _bind(self, family: int, parts: Tuple[str, ...] = (TAIL, HEAD)) -> None:
        """Open sockets in an address family, in place of any earlier ones."""
        sockets = {}
        with contextlib.ExitStack() as undo:
            for part in parts:
                sockets[part] = _UdpSocket(family, functools.partial(self._hear, part))
                undo.callback(sockets[part].close)
            undo.pop_all()
        for part, udp in sockets.items():
            old = self._sides.get(part)
            if old is None:
                window = _SendWindow(functools.partial(self._handle_drop, part))
                self._sides[part] = _Side(part, udp, window)
            else:
                old.transport.close()
                old.line.reset()
                old.transport, old.address, old.probe, old.is_proven = udp, None, None, False
        self._line.reset()
        self._family, self._talk.stage, self._talk.answer_by = family, "", 0.0

    def _refresh_names(self) -> None:
        known = [self._chain, self._udp, *self._talk.servers, *self._talk.reflectors]
        self._resolver.refresh({host for host, _ in known})

    def _handle_addresses(self) -> None:
        """Put newly learned addresses of instances and reflectors to use."""
        if self._sides:
            named = [at for at in (self._udp, *self._talk.reflectors) if at[1]]
            found = (it for at in named for it in self._resolver.addresses(at, self._family))
            self._reflectors = list(dict.fromkeys(map(_canonical, found)))[:_ADDRESSES_MAX]
            self._race_wake.set()
            self._tend()

    def _instances(self) -> Dict[Address, str]:
        """Return the instances in the order to try them, each with the name for its certificate.

        Those of the URL come first, since learned ones may be private. The last one used comes last.
        """
        hosts: Dict[Address, str] = {}
        for named in (self._chain, *random.sample(self._talk.servers, len(self._talk.servers))):
            for at in self._resolver.addresses(named, self._family):
                hosts.setdefault(at, _certified(named[0], self._chain[0]))
        return dict(sorted(hosts.items(), key=lambda it: it[0] == self._last)[:_ADDRESSES_MAX])

    def _routes(self) -> Dict[int, str]:
        """Return our local address for each family that has a route to the service."""
        routes: Dict[int, str] = {}
        # Neighbours must be reachable from each other, so all prefer IPv4, which most have.
        for family in (socket.AF_INET, socket.AF_INET6):
            for at in sorted(self._resolver.addresses(self._chain, family)):
                with contextlib.suppress(OSError):
                    routes[family] = _local_address(family, at)
                    break
        return routes

    def _doubt_route(self) -> None:
        """Have the other address family considered, because no instance answers in this one."""
        self._is_route_doubted = True
        if self._routes().keys() - {self._family}:
            self._look_at = 0.0
            self._tend()

    async def _choose_family(self, routes: Dict[int, str]) -> None:
        async def answers(family: int) -> bool:
            try:
                instances = self._resolver.addresses(self._chain, family)
                (await _reach(instances, family, None))[0].close()
            except (OSError, asyncio.TimeoutError):
                return False
            return True

        def may_switch() -> bool:
            is_linked = any(side.partner for side in self._sides.values())
            return not is_linked and (self._is_route_doubted or self._family not in routes)

        other = next((family for family in routes if family != self._family), None)
        if other is None or not may_switch():
            return
        # Ours is checked last: a service that has just come back answers in both.
        ours = self._family
        is_better = ours not in routes or (await answers(other) and not await answers(ours))
        if is_better and may_switch():
            self._bind(other)
            self._is_route_doubted = False

    async def _look_around(self) -> None:
        """Find out our address on the way to the service, and where to ask for the public one."""
        host = self._chain[0]
        self._refresh_names()
        while not await self._resolver.wait(host):
            self._service_is(f"{host}: the DNS lookup is slow; still waiting")
        routes = self._routes()
        try:
            await self._choose_family(routes)
            if self._family not in routes:
                raise OSError(str(self._resolver.errors.get(host, "Network is unreachable")))
        except OSError as error:
            self._look, self._look_at = None, time.monotonic() + 1.0
            if self._talk.stage != "welcome":
                self._service_is(f"{host}: {error}")
            return self._tend()
        self._local = routes[self._family]
        await self._resolver.wait(self._udp[0])
        for side in self._sides.values():
            if side.is_up():
                continue
            side.told = None
            if _is_loopback(self._local):
                side.address, side.is_proven, side.probe = (self._local, side.port()), False, None
            else:
                side.probe = side.probe or _Probe()
                side.probe.restart(self._reflectors, time.monotonic())
        self._look, self._look_at = None, max(self._look_at, time.monotonic() + 1.0)
        self._handle_addresses()

    def _tend_address(self, side: _Side, now: float) -> None:
        probe = side.probe
        if probe is None:
            return
        if probe.fallback_at <= now:
            side.address = side.told or side.address or (self._local, side.port())
        to = probe.poll(self._reflectors, side.trusted, now)
        if to is not None:
            side.transport.sendto(b"\0\1\0\0\x21\x12\xa4\x42" + probe.transaction, to)

    def _hear_address(self, side: _Side, sender: Address, data: bytes) -> bool:
        if side.probe is None or sender not in side.probe.asked:
            return False
        address = _read_stun(data, side.probe.transaction)
        if address is None:
            # The original answers with a text. It may be forged, so an answer by STUN may follow.
            text = _read_text(data)
            if text is not None and not (side.is_proven or side.told):
                side.told, side.trusted = text, sender
                self._tend()
            return text is not None
        side.address, side.is_proven = address, True
        side.trusted, side.probe = sender, None
        self._tend()
        return True

    # --- the service --------------------------------------------------------------------------

    def _service_is(self, trouble: Optional[str], id: Optional[str] = None) -> None:
        id = self._id if id is None else id
        if (trouble, id) != (self._trouble, self._id):
            self._trouble, self._id = trouble, id
            self._tell(Status(trouble, id))

    def _ask(self, now: float) -> None:
        """Do what is due with the service."""
        tail, head = self._sides[TAIL], self._sides[HEAD]
        is_waiting = tail.partner is None or head.partner is None
        if is_waiting and self._look is None and self._look_at <= now:
            self._look_at = now + _LOOK_EVERY * random.uniform(1.0, 1.33)
            self._look = asyncio.ensure_future(self._look_around())
        self._miss_answer(now)
        if tail.address is None or head.address is None:
            return
        is_corrected = self._is_address_refused and self._announced != (tail.address, head.address)
        if is_corrected and all(side.is_proven or side.told for side in (tail, head)):
            self._line.attempts, self._line.not_before = 0, 0.0
        if self._talk.is_spoken:
            self._converse((tail.address, head.address), now)
        else:
            self._ask_as_legacy((tail.address, head.address), now)

    def _connect(self, addresses: Tuple[Address, Address], now: float) -> None:
        """Call the chain server. Its original takes the first message for its own CONNECT."""
        self._announced, self._answers, self._is_head_told = addresses, 0, False
        self._is_confirmed = all(side.is_proven for side in self._sides.values())
        self._is_address_refused = False
        sockets = f'"head":"{_text(addresses[1])}","tail":"{_text(addresses[0])}"'
        legacy = f'{{"msg":"CONNECT",{sockets}}}'.encode()
        words = legacy if self._is_legacy else self._talk.connect(sockets)
        call = self._call(self._line, [self._chain, *self._talk.servers], words, None)
        self._line.begin(asyncio.ensure_future(call), now)

    async def _call(
        self, line: _Line, to: List[Address], words: bytes, part: Optional[str]
    ) -> None:
        """Say something to the service, and hear it until it hangs up."""
        writer, why, text = None, None, b""
        try:
            if part is None and not self._is_legacy:
                winner = await _Race(self, words).run()
                assert winner.streams is not None
                (reader, writer), at, text = winner.streams, winner.at, winner.received
                line.asked_at = winner.since
            else:
                way, at, host = await _reach(to, self._family, self._last)
                line.asked_at = time.monotonic()
                reader, writer = await _open(way, host, self._tls)
                # All in one write and nothing behind it: the original reads once.
                writer.write(words)
            line.writer = writer
            self._reached(line, at)
            while len(text) < 65536:
                while (end := self._end_of_message(line)) in text:
                    answer, _, text = text.partition(end)
                    self._said(line, answer + end, part)
                    await asyncio.sleep(0)  # the call may be over
                data = await reader.read(4096)
                if not data:
                    break
                text += data
        except _HandshakeFailed as failure:
            line.not_before = max(line.not_before, time.monotonic() + failure.after)
            self._service_is(str(failure))
        except (OSError, asyncio.TimeoutError) as error:
            why = None if line.asked_at else f"{_text(to[0])}: {_reason(error)}"
        finally:
            if writer is not None:
                _disconnect(writer)
        if line.task is asyncio.current_task():
            line.task = None
            self._ended(line, why)
            self._tend()

    def _end_of_message(self, line: _Line) -> bytes:
        """Messages of protocol 2 are lines; nothing stands between those of the legacy one."""
        return b"\n" if line is self._line and self._talk.is_greeted() else b"}"

    def _reached(self, line: _Line, at: Address) -> None:
        if line is self._line:
            self._last, self._is_route_doubted = at, False
        if line is self._line and not self._is_legacy:
            self._talk.stage = "reached"
        else:
            self._service_is(None)

    def _ended(self, line: _Line, why: Optional[str]) -> None:
        line.end(time.monotonic())
        if line is not self._line:
            if why:
                self._service_is(f"{why}; the URL names the repair server by ?dis=HOST:PORT")
            return
        self._talk.stage, self._talk.answer_by = "", 0.0
        if why:
            self._service_is(f"{why}; see that the service runs there: {_PORT_HINT}")
            self._doubt_route()
        # The first node of a chain has no neighbour at its tail; a legacy CONNECT asks for none.
        tail = self._sides[TAIL]
        if self._is_head_told and not (self._talk.is_spoken or tail.partner or tail.lost):
            tail.lost = secrets.token_hex(16)

    def _give_up(self, trouble: str) -> None:
        """End the call to the chain server, which is good for nothing."""
        self._line.end(time.monotonic())
        self._talk.stage, self._talk.answer_by = "", 0.0
        self._service_is(trouble)

    def _refuse(self, why: Refused) -> None:
        self._drop_queued()
        self._tell(why)
        self._part()

    def _hear_stranger(self) -> None:
        self._give_up(f"{_text(self._chain)} answers, and is no chain server: {_PORT_HINT}")

    def _said(self, line: _Line, text: bytes, part: Optional[str]) -> None:
        """Take a message of the service, unless it came over a call that is over."""
        is_old = part is None and line is not self._line
        if is_old or line.task is not asyncio.current_task() or self._is_left:
            return
        words = _parse_message(text)
        msg = words.get("msg")
        try:
            if part is not None:
                self._told_by_reconnect(self._sides[part], words)
            elif msg == "HELLO" and not self._is_legacy:
                self._greeted(words)
            elif self._talk.is_greeted():
                self._talk.answer_by = 0.0
                self._obey(msg, words)
            else:
                self._told_by_connect(words)
        except (KeyError, TypeError, ValueError, AttributeError, OverflowError):
            pass  # nonsense, or of a later version
        self._tend()

    def _meet(self, side: _Side, peer: Peer) -> bool:
        """Link a side with the partner that the service named, if datagrams may go there."""
        own = self._announced
        if own is None or peer.address in own:
            return False
        self._count_lost(side.maybe_lost)
        side.is_end, side.may_be_end, side.maybe_lost = False, False, 0
        if not _is_fit(peer.address, own[1]):
            self._report_unreachable(side, peer)
            return False
        partner = side.partner
        if partner is not None and partner.peer.address == peer.address and (
            partner.peer._key == peer._key or not partner.proves or not peer._key
        ):
            partner.peer = peer
        else:
            try:
                partner = _Partner(peer, self._key, time.monotonic())
            except ValueError as error:
                self._report_unreachable(side, peer, str(error))
                return False
            self._lose(side, "the service named another neighbour")
            side.partner, side.lost = partner, None
        return True

    # --- the legacy protocol: a call is one question ------------------------------------------

    def _ask_as_legacy(self, addresses: Tuple[Address, Address], now: float) -> None:
        tail, head = self._sides[TAIL], self._sides[HEAD]
        is_waiting = tail.partner is None or head.partner is None
        is_moved = self._announced not in (None, addresses) and is_waiting
        asked_at = (tail.line.asked_at, head.line.asked_at)
        if is_moved or (all(asked_at) and now >= max(asked_at) + _JOIN_AGAIN_AFTER):
            for side in (tail, head):
                self._lose(side, "our own address changed")
                side.lost = None
                side.line.reset()
            self._line.reset()
        is_joining = any(side.partner is None and side.lost is None for side in (tail, head))
        if is_joining and self._line.is_free(now):
            self._connect(addresses, now)
        for side, address in zip((tail, head), addresses):
            if side.partner is None and side.lost and side.line.is_free(now):
                text = f'{{"msg":"RECONNECT","id":"{side.lost}","ip":"{_text(address)}"}}'
                call = self._call(side.line, [self._dis], text.encode(), side.part)
                side.line.begin(asyncio.ensure_future(call), now)

    def _told_by_connect(self, answer: Dict[str, Any]) -> None:
        part, address = answer.get("part"), _read_text(str(answer.get("ip")).encode())
        if answer.get("msg") != "CONNECT" or part not in self._sides or address is None:
            return self._hear_stranger()
        at = _text(self._chain)
        if self._tls:
            text = f"{at} speaks the legacy protocol, and emnets:// is for protocol 2"
            return self._refuse(Refused("", "", text))
        if self._name:
            text = f"{at} has one chain only; leave /{self._name} out of the URL"
            return self._refuse(Refused("", "", text))
        self._talk.is_spoken, self._talk.stage, self._talk.answer_by = False, "", 0.0
        self._service_is(None, "")
        side = self._sides[str(part)]
        if self._meet(side, Peer(address)):
            self._is_head_told |= part == HEAD
            side.line.reset()
        self._answers += 1
        if self._answers == 2:
            self._ended(self._line, None)
        return None

    def _told_by_reconnect(self, side: _Side, answer: Dict[str, Any]) -> None:
        address = _read_text(str(answer.get("ip")).encode())
        if address is not None:
            self._meet(side, Peer(address))
            side.line.end(time.monotonic())

    # --- protocol 2: a call stays, and the service says what each side is ---------------------

    def _handle_hello(self, instance: Address, hello: Dict[str, Any]) -> None:
        """Learn the service's addresses, even from an instance that goes on to refuse the node."""
        talk = self._talk
        talk.is_spoken = True
        talk.servers = _usable(_servers(hello), instance) or talk.servers
        named = _servers(hello, "udp")
        # An instance behind a 1:1 NAT only knows its private address.
        learned = [(instance[0], port) for _, port in named] + _usable(named, instance)
        talk.reflectors = list(dict.fromkeys(learned + talk.reflectors))[:_ADDRESSES_MAX]
        for side in self._sides.values():
            # The network is back, and the NAT may have given the socket another address.
            if side.probe is not None and side.trusted and self._is_isolated():
                side.probe.restart(self._reflectors, time.monotonic())
        if not self._is_left:
            self._refresh_names()
            self._handle_addresses()

    def _greeted(self, words: Dict[str, Any]) -> None:
        talk = self._talk
        talk.is_spoken, talk.stage = True, "greeted"
        talk.answer_by = time.monotonic() + _WELCOME_MAX
        talk.ping_every = max(1.0, _seconds(words, "ping"))
        for side in self._sides.values():
            side.line.reset()

    def _miss_answer(self, now: float) -> None:
        """Leave an instance that owes a word."""
        if self._talk.answer_by and self._talk.answer_by <= now:
            self._give_up(f"{_text(self._chain)} does not answer; another instance may")

    def _obey(self, msg: Any, words: Dict[str, Any]) -> None:
        now, talk = time.monotonic(), self._talk
        if msg == "BYE":
            if str(words["id"]).isdecimal() and int(words["id"]) < 1 << 128:
                self._leave_id = int(words["id"]).to_bytes(16, "big")
            talk.stage = ""
        elif msg == "MOVE":
            talk.servers = _usable(_servers(words), self._last or self._chain) or talk.servers
            talk.move_at = now + _seconds(words, "within") * random.random()
        elif msg == "ERROR":
            self._refused(words, now)
        elif msg in ("CONNECT", "NONE"):
            side, link = self._sides[words["part"]], int(words["link"])
            self._side_is(side, link, _read_peer(words), now)
            if msg == "NONE" and side.link == link:
                side.is_end = words.get("why") in ("first", "tip")
                side.may_be_end = words.get("why") in ("lost", "waiting")
                if side.is_end:
                    side.gap_until, side.maybe_lost, side.unreachable = 0.0, 0, None
        elif msg == "PROBE":
            talk.ping_at = now
        elif msg == "SUSPECT":
            side = self._sides[words["part"]]
            if side.link == words["link"] and side.partner is not None:
                side.partner.hello_at = now
        elif msg == "WELCOME":
            self._welcome(_printable(words, "node"), now)

    def _welcome(self, id: str, now: float) -> None:
        talk = self._talk
        talk.stage, talk.was_welcome, talk.ping_at = "welcome", True, now + talk.ping_every
        talk.slowness = 1.0
        if talk.before is not None:
            talk.before.reset()
            talk.before = None
        for side in self._sides.values():
            side.awaits_word = True
            # A service that did not know us counts from its own beginning.
            side.link = side.link if id == self._id else 0
        self._service_is(None, id)

    def _side_is(self, side: _Side, link: int, peer: Optional[Peer], now: float) -> None:
        # The first word of a call counts with any number; behind it, a lower one is late.
        is_first, side.awaits_word = side.awaits_word, False
        if link < side.link and not is_first:
            return
        is_known, side.link = side.link == link, link
        if peer is not None and is_known and side.partner is None:
            # The service does not know yet that this partner is lost.
            side.lost = secrets.token_hex(16)
        elif peer is not None:
            if not self._meet(side, peer) and not side.is_up():
                side.partner, side.lost = None, secrets.token_hex(16)
            elif not is_known and side.is_up() and side.partner is not None:
                # Hellos that went unanswered before say nothing about the new link.
                side.partner.unanswered, side.partner.hello_at = 0, now
        elif side.is_up() and side.partner is not None:
            # A link that works is not torn: the next partner takes its place.
            side.partner.hello_at = now
        else:
            side.partner = side.lost = None

    def _refused(self, words: Dict[str, Any], now: float) -> None:
        why = Refused(*(_printable(words, key) for key in ("code", "field", "text")))
        is_temporary, hint = why.code == "TAKEN_OVER" and self._recover_seq(why.text), ""
        if why.code == "BAD_ADDRESS":
            # A node whose own address has changed finds that out, and asks with the new one.
            is_temporary = self._talk.was_welcome or not self._is_confirmed
            self._is_address_refused = True
            if not self._is_confirmed:
                hint = (
                    "; no STUN server has answered yet: UDP may be blocked (usually port 3478), "
                    "or name one by ?udp="
                )
                # The same address will be refused again. A STUN answer ends this pause.
                self._line.not_before = now + random.uniform(5.0, 10.0)
        after, side = _seconds(words, "after"), self._sides.get(why.field)
        is_behind_nat = side and side.address and side.address[0] != self._local
        if why.code == "ADDRESS_TAKEN" and side and is_behind_nat and side.partner is None:
            # A NAT may give two sockets the same public port toward different reflectors.
            with contextlib.suppress(OSError):
                self._bind(self._family, (side.part,))
                after, self._look_at = 1.0, now
        if words["retry"] or is_temporary:
            self._give_up(f"{why.text}{hint} ({why.code})")
            until = now + after * random.uniform(1.0, 2.0)
            self._line.not_before = max(self._line.not_before, until)
        else:
            self._refuse(why)

    def _recover_seq(self, text: str) -> bool:
        """Return whether to retry after TAKEN_OVER, and raise `seq` as far as that needs."""
        talk, named = self._talk, re.search(r"\b[0-9]{1,19}\b", text)
        if named is None or talk.stage == "welcome":
            return False
        highest = int(named[0])
        if highest == talk.seq and talk.copies > 1:
            return True  # another of our attempts was accepted, and its WELCOME did not arrive
        if talk.was_welcome or talk.seq_jumps >= _SEQ_JUMPS_MAX:
            return False
        # The clock was set back. The margin keeps a program that still runs with this secret from
        # winning it back by its next reconnect.
        talk.seq, talk.seq_jumps = max(talk.seq, highest) + 1000, talk.seq_jumps + 1
        return True

    def _converse(self, addresses: Tuple[Address, Address], now: float) -> None:
        """Keep the session up, and say what the service has to know."""
        talk = self._talk
        if talk.move_at and talk.move_at <= now:
            # The old session stays until another instance has taken the node in: one that ends makes
            # the neighbours look after us.
            talk.move_at, talk.stage, talk.answer_by = 0.0, "", 0.0
            if talk.before is not None:
                talk.before.reset()
            talk.before, self._line = self._line, _Line()
        is_isolated = self._is_isolated()
        if is_isolated:
            self._line.attempts = min(self._line.attempts, _ISOLATED_DOUBLINGS)
        if self._line.is_free(now):
            return self._connect(addresses, now)
        if talk.stage != "welcome":
            return None
        if self._announced != addresses and self._line.writer is not None:
            self._announced = addresses
            sockets = f'"head":"{_text(addresses[1])}","tail":"{_text(addresses[0])}"'
            self._line.writer.write(talk.connect(sockets))
        for side in self._sides.values():
            if side.partner is None and side.lost and side.lost_again_at <= now:
                side.lost, side.lost_again_at = None, now + _LOST_EVERY
                self._line.say(msg="LOST", part=side.part, link=side.link)
                # It matters now whether the instance still hears us.
                talk.ping_at = now
                if is_isolated:
                    talk.answer_by = min(talk.answer_by or math.inf, now + _ISOLATED_PONG_TIMEOUT)
        if talk.ping_at <= now:
            talk.ping_at, talk.answer_by = now + talk.ping_every, talk.answer_by or now + _PONG_MAX
            self._line.say(msg="PING")
        return None


# --- addresses --------------------------------------------------------------------------------

_CHAIN_SIGNS = string.ascii_letters + string.digits + "-._"
_PLAIN = _CHAIN_SIGNS + " +/="


def _read_url(url: str) -> Tuple[Tuple[Address, Address, Address], str, str]:
    """Return the three servers, the name of the chain, and the scheme."""
    try:
        return _parse_url(re.sub("[\t\r\n]", "", url.strip()))
    except ValueError as error:
        # The URL is not quoted: it may hold a token.
        usage = "write it like emnet://chain.example"
        raise ValueError(f"the URL is no address of a service: it {error}; {usage}") from None


def _parse_url(url: str) -> Tuple[Tuple[Address, Address, Address], str, str]:
    scheme, rest = url.split("://", 1) if "://" in url else ("emnet", url)
    scheme = scheme.lower()
    scheme, web_port = {"ws": ("emnet", 80), "wss": ("emnets", 443)}.get(scheme, (scheme, 0))
    if scheme not in ("emnet", "emnets", "emnet+seed"):
        raise ValueError("does not begin with emnet://, emnets://, ws:// or wss://")
    rest, _, fragment = rest.removeprefix("@").partition("#")
    if "@" in rest:
        raise ValueError("has user info before an @ (pass a token as `token`)")
    if fragment:
        raise ValueError("has a fragment after a #")
    rest, _, query = rest.partition("?")
    authority, _, name = rest.partition("/")
    if web_port and "/" in name:
        raise ValueError("has the path of an HTTP proxy, which only the web client can use")
    if not set(name) <= set(_CHAIN_SIGNS) or len(name) > 64:
        raise ValueError("has a chain name that is not up to 64 letters, digits, dots and dashes")
    if name and scheme == "emnet+seed":
        raise ValueError("names a chain, and the legacy protocol has only one")
    host, port = _parse_host_port(authority, ("", web_port or 8081))
    if not port:
        raise ValueError("has port 0")
    defaults = {"dis": (host, port - 1), "udp": (host, 3478)}
    given: Dict[str, Address] = {}
    for option in filter(None, query.split("&")):
        key, equals, value = option.partition("=")
        key = unquote(key)
        if not equals or key not in defaults:
            raise ValueError("has an option that is neither dis= nor udp=")
        value = value if "[" in value else unquote(value)  # in brackets, % begins a zone
        at = _parse_host_port(value.removesuffix("/"), defaults[key])
        if value and given.setdefault(key, at) != at:
            raise ValueError(f"has the option {key}= twice")
    servers = {**defaults, **given}
    return ((host, port), servers["dis"], servers["udp"]), name, scheme


def _parse_host_port(text: str, default: Address) -> Address:
    if "[" not in text and text.count(":") > 1:
        raise ValueError("has an IPv6 address without brackets")
    match = re.fullmatch(r"(?:\[([\w.:%-]*)\]|((?:[\w.%-]|[^\0-\x7f\s])*))(?::(.*))?", text)
    host = (match[1] or match[2] or default[0]) if match else ""
    try:
        is_host = bool(host.encode("idna"))
    except UnicodeError:
        is_host = False
    if match is None or not is_host:
        raise ValueError("names no host")
    port = match[3] or str(default[1])
    if not re.fullmatch(r"\+?[0-9]{1,20}", port) or int(port) > 65535:
        raise ValueError("has a port that is not a number up to 65535")
    name, percent, zone = host.partition("%")
    return name.lower() + percent + zone, int(port)


def _trim(text: str) -> str:
    """Remove what editors put around a value: a byte order mark and whitespace."""
    return text.strip().lstrip("\ufeff").strip()


def _read_file(path: str) -> str:
    with open(path, "rb") as file:
        data = file.read((16 << 20) + 1)  # a device or a pipe may never end
    if len(data) > 16 << 20:
        raise ValueError(f"{path} is larger than 16 MiB")
    is_utf16 = data[:2] in (b"\xff\xfe", b"\xfe\xff")  # what `>` writes in Windows PowerShell
    return _trim(data.decode("utf-16" if is_utf16 else "utf-8", errors="replace"))


def _card(secret_file: Optional[str], card: Dict[str, str]) -> str:
    """Return the fields of a CONNECT that stay the same."""
    secret = _secret_in(secret_file) if secret_file else secrets.token_hex(16)
    text = ""
    for key, value in {"secret": secret, **card}.items():
        # The original ends a message at its first brace and a field at its first comma, even within a
        # string, so all signs that mean something are escaped.
        signs = (c if c in _PLAIN or ord(c) > 127 else f"\\u{ord(c):04x}" for c in value)
        text += f',"{key}":"{"".join(signs)}"' if value else ""
    if len(text.encode()) > 800:
        raise ValueError("name, data and token are too long: shorten them, or use base64")
    return text


def _secret_in(path: str) -> str:
    """Read the secret in a file; make one if there is none, or a power cut has left an empty one."""
    try:
        secret = _read_file(path)
        if not secret.isascii():
            raise ValueError(f"{path} holds no secret: expected 22 to 64 characters of base64url")
        if secret:
            return secret
    except FileNotFoundError:
        pass
    secret = secrets.token_hex(16)
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(secret + "\n")
        file.flush()
        os.fsync(file.fileno())
    return secret


#: Control characters, and those that turn a text (Unicode Standard Annex 9).
_CONTROLS = re.compile("[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


def plain(text: Union[str, bytes]) -> str:
    """Return a text of a stranger for people: it moves no cursor, and turns no words around it."""
    if not isinstance(text, str):
        text = text.decode(errors="replace")
    return _CONTROLS.sub("\ufffd", text)


def _printable(words: Dict[str, Any], key: str) -> str:
    return plain(str(words.get(key, "")))


def _seconds(words: Dict[str, Any], key: str) -> float:
    seconds = float(words.get(key) or 0)
    return min(seconds, _TIME_MAX) if seconds > 0 else 0.0  # what is no number is not above 0


def _parse_message(text: bytes) -> Dict[str, Any]:
    """Return a JSON object; an empty one for anything else."""
    try:
        message = json.loads(text)
    except (ValueError, RecursionError):
        return {}
    return message if isinstance(message, dict) else {}


def _servers(words: Dict[str, Any], key: str = "servers") -> List[Address]:
    entries, found = words.get(key), []
    for entry in entries[:8] if isinstance(entries, list) else []:
        with contextlib.suppress(ValueError):
            found.append(_parse_host_port(str(entry), ("", 0)))
    return [at for at in found if at[1]]


def _usable(learned: List[Address], instance: Address) -> List[Address]:
    """Leave out addresses that name no single host, and the loopback of another host."""
    def is_usable(host: str) -> bool:
        try:
            ip = ipaddress.ip_address(host)
        except ValueError:
            return True
        is_foreign = ip.is_loopback and not _is_loopback(instance[0])
        return not (ip.is_multicast or ip.is_unspecified or is_foreign)

    return [at for at in learned if is_usable(at[0])]


def _read_peer(words: Dict[str, Any]) -> Optional[Peer]:
    address = _read_text(str(words.get("ip")).encode())
    if words["msg"] == "NONE":
        return None
    if address is None:
        raise ValueError("no socket")
    key, data = str(words.get("key", "")), str(words.get("data", ""))
    return Peer(address, _printable(words, "peer"), _printable(words, "name"), data, key)


def _check(data: bytes) -> None:
    if not isinstance(data, (bytes, bytearray, memoryview)):
        raise TypeError(f"a message is bytes, not {type(data).__name__}; a text has .encode()")
    if len(data) > MESSAGE_BYTES_MAX:
        raise ValueError(f"a message has {MESSAGE_BYTES_MAX} bytes at most, not {len(data)}")


@functools.lru_cache(maxsize=1024)  # it runs for every datagram
def _canonical(address: Any) -> Address:
    ip = ipaddress.ip_address(address[0].partition("%")[0])
    return str(getattr(ip, "ipv4_mapped", None) or ip), address[1]


def _text(address: Address) -> str:
    return f"[{address[0]}]:{address[1]}" if ":" in address[0] else f"{address[0]}:{address[1]}"


def _read_text(text: bytes) -> Optional[Address]:
    ip, _, port = text.decode(errors="replace").strip().rpartition(":")
    try:
        number = int(port)
        return _canonical((ip.strip("[]"), number)) if 0 < number < 65536 else None
    except ValueError:
        return None


#: The comprehension-required attributes of RFC 8489, and those that RFC 3489 servers send.
_STUN_ATTRIBUTES = {1, 2, 4, 5, 6, 8, 9, 0xA, 0xB, 0x14, 0x15, 0x1C, 0x1D, 0x1E, 0x20}


def _read_stun(data: bytes, transaction: bytes) -> Optional[Address]:
    """Read the answer to a Binding request (RFC 8489, 14.2)."""
    if data[:2] != b"\1\1" or data[4:20] != b"\x21\x12\xa4\x42" + transaction:
        return None
    rest = data[20:]
    if int.from_bytes(data[2:4], "big") != len(rest) or len(rest) % 4:
        return None
    attributes: Dict[int, bytes] = {}
    while rest:
        kind, size = struct.unpack_from(">HH", rest)
        value, rest = rest[4 : 4 + size], rest[4 + (size + 3) // 4 * 4 :]
        if len(value) != size or (kind < 0x8000 and kind not in _STUN_ATTRIBUTES):
            return None
        attributes.setdefault(kind, value)
    # XOR-MAPPED-ADDRESS wins, because some routers rewrite a plain MAPPED-ADDRESS.
    mask = data[4:20] if 0x20 in attributes else bytes(16)
    value = attributes.get(0x20, attributes.get(1, b""))
    if (value[1:2], len(value)) not in ((b"\1", 8), (b"\2", 20)):
        return None
    port = struct.unpack(">H", bytes(a ^ b for a, b in zip(value[2:4], mask)))[0]
    ip = ipaddress.ip_address(bytes(a ^ b for a, b in zip(value[4:], mask)))
    return _canonical((str(ip), port))


def _is_loopback(ip: str) -> bool:
    return ipaddress.ip_address(ip).is_loopback


def _is_private(ip: str) -> bool:
    """Judge as the service does; `ipaddress` has other ranges, which vary between versions."""
    ranges = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 169.254.0.0/16 fc00::/7 fe80::/9"
    return any(ipaddress.ip_address(ip) in ipaddress.ip_network(it) for it in ranges.split())


def _unreachable_cause(peer: str, own: str, local: str) -> str:
    """Guess why a neighbour does not answer, from its IP and our announced and local ones."""
    if _is_loopback(peer) != _is_loopback(own):
        who = "it" if _is_loopback(peer) else "this node"
        return f"{who} joined by a loopback address; join by one that other hosts can reach"
    if (":" in peer) != (":" in own):
        return f"it uses another address family ({'IPv6' if ':' in peer else 'IPv4'})"
    if _is_private(peer) != _is_private(own):
        who = "it" if _is_private(peer) else "this node"
        return f"{who} has a private address, which is only reachable within its own network"
    if peer == own != local:
        return "it is behind the same NAT, which may not support hairpinning"
    return "it has stopped, or a NAT or firewall blocks UDP between the two nodes"


def _local_address(family: int, to: Address) -> str:
    """Return our address on the route to another one. No packet is sent."""
    with socket.socket(family, socket.SOCK_DGRAM) as udp:
        udp.connect(to)
        return _canonical(udp.getsockname())[0]


def _reason(error: Exception) -> str:
    """Describe a failed connect alike for all instances, so that retries do not repeat an event."""
    if isinstance(error, OSError) and error.errno and "Connect call failed" in str(error):
        return os.strerror(error.errno)
    return str(error) or "no answer"


async def _wait_for_event(event: asyncio.Event, seconds: float) -> None:
    """Wait, and set the event on timeout. Before 3.12, `wait_for` can swallow a cancellation."""
    timer = asyncio.get_running_loop().call_later(min(seconds, _TIME_MAX), event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()


def _disconnect(writer: asyncio.StreamWriter) -> None:
    """Close without waiting for a TLS close_notify, which a frozen instance never sends."""
    if not writer.is_closing():
        writer.close()
        writer.transport.abort()


def _is_fit(peer: Address, own: Address) -> bool:
    """Return whether datagrams may go there: never to many hosts, nor from outside into our own."""
    ip = ipaddress.ip_address(peer[0])
    many = ip.is_multicast or ip.is_unspecified or peer[0] == "255.255.255.255"
    return not many and (ip.is_global or not ipaddress.ip_address(own[0]).is_global)


async def _resolve(at: Address) -> List[Tuple[int, Address]]:
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(*at, type=socket.SOCK_STREAM)
    return [(int(family), (str(address[0]), int(address[1]))) for family, _, _, _, address in found]


def _trust(ca: Optional[str]) -> ssl.SSLContext:
    pem = "\n".join(map(_trim, _read_file(ca).splitlines())) if ca else ""
    if "-----BEGIN CERTIFICATE-----" in pem and "BEGIN TRUSTED" not in pem:
        trust = ssl.create_default_context(cadata=pem.encode("ascii", "replace").decode())
    else:
        trust = ssl.create_default_context(cafile=ca)
    if ca:
        # Python 3.13 turned this on. It rejects a CA made by plain `openssl req -x509`, which has
        # no key usage, although the user chose to trust it.
        trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
    trust.minimum_version = ssl.TLSVersion.TLSv1_3
    return trust


def _explain(host: str, error: ssl.SSLError) -> str:
    """Return a sentence on a failed handshake, with the way out."""
    text = str(error)
    if "not valid for" in text:
        text += "; write the URL with a name that the certificate is for"
    elif any(word in text for word in ("issuer", "self", "signature")):
        text += "; if the service has an authority of its own, give its certificate as `ca`"
    elif not isinstance(error, ssl.SSLCertVerificationError):
        text += "; see that the URL names the port of -chain-addr"
    return f"{host}: {text}"


def _certified(host: str, service: str) -> str:
    """Return the name that the certificate of an instance has to be for: the one that led to it.

    Where the service told a bare address, it is that of the service.
    """
    def is_bare(host: str) -> bool:
        try:
            return bool(ipaddress.ip_address(host))
        except ValueError:
            return False

    return service if is_bare(host) and not is_bare(service) else host


async def _reach(
    to: List[Address], family: int, last: Optional[Address]
) -> Tuple[socket.socket, Address, str]:
    """Connect to any instance of the service, in an order of our own; return its name as well.

    The instance that was reached `last` comes last: something was wrong with it. The service compares
    our sockets with the address that the call comes from, so the family is theirs.
    """
    found = await asyncio.gather(*(_resolve(at) for at in to), return_exceptions=True)
    error = next((it for it in found if isinstance(it, Exception)), OSError("no address"))
    hosts: Dict[Tuple[int, Address], str] = {}
    for (host, _), it in zip(to, found):
        if not isinstance(it, BaseException):
            hosts = {**{at: _certified(host, to[0][0]) for at in it}, **hosts}
    instances = [it for it in hosts if it[0] == family] or list(hosts)
    instances.sort(key=lambda it: (it[1] != last, random.random()))  # the next one stands at the end
    tries: Set[asyncio.Future[Any]] = set()
    try:
        while instances or tries:
            if instances:
                tries.add(asyncio.ensure_future(asyncio.wait_for(_dial(*instances.pop()), 2.0)))
            # One that takes long is not waited for alone.
            pause = 0.25 if instances else None
            done, tries = await asyncio.wait(
                tries, timeout=pause, return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                failure = task.exception()
                if failure is None:
                    done.remove(task)
                    tries |= done
                    way, of, at = task.result()
                    return way, at, hosts[of, at]
                error = failure if isinstance(failure, Exception) else error
        raise error
    finally:
        for task in tries:
            task.cancel()
            task.add_done_callback(_close)


def _close(task: asyncio.Future[Any]) -> None:
    if not task.cancelled() and task.exception() is None:
        task.result()[0].close()


async def _dial(family: int, at: Address) -> Tuple[socket.socket, int, Address]:
    way = socket.socket(family, socket.SOCK_STREAM)
    try:
        way.setblocking(False)
        way.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in (("TCP_KEEPIDLE", 20), ("TCP_KEEPINTVL", 5)):
            if hasattr(socket, name):
                way.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        await asyncio.get_running_loop().sock_connect(way, at)
        return way, family, at
    except BaseException:
        way.close()
        raise


async def _open(
    way: socket.socket, host: str, tls: Optional[ssl.SSLContext]
) -> Tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    try:
        name = host if tls else None
        return await asyncio.open_connection(sock=way, ssl=tls, server_hostname=name)
    except BaseException:
        way.close()
        raise
