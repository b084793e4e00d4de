"""A node that starts without `with`, or with a list of URLs."""

import asyncio
import time

import emnetchain
from harness import bounded, expect
from wheel_case import WheelCase


class Starting(WheelCase):
    async def test_a_node_starts_and_leaves_without_with(self):
        [watcher] = await self.nodes(1, watch_members=True)
        node = await emnetchain.Node(self.url).start()
        await node.broadcast(b"async")
        await bounded(node.leave())

        def use_blocking_node():
            node = emnetchain.BlockingNode(self.url)
            with self.assertRaisesRegex(RuntimeError, "`start`"):
                node.poll()
            self.assertIs(node.start(), node)
            with self.assertRaisesRegex(RuntimeError, "only once"):
                node.start()
            node.broadcast(b"blocking")
            node.leave()

        await bounded(asyncio.to_thread(use_blocking_node))
        for data in (b"async", b"blocking"):
            self.assertEqual((await expect(watcher, emnetchain.Received)).data, data)
        self.assertEqual(len(await bounded((await self.node(self.url)).members())), 2)

    async def test_a_cancelled_start_takes_no_seat(self):
        [watcher] = await self.nodes(1, seats=2)
        while True:
            node = emnetchain.Node(self.url, seats=2, grace=30, secret_file=self.directory / "id")
            starting = asyncio.ensure_future(node.start())
            await asyncio.sleep(0)
            # A busy event loop gives the node's thread time to join.
            time.sleep(1)  # noqa: ASYNC251
            if starting.cancel():
                break
            await bounded(node.leave())
        await asyncio.wait([starting])
        other = await self.node(self.url, seats=2)
        self.assertEqual(await bounded(other.joined()), (await bounded(watcher.members()))[1].id)

    async def test_a_list_of_urls_whose_first_is_dead(self):
        urls = ["emnet://127.0.0.1:9", await self.service()]
        for url in (urls, tuple(urls), ",".join(urls)):
            await bounded((await self.node(url)).joined())
        for url, error in (([], ValueError), (["a/x", "b/y"], ValueError), ([7], TypeError), (7, TypeError)):
            with self.assertRaises(error):
                emnetchain.Node(url)

    def test_invalid_seats_are_explained(self):
        for options, error, text in [
            ({"seats": 0}, ValueError, "1 to 256"),
            ({"seats": "4"}, TypeError, "whole number"),
            ({"quick_match": True}, ValueError, "needs the option `seats`"),
        ]:
            with self.assertRaisesRegex(error, text):
                emnetchain.Node("emnet://127.0.0.1/duel", **options)
