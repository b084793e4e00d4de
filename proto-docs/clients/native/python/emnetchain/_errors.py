"""The package's exceptions. The native module raises them by name."""

from __future__ import annotations


class NoNeighbour(ConnectionError):
    """This side has no neighbour now: wait for `Up`, or send reliably."""


class Undelivered(ConnectionError):
    """A flush found that `count` messages were dropped without being acknowledged."""

    def __init__(self, text: str, count: int = 0) -> None:
        super().__init__(text)
        self.count = count


class DeliveryError(Undelivered):
    """A `Node` cannot confirm that `count` messages were delivered. `reason` is one of:

    - "lost": an addressee has missed them, or may have.
    - "not_received": their addressee is not in the chain, or is beyond an older client.
    - "alone": there was no other node.
    - "unconfirmed": no loss is known, but nothing is confirmed beyond an older client.
    - "aborted": the engine has failed.
    """

    def __init__(self, text: str, count: int = 0, reason: str = "lost") -> None:
        super().__init__(text, count)
        self.reason = reason


class MembersError(ConnectionError):
    """The members or the host are not known. `reason` is one of:

    - "disabled": the service's operator has switched the member list off.
    - "unsupported": the service is too old.
    - "unavailable": the service has not answered for 15 seconds.
    """

    def __init__(self, text: str, reason: str = "unavailable") -> None:
        super().__init__(text)
        self.reason = reason
