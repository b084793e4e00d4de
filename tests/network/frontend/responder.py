"""The native counterpart of `serve` in proto-docs/clients/web/test/figures.js: responder.py URL"""

import sys
import time

import emnetchain

CHUNK = bytes(64 * 1024)
DOWNLOAD_SECONDS = 6


def megabits(arrivals: list[float]) -> float:
    """Returns the rate of the chunks that arrived at these times, without the first second."""
    steady = [at for at in arrivals if at >= arrivals[0] + 1]
    return (len(steady) - 1) * len(CHUNK) * 8 / (steady[-1] - steady[0]) / 1e6


def main() -> None:
    arrivals: list[float] = []
    with emnetchain.BlockingNode(sys.argv[1]) as node:
        for event in node:
            if isinstance(event, emnetchain.Status) and event.id:
                print("joined", flush=True)
            if not isinstance(event, emnetchain.Received) or not event.sender:
                continue
            if len(event.data) >= len(CHUNK):
                arrivals.append(time.monotonic())
            elif event.data == b"?":
                node.send_to(event.sender, str(megabits(arrivals)).encode())
                arrivals.clear()
            elif event.data == b"!":
                end = time.monotonic() + DOWNLOAD_SECONDS
                while time.monotonic() < end:
                    node.send_to(event.sender, CHUNK)
                node.send_to(event.sender, b"?")
            elif event.data == b"input":
                node.send_to(event.sender, bytes(100), reliable=False)
            else:
                node.send_to(event.sender, event.data)


main()
