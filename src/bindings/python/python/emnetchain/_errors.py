"""The package's exceptions. The native module raises them by name."""

from __future__ import annotations


class Crashed(ConnectionError):
    """A bug in the library has ended the node. The text has the cause; please report it."""


class DeliveryError(ConnectionError):
    """A `Node` cannot confirm that `count` messages were delivered. `reason` is one of:

    - "lost": a recipient has missed them.
    - "not_received": their recipient has left, or never was in the room.
    - "alone": there was no other node.
    - "unconfirmed": the outcome is unknown, and they may still arrive. Their recipient is absent,
      or the chain has stayed broken.
    - "aborted": the node has crashed, or its thread has failed, so the outcome is unknown.

    `is_expected` marks errors that are normal when a program ends, such as when all players say
    goodbye and quit together. The end of `with` only logs such an error, instead of raising it.
    It is true in these cases:

    - The node was alone.
    - Each recipient concerned is gone, and either the program had read its `Left`, or it left so
      recently that the program could not have known.
    """

    def __init__(
        self, text: str, count: int = 0, reason: str = "lost", is_expected: bool = False
    ) -> None:
        super().__init__(text)
        self.count, self.reason, self.is_expected = count, reason, is_expected


class MembersError(ConnectionError):
    """The members or the host are not known. `reason` is one of:

    - "disabled": the service's operator has switched the member list off.
    - "unavailable": the service has not answered for 15 seconds.
    """

    def __init__(self, text: str, reason: str = "unavailable") -> None:
        super().__init__(text)
        self.reason = reason


class RequestError(Exception):
    """A `request` has no answer. A handler raises `RequestError(text)` to reject its request.

    `reason` is "rejected", "timeout", "gone" (the recipient has left or restarted), "no_handler",
    "busy", "too_large", "not_receiving" or "ended". If `may_be_handled` is false, the recipient's
    program has not got the request and never will, so a retry cannot repeat its effect.
    """

    def __init__(self, text: str, reason: str = "rejected", may_be_handled: bool = True) -> None:
        super().__init__(text)
        self.reason, self.may_be_handled = reason, may_be_handled


class RoomError(Exception):
    """A call about the room has failed. `reason` is one of:

    - "not_host": this node is not the host, or not in that epoch.
    - "forbidden": an access token's grant or a decision of the back end forbids the call.
    - "conflict": the state has changed since this node read it. Read it again.
    - "no_such_member": no other node in the room has that id.
    - "too_large": an argument exceeds its limit.
    - "full": the service has reached its limit on the stored data of rooms.
    - "busy": changes are arriving faster than the service's rate limit allows.
    - "disabled": the service's operator has switched this feature off.
    - "unsupported": the service is too old for the call.
    - "unavailable": the service could not be reached for 15 seconds.
    - "unconfirmed": the service has not confirmed the change, which may have taken effect.
    - "needs_tls": the access token would cross a public network without TLS.

    Every reason except "unconfirmed" means that the room is unchanged.
    """

    def __init__(self, text: str, reason: str = "unavailable") -> None:
        super().__init__(text)
        self.reason = reason
