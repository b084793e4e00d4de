"""Runs the `on_request` of a `Node`."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Union

from ._errors import RequestError
from ._events import NodeEvent, Request
from ._monitor import LOG
from ._native import NodeHandle
from ._waiting import complete

Data = Union[bytes, bytearray, memoryview]
Handler = Callable[[Request], Union[Data, None, Awaitable[Union[Data, None]]]]


class RequestServer:
    """Gets requests from the loop over the events, and takes them itself while that loop is busy."""

    def __init__(self, handle: NodeHandle, handler: Handler) -> None:
        self._handle, self._handler, self._loop = handle, handler, asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        #: Handlers that have yet to start. The loop lets them, so that no later message overtakes.
        self.unstarted = 0
        self._spawn(self._run())

    def takes(self, event: NodeEvent | None) -> bool:
        if isinstance(event, Request):
            self.unstarted += 1
            self._spawn(self._answer(event))
        return isinstance(event, Request)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run(self) -> None:
        while self.takes(await complete(self._handle.next_request())):
            await asyncio.sleep(0)

    async def _answer(self, request: Request) -> None:
        self.unstarted -= 1
        try:
            answer = self._handler(request)
            data = await answer if inspect.isawaitable(answer) else answer
            await self._respond(request, b"" if data is None else data, None)
        except RequestError as error:
            await self._respond(request, b"", str(error))
        except Exception:  # noqa: BLE001 (its text may hold secrets, so the caller does not get it)
            LOG.exception("emnetchain: on_request has failed for %s", request.sender)
            await self._respond(request, b"", "the handler has failed")

    async def _respond(self, request: Request, data: Data, reason: str | None) -> None:
        # If the node has ended, the caller learns that.
        with contextlib.suppress(ConnectionError):
            if waiting := self._handle.respond((request.sender, request.number), data, reason):
                await complete(waiting)
