"""exiting_program.py URL threads|tasks ENDING: ends while its workers are inside a node's calls."""

import asyncio
import contextlib
import faulthandler
import os
import random
import signal
import sys
import threading
import time

import emnetchain

URL, WORKERS, ENDING = sys.argv[1:]


class SlowFinaliser:
    """Releases the GIL during finalisation, as a larger program does, so that daemon threads wake."""

    def __del__(self, sleep=time.sleep):
        sleep(0.06)


def in_daemon_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def calls_of(node, own_id):
    # The node is alone, so `linked` waits until it ends.
    return [node.recv, node.linked, node.members, lambda: node.send_to(own_id, b"x")]


def repeat(call):
    while True:
        with contextlib.suppress(ConnectionError):
            call()


async def repeat_async(call):
    while True:
        with contextlib.suppress(ConnectionError):
            await call()
        await asyncio.sleep(0)


async def repeat_all(calls):
    await asyncio.gather(*map(repeat_async, calls))


def press_ctrl_c():
    time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGINT)


def with_threads():
    node = emnetchain.BlockingNode(URL, watch_members=True).__enter__()
    for call in random.sample([node.status, *calls_of(node, node.joined())], 3):
        in_daemon_thread(repeat, call)
    time.sleep(random.random() * 0.05)
    if ENDING in ("leave", "detach"):
        getattr(node, ENDING)()
    elif ENDING == "exception":
        raise KeyError
    elif ENDING == "ctrl-c":
        in_daemon_thread(press_ctrl_c)
        node.linked()


async def with_tasks():
    node = await emnetchain.Node(URL, watch_members=True).__aenter__()
    calls = calls_of(node, await node.joined())
    # `asyncio.run` cancels the tasks of the main loop. Nothing stops the tasks of the second loop.
    tasks = [asyncio.ensure_future(repeat_async(call)) for call in (node.recv, node.linked)]
    in_daemon_thread(asyncio.run, repeat_all(calls))
    await asyncio.sleep(random.random() * 0.05)
    assert not any(task.done() for task in tasks)
    if ENDING in ("leave", "detach"):
        await getattr(node, ENDING)()
    elif ENDING == "exception":
        raise KeyError
    elif ENDING == "ctrl-c":
        if sys.version_info < (3, 11):  # noqa: UP036 (the wheel supports 3.9)
            # There, a KeyboardInterrupt inside asyncio's own code can lose a task's wake-up, and
            # hang any busy program. So let the loop raise it between two callbacks.
            loop = asyncio.get_running_loop()
            loop.add_signal_handler(signal.SIGINT, signal.default_int_handler, signal.SIGINT, None)
        in_daemon_thread(press_ctrl_c)
        await node.linked()


# The test aborts a program that hangs, and then shows the stack of each thread.
faulthandler.enable()
# A background job ignores SIGINT, and its children inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
# The threads' frames keep this module's globals alive, but `sys` is always cleared.
sys.slow_finaliser = SlowFinaliser()
if WORKERS == "threads":
    with_threads()
else:
    asyncio.run(with_tasks())
