"""A panic in a node is reported as a crash. Only a debug build has a way to cause it."""

import emnetchain
from wheel_case import WheelCase

URL = "127.0.0.1:9/emnetchain-test-crash"


class Crash(WheelCase):
    def assert_crashes(self, error=emnetchain.Crashed):
        return self.assertRaisesRegex(error, "the node has crashed")

    async def test_an_async_loop_and_every_call_raise(self):
        with self.assertLogs("emnetchain"):
            node = await emnetchain.Node(URL).__aenter__()
            with self.assert_crashes():
                async for _ in node:
                    pass
            for call in (node.joined, node.members, lambda: node.broadcast(b"hello")):
                with self.assert_crashes():
                    await call()
            for call in (node.flush, node.leave):
                with self.assert_crashes(emnetchain.DeliveryError):
                    await call()

    def test_a_blocking_loop_raises(self):
        node = emnetchain.BlockingNode(URL)
        with self.assertLogs("emnetchain"), self.assert_crashes(), node:
            list(node)
