"""Chats along a chain, also with `EMNetChain node … --stdin`: chat.py emnet://127.0.0.1 ada"""

import asyncio
import concurrent.futures
import signal
import sys
import threading
from typing import Any, Callable

import emnetchain


async def in_thread(call: Callable[..., Any], *args: Any) -> Any:
    """Like `asyncio.to_thread`, but a call that blocks does not keep the program from exiting."""
    result: concurrent.futures.Future[Any] = concurrent.futures.Future()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(call(*args))
        except OSError as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(result)


def show(text: object) -> None:
    # Not sys.stdout: Python aborts at exit if a blocked thread holds a standard stream's lock.
    with open(1, "wb", closefd=False) as stdout:
        stdout.write(f"{text}\n".encode())


async def listen(chain: emnetchain.Chain, fail: Callable[[object], None]) -> None:
    async for event in chain:
        is_text = isinstance(event, emnetchain.Broadcast)
        # A full pipe must not block the event loop, or the neighbours take this node for dead.
        await in_thread(show, emnetchain.plain(event.data) if is_text else event)
        if isinstance(event, emnetchain.Refused):
            fail(f"refused: {event.text} {event.code}")
        elif isinstance(event, emnetchain.Missed):
            fail(f"{event.count} lines were not shown: the output was blocked for too long")


async def send_input(chain: emnetchain.Chain, name: str, fail: Callable[[object], None]) -> None:
    prefix, rest = f"{name}: ".encode() if name else b"", b""
    with open(0, "rb", buffering=0, closefd=False) as stdin:
        # The last line may lack its newline.
        while data := await in_thread(stdin.read, 65536) or (b"\n" if rest else b""):
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                try:
                    await chain.broadcast(prefix + line.removesuffix(b"\r"))
                except ValueError as error:
                    fail(f"a line was not delivered: {error}")
    await chain.flush()


async def main(url: str, name: str = "") -> int:
    status = 0

    def fail(why: object) -> None:
        nonlocal status
        status = 1
        print(why, file=sys.stderr)

    # Before Python 3.11, Ctrl-C raises an exception at any point inside asyncio, which may then hang.
    if sys.platform != "win32":
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, asyncio.current_task().cancel)
    async with emnetchain.join(url, name=name) as chain:
        listening = asyncio.ensure_future(listen(chain, fail))
        sending = asyncio.ensure_future(send_input(chain, name, fail))
        await asyncio.wait([listening, sending], return_when=asyncio.FIRST_COMPLETED)
        sending.cancel()
    # This flush reports lines of other nodes that could not be forwarded while leaving.
    for outcome in await asyncio.gather(listening, sending, chain.flush(), return_exceptions=True):
        if isinstance(outcome, Exception):
            fail(outcome)
    return status


if len(sys.argv) not in (2, 3):
    sys.exit("usage: chat.py URL [NAME]")
try:
    sys.exit(asyncio.run(main(*sys.argv[1:])))
except (OSError, ValueError) as error:
    sys.exit(f"cannot join: {error}")
except (KeyboardInterrupt, asyncio.CancelledError):
    sys.exit(130)
