"""The events of a node. The native module creates them by name, with positional arguments."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, field
from typing import Union

#: If the service cannot verify a neighbour's address, it gives a placeholder from this network.
_PLACEHOLDERS = ipaddress.ip_network("100::/64")


@dataclass(frozen=True)
class Peer:
    """A neighbour, as it describes itself."""

    address: tuple[str, int]
    #: The id stays the same if the neighbour changes its address, or restarts with its secret.
    id: str = ""
    name: str = ""
    data: str = ""

    def __str__(self) -> str:
        host, port = self.address
        where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        if host.startswith("100:") and ipaddress.ip_address(host) in _PLACEHOLDERS:
            where = self.id
        return f"{self.name} ({where})" if self.name else where


@dataclass(frozen=True)
class Up:
    """The link to the neighbour on one side is established."""

    part: str
    peer: Peer


@dataclass(frozen=True)
class Down:
    """A link has ended. The repair is automatic."""

    part: str
    why: str


@dataclass(frozen=True)
class Status:
    """The service has accepted the node, or there is a temporary problem. Links are not affected.

    `trouble` describes the problem, and is None if there is none. It is usually about the service.
    If it ends in `(UNREACHABLE)` it is about a neighbour, and if it ends in `(UNDELIVERED)`, about
    dropped messages.
    """

    trouble: str | None
    #: This node's id, once the service has assigned one.
    id: str = ""


@dataclass(frozen=True)
class Refused:
    """The service has rejected this node permanently. This is the last event.

    Reading on raises `ConnectionError`, also in a loop over the events.
    """

    code: str
    field: str
    text: str


@dataclass(frozen=True)
class Received:
    """A message that was addressed to this `Node`, or broadcast to all members."""

    #: The sender's id.
    sender: str | None
    data: bytes
    is_broadcast: bool
    #: The key that signed the message. Comparisons and `repr` ignore it.
    key: str | None = field(default=None, compare=False, repr=False)
    #: False if it was sent with `reliable=False`. Comparisons and `repr` ignore it.
    is_reliable: bool = field(default=True, compare=False, repr=False)

    @property
    def is_verified(self) -> bool:
        """Whether the message is from `sender`, and unaltered. Every delivered one is."""
        return self.key is not None


@dataclass(frozen=True)
class Request:
    """With `take_requests`: a member waits for this node's `respond` or `reject`."""

    sender: str
    data: bytes
    #: The sender's key. The request is verified as a message is.
    key: str = field(repr=False)
    #: The sender's number for the call.
    number: int = field(repr=False)


@dataclass(frozen=True)
class Gap:
    """This `Node` has missed reliable messages, because it was cut off or did not read."""

    #: The sender's id. It is None if the node has missed events that are not messages.
    sender: str | None
    #: An upper bound on the number missed. It may count messages for other members too.
    messages: int


@dataclass(frozen=True)
class Unreached:
    """With `watch_delivery`: messages that this node sent have not reached the member `to`."""

    to: str
    messages: int
    #: True if that member has left or never was in the room. If false, the member is absent, and
    #: still gets the messages if it returns within 30 seconds.
    is_final: bool


@dataclass(frozen=True)
class Link:
    """The path of the link to a neighbour. It comes after each `Up`, and when the path changes."""

    part: str
    #: "direct" or "relayed".
    path: str
    #: Always true.
    is_encrypted: bool


@dataclass(frozen=True)
class LinkStats:
    """The state of the link to one member, which is sampled up to four times a second."""

    #: "direct" or "relayed".
    path: str
    #: The smoothed round-trip time, in seconds.
    round_trip: float
    #: The fraction of this node's packets that were lost in about the last 5 seconds, from 0 to 1.
    loss: float
    #: The bytes of reliable `send_to` messages that the member has not confirmed yet.
    queued_bytes: int


@dataclass(frozen=True)
class Grants:
    """A member's permissions, from the claim `emnet` of its access token."""

    #: Whether it may remove members and close the room. With None, it may while it is the host.
    moderate: bool | None = None
    #: Whether its user may have only one node in the room, so that a newer node replaces it.
    exclusive: bool = False
    #: Whether it may write the room's state without being the host.
    write: bool = False


@dataclass(frozen=True)
class Member:
    """A node that the service counts as present in the room."""

    id: str
    #: The name that the member chose. It is neither unique nor verified.
    name: str
    data: str
    #: Its public key. Comparisons and `repr` ignore this field and all the following fields.
    key: str | None = field(default=None, compare=False, repr=False)
    #: The user that its access token names, as the service has verified it.
    user: str | None = field(default=None, compare=False, repr=False)
    #: The permissions in its access token.
    grants: Grants = field(default_factory=Grants, compare=False, repr=False)
    #: Whether it is silent, and remains a member only because of its `grace`.
    is_away: bool = field(default=False, compare=False, repr=False)


@dataclass(frozen=True)
class Joined:
    """A node has become a member.

    After joining, a node first gets this event for each existing member, including itself. A
    member's first message waits for this event, for up to 2 seconds.
    """

    member: Member


@dataclass(frozen=True)
class Left:
    """A member, possibly this node, has left, crashed or lost the service.

    Its last messages may still follow, and it may join again with the same id.

    `why` is "left", "silent" (crashed, asleep or offline), "removed" (by the host, an operator or
    the service) or "restarted". It is None if this node was disconnected when the member left.
    Comparisons ignore it.
    """

    id: str
    why: str | None = field(default=None, compare=False)


@dataclass(frozen=True)
class Away:
    """With `watch_away`: a member is silent, and within its `grace`. `Back` or `Left` follows.

    It keeps its membership and the host role meanwhile, but no sender waits for it.
    """

    id: str


@dataclass(frozen=True)
class Back:
    """With `watch_away`: a member that was `Away` has returned within its `grace`."""

    id: str


@dataclass(frozen=True)
class Host:
    """The member that has been present the longest. All nodes get the same host for one epoch.

    A host that has lost its connection is the last to learn that it was replaced. So put the epoch
    into the host's messages, and ignore a message whose epoch is lower than one you have seen.
    """

    id: str
    #: The number of this host's term. It rises whenever the host changes, not necessarily by one.
    epoch: int


@dataclass(frozen=True)
class Updated:
    """With `watch_room`: a member's data, user or grants have changed.

    Changes in quick succession are merged into one event.
    """

    member: Member


@dataclass(frozen=True)
class State:
    """The document that the host keeps for its room. With `watch_room` it is also an event.

    Changes in quick succession are merged into one event. Before a `Host` event, the node gets a
    `State` with everything that earlier hosts have written.
    """

    #: It is 0 before the first write, and rises with each write, not necessarily by one.
    version: int
    data: bytes


@dataclass(frozen=True)
class WatchFailed:
    """The service does not provide the member list.

    The node keeps trying. If it succeeds, it reports that with a `Host` event.
    """

    #: As in `MembersError`.
    reason: str
    text: str


#: What a `Node` or a `BlockingNode` yields. Later releases may add to it.
NodeEvent = Union[
    Received, Gap, Unreached, Joined, Left, Host, WatchFailed, Up, Down, Link, Status, Refused,
    Updated, State, Away, Back, Request,
]  # fmt: skip
