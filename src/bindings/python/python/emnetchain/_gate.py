"""Keeps other threads out of the native module while the interpreter shuts down.

Before 3.14, CPython ends a daemon thread with `pthread_exit` if it asks for the GIL during
finalisation. With glibc that unwinds the thread's stack, and Rust frames do not survive it: the
process aborts where PyO3 catches panics, or has a segmentation fault if the module was linked with
another unwinder than libgcc's, as it is by Zig.

A native call asks for the GIL not only after a wait. It may lose the GIL whenever it runs Python
code, such as an event's constructor, an argument's `__fspath__`, or a finaliser that an allocation
has triggered. PyO3 runs some of that code before and after our Rust functions, so the gate has to
be in Python, around the whole call.

Just before finalisation, the exiting thread closes the gate and waits for the calls in progress.
Any other thread that reaches the closed gate sleeps until the process ends, as it would in 3.14.
"""

from __future__ import annotations

import atexit
import contextlib
import importlib
import os
import sys
import time
from collections.abc import Callable
from threading import Event, get_ident
from typing import TypeVar

T = TypeVar("T")

#: Native calls wait for 50 ms at most. This limit is for application code that blocks inside a
#: call, and must not hang the exit.
_DRAIN_TIMEOUT = 5.0

#: The thread of each call in progress. The GIL makes each list operation atomic.
_callers: list[int] = []

#: Set once the gate is closed. This thread still passes, because it runs the finalisers.
_exiting_thread: int | None = None


def _gated(function: Callable[..., T]) -> Callable[..., T]:
    def call(*arguments: object) -> T:
        thread = get_ident()
        # Register before checking, so that the exiting thread cannot miss a call that has passed.
        _callers.append(thread)
        try:
            if _exiting_thread is None or _exiting_thread == thread:
                return function(*arguments)
        finally:
            _callers.remove(thread)
        while True:
            Event().wait()

    return call


def _close() -> None:
    global _exiting_thread
    _exiting_thread = get_ident()
    deadline = time.monotonic() + _DRAIN_TIMEOUT
    while set(_callers) - {_exiting_thread} and time.monotonic() < deadline:
        with contextlib.suppress(KeyboardInterrupt):
            time.sleep(0.001)


class _CloseAfterExitHandlers:
    """An exit handler that closes the gate when `atexit` releases it, after all handlers have run.

    Closing it in the call would be too early. A handler that was registered before this package was
    imported runs later, and may join a thread that still uses a node.
    """

    # `multiprocessing` releases a new child's handlers without calling them.
    was_called = False

    def __call__(self) -> None:
        self.was_called = True

    def __del__(self) -> None:
        if self.was_called:
            _close()


def _forget_parent_threads() -> None:
    _callers[:] = [thread for thread in _callers if thread == get_ident()]


def _install() -> None:
    """Put the gate around the native module's import, and around every method of its classes."""
    atexit.register(_CloseAfterExitHandlers())
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=_forget_parent_threads)
    native = _gated(importlib.import_module)("._native", __package__)
    for kind in (value for value in vars(native).values() if isinstance(value, type)):
        for name, method in list(vars(kind).items()):
            if not name.startswith("__"):
                call = _gated(getattr(kind, name))
                setattr(kind, name, staticmethod(call) if isinstance(method, staticmethod) else call)


if sys.version_info < (3, 14):
    _install()
