"""A mock instance, and the real service. All traffic stays on loopback."""

import asyncio
import contextlib
import json
import os
import socket
import tempfile
import time
import unittest
from pathlib import Path

import emnetchain

TIMEOUT = 45
HELLO = {"msg": "HELLO", "v": 2, "ping": 20, "caps": ["ice", "id", "room"], "receipts": True}


def error(code, text="no", retry=False):
    return {"msg": "ERROR", "code": code, "text": text, "retry": retry}


async def bounded(awaitable):
    return await asyncio.wait_for(awaitable, TIMEOUT)


async def until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        await asyncio.sleep(0.01)
    return result


async def expect(node, kind, condition=lambda _: True):
    """Return the next matching event."""
    seen = []

    async def find():
        async for event in node:
            if isinstance(event, kind) and condition(event):
                return event
            seen.append(event)
        raise AssertionError(f"the node ended after {seen[-10:]}")

    try:
        return await bounded(find())
    except TimeoutError:
        raise AssertionError(f"timed out after {seen[-10:]}") from None


async def trouble(node, text):
    return (await expect(node, emnetchain.Status, lambda it: text in (it.trouble or ""))).trouble


class MockInstance:
    """A chain server that answers each connection's CONNECT with the messages of `script`."""

    def __init__(self, script):
        self.script, self.writers = script, []

    async def listen(self):
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        self.port = self.server.sockets[0].getsockname()[1]

    async def serve(self, reader, writer):
        self.writers.append(writer)
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            await reader.readline()
            writer.writelines(json.dumps(message).encode() + b"\n" for message in self.script)
            await reader.read()

    async def close(self):
        self.server.close()
        for writer in self.writers:
            writer.transport.abort()
        await asyncio.sleep(0.01)


class Case(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        loop, unhandled = asyncio.get_running_loop(), []
        loop.set_debug(False)
        loop.set_exception_handler(lambda _, context: unhandled.append(context))
        self.addCleanup(self.assertEqual, unhandled, [])

    async def mock_instance(self, script):
        instance = MockInstance(script)
        await instance.listen()
        self.addAsyncCleanup(instance.close)
        return instance

    def refusing_url(self):
        """Return the address of a port that this test holds and does not listen on."""
        held = socket.socket()
        self.addCleanup(held.close)
        held.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{held.getsockname()[1]}"

    async def spawn(self, *command):
        env = {key: value for key, value in os.environ.items() if not key.startswith("EMNETCHAIN")}
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, stderr=pipe, env=env
        )

        async def stop():
            if process.returncode is None:
                process.kill()
            process.stdin.close()
            await process.communicate()

        self.addAsyncCleanup(stop)
        return process

    async def service(self, *flags):
        """Start the real service; return its URL."""
        command = [os.environ["EMNETCHAIN_BINARY"], "--data-dir", self.directory / "data"]
        for flag in ("-chain-addr", "-dis-addr", "--http-addr", "--udp-addr"):
            command += [flag, "127.0.0.1:0"]
        process = await self.spawn(*command, *flags, "--log-level", "error")
        banners = [(await bounded(process.stdout.readline())).decode() for _ in range(3)]
        return "{}?dis={}&udp={}".format(*(banner.split()[-1] for banner in banners))
