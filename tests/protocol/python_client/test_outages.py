"""Probes, and recovery from a pause or an outage of the node's own network."""

import asyncio
import struct
import time

import emnetchain
from harness import (
    HELLO,
    SERVES,
    Case,
    error,
    expect,
    introduce,
    stun_response,
    until,
    xor_mapped,
)

QUIET = [{**HELLO, "ping": 3600}, SERVES[1]]


def answer_hello(datagram, _):
    if datagram[:1] != b"?":
        return None
    return b"!" + datagram[9:17] + struct.pack(">Q", 7) + bytes(16) + datagram[33:41]


class Session(Case):
    async def test_a_probe_is_announced_and_answered(self):
        service = await self.instances([*QUIET, {"msg": "PROBE"}, {"msg": "PROBE"}])
        await self.join(service.url)
        await until(lambda: service.messages == ["CONNECT", "PING", "PING"])
        self.assertEqual(service.connects[0]["caps"], ["probe"])

    async def test_a_dropped_chain_ends_the_node(self):
        service = await self.instances([*QUIET, error("CHAIN_DROPPED", "it was dropped")])
        node = await self.join(service.url)
        refused = await expect(node, emnetchain.Refused)
        self.assertEqual((refused.code, refused.text), ("CHAIN_DROPPED", "it was dropped"))
        self.assertEqual([event async for event in node], [])
        self.assertEqual(len(service.connects), 1)

    def test_the_longest_connect_fits_the_single_read_of_the_original(self):
        address = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535"
        talk = emnetchain._Talk("x" * 800, 2**53)
        self.assertLessEqual(len(talk.connect(f'"head":"{address}","tail":"{address}"')), 1000)


class Outage(Case):
    async def start_linked(self, options=""):
        self.peer = await self.udp(answer_hello)
        self.introduction = introduce(f"127.0.0.1:{self.peer.port}")
        self.server = await self.instances([*QUIET, self.introduction], QUIET)
        self.node = await self.join(self.server.url + options)
        await expect(self.node, emnetchain.Up)

    async def lose_neighbour(self):
        self.peer.answer = None
        await expect(self.node, emnetchain.Down)

    async def test_an_isolated_node_soon_replaces_a_silent_connection(self):
        self.patch("_PONG_MAX", 3600)
        await self.start_linked()
        answer = self.server.answer
        self.server.answer = lambda it: [] if it["msg"] == "PING" else answer(it)
        await self.lose_neighbour()
        await until(lambda: len(self.server.connects) == 2)

    async def test_backoff_is_short_only_for_a_while_after_the_last_link(self):
        await self.start_linked()
        line = self.node._line
        line.attempts = 16
        self.node._tend()
        self.assertEqual(line.attempts, 16)
        await self.lose_neighbour()
        self.assertEqual(line.attempts, emnetchain._ISOLATED_DOUBLINGS)
        line.attempts, self.node._isolated_until = 16, time.monotonic()
        self.node._tend()
        self.assertEqual(line.attempts, 16)

    async def test_connect_timeouts_do_not_grow_while_isolated(self):
        dials = []

        async def unanswered(*_):
            dials.append(self.node._talk.slowness)
            await asyncio.Future()

        await self.start_linked()
        await self.lose_neighbour()
        self.patch("_CONNECT_TIMEOUT", 0.05)
        self.patch("_dial", unanswered)
        self.server.disconnect()
        await until(lambda: len(dials) >= 3)
        self.assertEqual(set(dials), {1.0})

    async def test_a_renewed_link_gets_the_full_timeout(self):
        await self.start_linked()
        side, most = self.node._sides[emnetchain.TAIL], emnetchain._UNANSWERED_MAX
        for link, unanswered in ((1, most), (2, 0)):
            side.partner.unanswered = most
            self.node._obey("CONNECT", {**self.introduction, "link": link})
            self.assertEqual(side.partner.unanswered, unanswered)

    async def test_a_changed_address_is_found_as_soon_as_the_network_is_back(self):
        def reflect(ip):
            return lambda request, sender: stun_response(request[8:20], xor_mapped(ip, sender[1]))

        # The NAT is modelled: nothing is sent to these addresses.
        self.patch("_local_address", lambda *_: "192.168.1.2")
        self.patch("_PROBES_MAX", 1)
        self.patch("_LOOK_EVERY", 3600)
        reflector = await self.udp(reflect("192.168.0.5"))
        await self.start_linked(f"?udp=127.0.0.1:{reflector.port}")
        reflector.answer, reflector.received = None, []
        await self.lose_neighbour()
        await until(lambda: len({sender for _, sender in reflector.received}) == 2)
        reflector.answer = reflect("192.168.0.6")
        self.server.disconnect()
        await until(lambda: self.server.connects[-1]["tail"].startswith("192.168.0.6"))
