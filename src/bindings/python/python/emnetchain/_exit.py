"""Ends the nodes that are still open at the interpreter's exit."""

from __future__ import annotations

import atexit
import time
import weakref

from ._errors import DeliveryError
from ._monitor import LOG, Monitor
from ._native import NodeHandle
from ._waiting import block_on

#: At exit, a node flushes for up to two seconds, and then waits one second for the service.
_EXIT_TIMEOUT = 4.0

#: The nodes that the program has not yet closed. A garbage-collected node ends by itself.
#: A `WeakKeyDictionary` would run its Python callback inside a handle's native destructor, which
#: `_gate` cannot cover.
_OPEN: dict[weakref.ref[NodeHandle], Monitor] = {}


def note_opened(handle: NodeHandle) -> None:
    for reference in _OPEN.copy():
        if reference() is None:
            _OPEN.pop(reference, None)
    _OPEN[weakref.ref(handle)] = Monitor(handle)


def note_closed(handle: NodeHandle) -> None:
    if monitor := _OPEN.pop(weakref.ref(handle), None):
        monitor.stop()


@atexit.register
def _close_all() -> None:
    alive = (reference() for reference in _OPEN.copy())
    handles = [handle for handle in alive if handle and not handle.is_inherited()]
    deadline = time.monotonic() + _EXIT_TIMEOUT
    for handle in handles:
        handle.abandon()
    for handle in handles:
        try:
            block_on(handle.closed(), max(0.0, round(deadline - time.monotonic(), 1)))
        except DeliveryError as error:
            LOG.warning("emnetchain: at exit: %s", error)
        except TimeoutError as error:
            LOG.warning("emnetchain: at exit: messages may be lost; leaving %s", error)
        except KeyboardInterrupt:
            return
        note_closed(handle)
