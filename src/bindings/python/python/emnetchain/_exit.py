"""Ends the nodes that the program has not ended, and reports the messages that they lose.

No call can raise such a loss, so it is logged, and the process exits with code 1.
"""

from __future__ import annotations

import atexit
import os
import sys
import time
import weakref

from ._errors import DeliveryError
from ._monitor import LOG, Monitor
from ._native import NodeHandle
from ._waiting import block_on

#: A hurried node flushes for up to two seconds, and then waits one second for the service.
_HURRIED_TIMEOUT = 4.0

#: The nodes whose end has not been reported, including those that were garbage collected.
_OPEN: dict[NodeHandle, Monitor] = {}

#: The process that has lost messages. A forked child must not fail for its parent's loss.
_failed_process: int | None = None


def note_opened(node: object, handle: NodeHandle) -> None:
    _OPEN[handle] = Monitor(handle)
    weakref.finalize(node, release, handle).atexit = False


def note_closed(handle: NodeHandle) -> None:
    if monitor := _OPEN.pop(handle, None):
        monitor.stop()


def release(handle: NodeHandle) -> None:
    """Let a node flush and end in the background. The interpreter's exit waits for it."""
    if handle.is_inherited():
        _OPEN.pop(handle, None)
    elif monitor := _OPEN.get(handle):
        handle.release()
        monitor.on_end = lambda: _await_end(handle, "on leaving")


def _fail() -> None:
    global _failed_process
    _failed_process = os.getpid()


def _await_end(handle: NodeHandle, occasion: str, timeout: float | None = None) -> None:
    try:
        block_on(handle.closed(), timeout)
    except DeliveryError as error:
        if not error.is_expected:
            _fail()
        LOG.warning("emnetchain: %s: %s", occasion, error)
    except TimeoutError as error:
        LOG.warning("emnetchain: %s: messages may be lost; leaving %s", occasion, error)
    note_closed(handle)


@atexit.register
def _close_all() -> None:
    # An uncaught exception, such as that of Ctrl-C, has set `last_value` and the exit code. At an
    # interactive prompt, it does not end the interpreter.
    has_crashed = hasattr(sys, "last_value") and not hasattr(sys, "ps1")
    handles = [handle for handle in _OPEN.copy() if not handle.is_inherited()]
    deadline = time.monotonic() + _HURRIED_TIMEOUT
    try:
        for handle in handles:
            if has_crashed:
                handle.abandon()
            else:
                handle.release()
        for handle in handles:
            left = max(0.0, round(deadline - time.monotonic(), 1))
            _await_end(handle, "at exit", left if has_crashed else None)
    except KeyboardInterrupt:
        _fail()
        LOG.warning("emnetchain: at exit: interrupted, so messages may be lost")
    if _failed_process == os.getpid() and not has_crashed:
        NodeHandle.fail_exit()
