"""Learning the public address. The NAT is modelled: nothing is sent to PRIVATE or PUBLIC."""

import asyncio
import unittest

import emnetchain
from harness import (
    HELLO,
    WELCOME,
    Case,
    attribute,
    error,
    expect,
    stun_response,
    trouble,
    until,
    welcomed,
    xor_mapped,
)

PRIVATE, PUBLIC = "192.168.1.2", "203.0.113.5"


def reflect(request, sender):
    return stun_response(request[8:20], xor_mapped(PUBLIC, sender[1]))


def check_source(**hello):
    def answer(request):
        is_public = all(request[part].startswith(PUBLIC) for part in ("head", "tail"))
        return [{**HELLO, **hello}, WELCOME if is_public else error("BAD_ADDRESS")]

    return answer


class BehindNat(Case):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.patch("_local_address", lambda *_: PRIVATE)

    async def url(self, reflector, script=None):
        service = self.chain_server = await self.instances(script or check_source())
        self.dns.setdefault("stun.test", ["127.0.0.1"])
        return f"{service.url}?udp=stun.test:{reflector.port}"

    async def test_every_address_of_the_name_is_asked(self):
        dead = await self.udp()
        await self.udp(reflect, "127.0.0.2", dead.port)
        self.dns["stun.test"] = ["127.0.0.1", "127.0.0.2"]
        url = await self.url(dead)
        for _ in range(8):
            await welcomed(await self.join(url))

    async def test_reflectors_of_hello_are_asked_also_at_the_connected_ip(self):
        for live, dead in (("127.0.0.1", "127.0.0.2"), ("127.0.0.2", "127.0.0.1")):
            port = (await self.udp(reflect, live)).port
            await self.udp(None, dead, port)
            url = await self.url(await self.udp(), check_source(udp=[f"127.0.0.2:{port}"]))
            await welcomed(await self.join(url))

    async def test_blocked_udp_is_reported_and_a_late_answer_counts(self):
        reflector = await self.udp()
        node = await self.join(await self.url(reflector))
        self.assertIn("UDP may be blocked", await trouble(node, "BAD_ADDRESS"))
        for request, sender in reflector.received[:2]:
            reflector.transport.sendto(reflect(request, sender), sender)
        await welcomed(node)

    async def test_a_socket_whose_public_port_is_taken_is_replaced(self):
        heads = []

        def answer(request):
            heads.append(request["head"])
            taken = {**error("ADDRESS_TAKEN"), "field": "head", "retry": True, "after": 10}
            return [HELLO, taken if request["head"] == heads[0] else WELCOME]

        await welcomed(await self.join(await self.url(await self.udp(reflect), answer)))
        self.assertTrue(heads[-1].startswith(PUBLIC))

    async def test_a_refusal_of_a_confirmed_address_is_final(self):
        url = await self.url(await self.udp(reflect), [HELLO, error("BAD_ADDRESS")])
        await expect(await self.join(url), emnetchain.Refused)

    async def test_the_text_of_an_original_reflector_counts(self):
        reflector = await self.udp(lambda _, sender: f"{PUBLIC}:{sender[1]}".encode())
        await welcomed(await self.join(await self.url(reflector)))

    async def test_200_nodes_join_through_a_rate_limit(self):
        reflector = await self.udp(lambda *it: len(reflector.received) <= 50 and reflect(*it))
        url = await self.url(reflector)
        nodes = await asyncio.gather(*(self.join(url) for _ in range(200)))
        await until(lambda: len(self.chain_server.connects) >= 200)
        reflector.answer = reflect
        await asyncio.gather(*map(welcomed, nodes))
        await asyncio.gather(*(node.leave() for node in nodes))


class Responses(unittest.TestCase):
    MAPPED = attribute(1, bytes([0, 1, 0, 9, 192, 168, 1, 2]))
    XOR = xor_mapped(PUBLIC, 7)

    def read(self, body, extra=b""):
        return emnetchain._read_stun(stun_response(bytes(12), body) + extra, bytes(12))

    def test_xor_mapped_address_wins(self):
        self.assertEqual(self.read(self.MAPPED + self.XOR), (PUBLIC, 7))
        self.assertEqual(self.read(self.MAPPED), (PRIVATE, 9))

    def test_only_optional_attributes_may_be_unknown(self):
        self.assertEqual(self.read(attribute(0x8777, b"x") + self.XOR), (PUBLIC, 7))
        self.assertIsNone(self.read(self.XOR + attribute(0x777, b"x")))

    def test_wrong_lengths_are_rejected(self):
        self.assertIsNone(self.read(self.XOR, extra=attribute(0x8777, b"")))
        for size in range(1, len(self.MAPPED)):
            self.assertIsNone(self.read(self.XOR + self.MAPPED[:size]))
