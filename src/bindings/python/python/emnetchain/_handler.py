"""Runs the `on_request` of a `Node`."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Union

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
        self._tasks: set[asyncio.Future[Any]] = set()
        #: The tasks that have yet to run their first step.
        self._starting: set[asyncio.Future[Any]] = set()
        self._spawn(self._run())

    async def next_event(self) -> NodeEvent:
        """Take the next event, once the handlers of all earlier requests have started."""
        await self._let_tasks_start()
        # This server may also take a request while the caller waits, or just before it wakes.
        return self._handle.try_next() or await complete(self._handle.next(), self._let_tasks_start)

    def takes(self, event: NodeEvent | None) -> bool:
        if isinstance(event, Request):
            self._settle(event, lambda: self._handler(event))
        return isinstance(event, Request)

    def _spawn(self, work: Awaitable[Any]) -> asyncio.Future[Any]:
        task = asyncio.ensure_future(work, loop=self._loop)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        self._starting.add(task)
        self._loop.call_soon(self._starting.discard, task)
        return task

    async def _let_tasks_start(self) -> None:
        while self._starting:
            await asyncio.sleep(0)

    async def _run(self) -> None:
        while self.takes(await complete(self._handle.next_request())):
            await self._let_tasks_start()
            # Skip one iteration of the event loop, so that a flood of requests cannot starve `next_event`.
            await asyncio.sleep(0)

    def _settle(self, request: Request, result: Callable[[], Any]) -> None:
        try:
            answer = result()
            if inspect.isawaitable(answer):
                self._spawn(answer).add_done_callback(lambda it: self._settle(request, it.result))
            else:
                self._respond(request, b"" if answer is None else answer, None)
        except RequestError as error:
            self._respond(request, b"", str(error))
        except asyncio.CancelledError:
            self._respond(request, b"", "the handler was cancelled")
        except Exception:  # noqa: BLE001 (its text may hold secrets, so the caller does not get it)
            LOG.exception("emnetchain: on_request has failed for %s", request.sender)
            self._respond(request, b"", "the handler has failed")

    def _respond(self, request: Request, data: Data, reason: str | None) -> None:
        # If the node has ended, the caller learns that.
        with contextlib.suppress(ConnectionError):
            if waiting := self._handle.respond((request.sender, request.number), data, reason):
                self._spawn(complete(waiting)).add_done_callback(lambda it: it.cancelled() or it.exception())
