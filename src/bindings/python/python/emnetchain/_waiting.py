"""Waits for a native operation, in an event loop or by blocking."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import socket
import sys
import threading
import time
import weakref
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ._native import Operation, Wakeup

T = TypeVar("T")

#: Python handles signals such as Ctrl-C only between native calls, so each waits at most this long.
_WAIT_SLICE = 0.05

#: How long a series of calls that complete at once may run before it yields to the event loop.
_TIME_SLICE = 0.002


class _LoopSocket(socket.socket):
    """A socket that closes when it is garbage collected, as an event loop has no close hook."""

    def __del__(self) -> None:
        self.close()


class _Waiters:
    """The operations that wait in one event loop. It must not keep the loop alive."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.wakeup, descriptor = Wakeup.open()
        self.tokens = itertools.count()
        self.futures: dict[int, asyncio.Future[None]] = {}
        self._socket, self._process = _LoopSocket(fileno=descriptor), os.getpid()
        try:
            loop.add_reader(descriptor, self._read)
            self._socket.setblocking(False)
        except NotImplementedError:  # the default loop on Windows
            self._socket.setblocking(True)
            weakref.finalize(loop, self._socket.shutdown, socket.SHUT_RDWR).atexit = False
            threading.Thread(target=self._forward, args=[weakref.ref(loop)], daemon=True).start()

    def _read(self) -> None:
        if os.getpid() != self._process:
            return  # a forked child that shuts down the loop must not consume its parent's wake-up
        with contextlib.suppress(BlockingIOError):
            self._socket.recv(64)
        self._wake()

    def _forward(self, loop: weakref.ref[asyncio.AbstractEventLoop]) -> None:
        with contextlib.suppress(OSError, RuntimeError):  # the loop is closed
            while self._socket.recv(64) and (alive := loop()):
                alive.call_soon_threadsafe(self._wake)
                del alive

    def _wake(self) -> None:
        for token in self.wakeup.take():
            future = self.futures.get(token)
            if future is not None and not future.done():
                future.set_result(None)


_WAITERS: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters]
_WAITERS = weakref.WeakKeyDictionary()


async def complete(operation: Operation[T], on_wake: Callable[[], Awaitable[None]] | None = None) -> T:
    """Await an operation. If this is cancelled, it has taken no event and sent no message.

    After each wait, `on_wake` is awaited before the operation continues.
    """
    loop = asyncio.get_running_loop()
    waiters = _WAITERS.get(loop) or _WAITERS.setdefault(loop, _Waiters(loop))
    token = next(waiters.tokens)
    try:
        while (result := operation.poll(waiters.wakeup, token)) is None:
            future = waiters.futures[token] = loop.create_future()
            await future
            if on_wake:
                await on_wake()
        return result[0]
    except asyncio.CancelledError as error:
        # asyncio's timeouts have no text, but their traceback shows this exception.
        if sys.version_info >= (3, 11) and (cause := operation.cause()):
            error.add_note(f"emnetchain was waiting: {cause}")
        raise
    finally:
        waiters.futures.pop(token, None)
        operation.cancel()


def block_on(operation: Operation[T], timeout: float | None = None) -> T:
    """Wait for an operation without the GIL. Raise `TimeoutError` after `timeout` seconds."""
    try:
        left = math.inf if timeout is None else timeout
        deadline = time.monotonic() + left
        while (result := operation.wait(min(left, _WAIT_SLICE))) is None:
            if not left > 0:
                cause = operation.cause()
                raise TimeoutError(f"timed out after {timeout} s" + (f": {cause}" if cause else ""))
            left = deadline - time.monotonic()
        return result[0]
    finally:
        operation.cancel()


class TimeSlice:
    """Yields to the event loop regularly while calls keep completing without waiting.

    Otherwise a loop of such calls would starve other tasks, and could not be cancelled.
    """

    def __init__(self) -> None:
        self.ends_at = 0.0

    async def renew(self) -> None:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            # A forked child, where newer Pythons never resume the task. The caller raises instead.
            return
        await asyncio.sleep(0)
        self.ends_at = time.monotonic() + _TIME_SLICE
