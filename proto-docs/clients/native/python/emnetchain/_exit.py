"""Makes the nodes that are still open at the interpreter's exit leave their chains."""

from __future__ import annotations

import atexit
import logging
import os
import time
import weakref

from ._errors import Undelivered
from ._native import ChainHandle, NodeHandle
from ._waiting import block_on

LOG = logging.getLogger("emnetchain")

#: A hurried node flushes for two seconds, and waits one for the service.
_EXIT_TIMEOUT = 4.0

#: The nodes whose end nobody has waited for. One that is garbage leaves by itself.
OPEN: weakref.WeakSet[ChainHandle | NodeHandle] = weakref.WeakSet()


@atexit.register
def _close_all() -> None:
    handles, deadline = list(OPEN), time.monotonic() + _EXIT_TIMEOUT
    for handle in handles:
        handle.close(detach=False, hurry=True)
    for handle in handles:
        try:
            block_on(handle.closed(), deadline - time.monotonic())
        except Undelivered as error:
            LOG.warning("emnetchain: at exit: %s", error)
        except TimeoutError:
            LOG.warning("emnetchain: at exit: a node was still leaving; messages may be lost")
        except KeyboardInterrupt:
            return


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=OPEN.clear)  # a child lacks the nodes' threads
