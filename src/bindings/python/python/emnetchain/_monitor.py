"""Logs when a node is refused or has a lasting error, for programs that ignore those events."""

from __future__ import annotations

import contextlib
import logging
import signal
import sys
import threading
import time
from collections.abc import Callable

from ._native import NodeHandle

LOG = logging.getLogger("emnetchain")

#: A shorter error, such as a failover, is routine and not logged. The Rust and JavaScript clients
#: use the same threshold.
_LASTING_SECONDS = 5.0

_CHECK_INTERVAL = 0.5

#: A log handler may block the monitor, or even wait for the thread that is closing the node.
_STOP_TIMEOUT = 1.0


def _start_without_signals(thread: threading.Thread) -> None:
    """Start a thread that takes none of the program's signals. It inherits this thread's mask."""
    if sys.platform == "win32":
        thread.start()
        return
    # These stay unblocked, for `faulthandler`.
    faults = {signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGSYS}
    # Read the mask separately, because the call that changes it may raise KeyboardInterrupt.
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, [])
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals() - faults)
        thread.start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


class Monitor:
    """Watches one node until it is stopped.

    It polls from its own thread, because the Rust client never calls into Python, and the program
    itself may not call the node for a long time.
    """

    def __init__(self, handle: NodeHandle) -> None:
        #: Called on the monitor's thread once the node has ended. It must stop the monitor.
        self.on_end: Callable[[], None] | None = None
        self._handle = handle
        self._stopped = threading.Event()
        self._has_logged_refusal = False
        self._thread = threading.Thread(target=self._run, name="emnetchain-monitor", daemon=True)
        # Python 3.12 starts no thread in an exit handler. A node still works there.
        with contextlib.suppress(RuntimeError):
            _start_without_signals(self._thread)

    def stop(self) -> None:
        """End the thread, and log a refusal that it has not seen yet."""
        self._stopped.set()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(_STOP_TIMEOUT)
        self._log_refusal()

    def _run(self) -> None:
        healthy_at, has_warned = time.monotonic(), False
        while not self._stopped.wait(_CHECK_INTERVAL):
            if self._handle.has_ended():
                self._log_refusal()
                if self.on_end:
                    self.on_end()
            elif (trouble := self._handle.status().trouble) is None:
                healthy_at, has_warned = time.monotonic(), False
            elif not has_warned and time.monotonic() - healthy_at >= _LASTING_SECONDS:
                has_warned = True
                LOG.warning("emnetchain: still retrying: %s", trouble)

    def _log_refusal(self) -> None:
        if (refusal := self._handle.refusal()) and not self._has_logged_refusal:
            self._has_logged_refusal = True
            LOG.warning("emnetchain: %s", refusal)
