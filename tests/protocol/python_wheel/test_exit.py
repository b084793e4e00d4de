"""The interpreter exits without a crash or a hang, whatever other threads are doing with a node."""

import asyncio
import itertools
import os
import signal
from pathlib import Path

from harness import TIMEOUT, bounded
from wheel_case import WheelCase

EXITS = int(os.environ.get("EMNETCHAIN_TEST_EXITS", "20"))
STATUSES = {"leave": 0, "detach": 0, "exception": 1, "ctrl-c": -signal.SIGINT, "nothing": 0}


class Exits(WheelCase):
    async def test_programs_end_with_threads_or_tasks_inside_calls(self):
        url, program = await self.service(), Path(__file__).with_name("exiting_program.py")
        variants = itertools.cycle(itertools.product(("threads", "tasks"), STATUSES))
        runs, failures = zip(range(EXITS), variants), []

        async def run_programs():
            for number, (workers, ending) in runs:
                process = await self.python(program, url.replace("?", f"/{number}?"), workers, ending)
                loop = asyncio.get_running_loop()
                watchdog = loop.call_later(TIMEOUT, process.send_signal, signal.SIGABRT)
                _, stderr = await process.communicate()
                watchdog.cancel()
                tracebacks = stderr.count(b"Traceback")
                is_expected = {
                    "exception": tracebacks == 1 and b"\nKeyError\n" in stderr,
                    "ctrl-c": b"\nKeyboardInterrupt\n" in stderr,
                }.get(ending, tracebacks == 0)
                if process.returncode != STATUSES[ending] or not is_expected:
                    failures.append((workers, ending, process.returncode, stderr[-3000:]))

        await asyncio.gather(*(run_programs() for _ in range(4)))
        self.assertFalse(failures, f"{len(failures)} of {EXITS} ended badly")

    async def expect_output(self, source, output):
        process = await self.script(source, await self.service())
        self.assertEqual((await bounded(process.communicate()), process.returncode), ((output, b""), 0))

    async def test_a_thread_runs_python_code_inside_a_native_call(self):
        source = """
            import sys, threading, time, emnetchain
            is_inside = threading.Event()
            class Slow:
                def __fspath__(self):
                    is_inside.set()
                    time.sleep(0.3)
                    return "secret"
                def __del__(self, sleep=time.sleep):
                    sleep(0.6)
            sys.slow = Slow()
            create = lambda: emnetchain.Node(sys.argv[1], secret_file=Slow())
            threading.Thread(target=create, daemon=True).start()
            is_inside.wait()
            """
        await self.expect_output(source, b"")

    async def test_the_last_exit_handler_can_join_a_thread_that_uses_a_node(self):
        source = """
            import atexit, sys, threading
            is_exiting = threading.Event()
            atexit.register(lambda: (is_exiting.set(), thread.join()))
            import emnetchain
            def work():
                is_exiting.wait()
                with emnetchain.BlockingNode(sys.argv[1]) as node:
                    print(len(node.members()))
            thread = threading.Thread(target=work, daemon=True)
            thread.start()
            """
        await self.expect_output(source, b"1\n")
