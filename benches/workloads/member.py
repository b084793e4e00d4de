"""One member of a workload. It answers each JSON command on its input with one line of JSON."""

from __future__ import annotations

import collections
import json
import struct
import sys
import threading
import time
from typing import Any

from transports import EnetMesh, Room, Transport, UdpMesh

# A message's stream, and when it was due. All members share the machine's monotonic clock.
HEADER = struct.Struct("<Id")


class Member:
    """The public methods are the commands."""

    transport: Transport

    def __init__(self) -> None:
        self._delays: dict[int, list[float]] = collections.defaultdict(list)

    def join(self, transport: str, url: str, address: str, options: dict[str, Any]) -> str | None:
        """Return the name by which others reach this member, or None for an unknown option."""
        if transport == "udp":
            self.transport = UdpMesh(address, self._receive)
        elif transport == "enet":
            self.transport = EnetMesh(address, self._receive)
        elif Room.supports(options):
            self.transport = Room(url, options, self._receive)
        else:
            return None
        return self.transport.name

    def meet(self, names: list[str]) -> None:
        self.transport.meet([name for name in names if name != self.transport.name])

    def send(
        self,
        stream: int,
        to: str | None,
        reliable: bool,
        size: int,
        count: int,
        hertz: int,
        phase: float,
    ) -> None:
        """Start a stream. A send that blocks adds to the latency of the messages behind it."""

        def run() -> None:
            first = int(time.monotonic() * hertz) + 1 + phase
            for number in range(count):
                due = (first + number) / hertz
                time.sleep(max(0, due - time.monotonic()))
                self.transport.send(to, HEADER.pack(stream, due).ljust(size), reliable)

        threading.Thread(target=run, daemon=True).start()

    def count(self, streams: list[int]) -> int:
        return sum(len(self._delays[stream]) for stream in streams)

    def delays(self, streams: list[int]) -> list[float]:
        return [delay for stream in streams for delay in self._delays[stream]]

    def cpu(self) -> float:
        return time.process_time()

    def _receive(self, data: bytes) -> None:
        stream, due = HEADER.unpack_from(data)
        self._delays[stream].append(time.monotonic() - due)


def main() -> None:
    member = Member()
    for command, arguments in map(json.loads, sys.stdin):
        print(json.dumps(getattr(member, command)(**arguments)), flush=True)


if __name__ == "__main__":
    main()
