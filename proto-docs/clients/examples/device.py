"""A device that offers a file to pages: device.py emnet://127.0.0.1/device FILE (needs the wheel)

Its page is web/examples/download.html. A page sends "get" or "cancel". The device sends "size N" and
then "data BYTES" for each chunk, or "error TEXT". It answers any call with its uptime. Every member
of the room may ask, so give a real device's room a token.
"""

import asyncio
import sys
import time
from pathlib import Path

import emnetchain as em

# Messages to one member stay in order, so an answer waits behind the chunks that are queued for the
# same page. With one chunk at a time, that takes a quarter of a second at 1 Mbit/s. The price is at
# most one chunk for each round trip: 6 Mbit/s at 40 ms.
CHUNK_BYTES = 32 * 1024


async def upload(node: em.Node, page: str, path: Path) -> None:
    try:
        size, confirmed = path.stat().st_size, 0
        with path.open("rb") as file:
            await node.send_to(page, b"size %d" % size)
            while confirmed < size:
                chunk = file.read(min(CHUNK_BYTES, size - confirmed))
                if not chunk:
                    raise OSError("the file has shrunk")
                await node.send_to(page, b"data " + chunk)
                # This waits for the one page alone. The page has a grace, so the call also waits
                # while the page is offline, and the download continues when it returns.
                await node.flush_to(page)
                confirmed += len(chunk)
                print(f"{page} has {confirmed} of {size} bytes", flush=True)
    except OSError as error:  # this includes DeliveryError
        print(f"{page}: {error}", file=sys.stderr)
        await node.send_to(page, f"error {error}".encode())


async def serve(url: str, path: Path) -> None:
    started_at = time.monotonic()
    uploads: dict[str, asyncio.Task[None]] = {}

    def cancel(page: str) -> None:
        if page in uploads and uploads.pop(page).cancel():
            print(f"{page}: cancelled", flush=True)

    def uptime(_: em.Request) -> bytes:
        return b"%d s" % (time.monotonic() - started_at)

    # The grace keeps the device a member through short outages, and lowers its idle traffic.
    async with em.Node(url, name="device", grace=30, watch_members=True, on_request=uptime) as node:
        async for event in node:
            if isinstance(event, em.Received) and event.sender:
                if event.data in (b"get", b"cancel"):
                    cancel(event.sender)
                if event.data == b"get":
                    uploads[event.sender] = asyncio.create_task(upload(node, event.sender, path))
            elif isinstance(event, em.Left):
                cancel(event.id)
            elif isinstance(event, em.Refused):
                sys.exit(f"refused: {event.text}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: device.py URL FILE")
    try:
        asyncio.run(serve(sys.argv[1], Path(sys.argv[2])))
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
