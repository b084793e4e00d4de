"""Neighbours that cannot be reached, and sockets that report errors."""

import asyncio
import socket
import threading
from unittest import mock

import emnetchain
from harness import SERVES, Case, expect, introduce, trouble, until


class Links(Case):
    async def test_a_silent_neighbour_is_reported_once(self):
        self.patch("_UNGREETED_MAX", 1)
        self.patch("_LOST_EVERY", 0)
        address = f"127.0.0.1:{(await self.udp()).port}"
        first, second = (introduce(address, link, name="bob") for link in (1, 2))
        service = await self.instances([*SERVES, first, 2, second])
        node = await self.join(service.url)
        self.assertIn(f"bob ({address})", await trouble(node, "(UNREACHABLE)"))
        await until(lambda: service.messages.count("LOST") == 2)
        await node.leave()
        self.assertEqual([event async for event in node], [emnetchain.Status(None, "n1")])

    def test_the_likely_cause_is_named(self):
        for peer, cause in {
            "127.0.0.1": "loopback",
            "2001:db8::1": "address family",
            "10.0.0.1": "private",
            "203.0.113.5": "hairpinning",
            "203.0.113.6": "firewall",
        }.items():
            self.assertIn(cause, emnetchain._unreachable_cause(peer, "203.0.113.5", "10.0.0.2"))

    async def test_a_loopback_node_links_with_a_lan_node(self):
        # 127.0.0.2 plays the LAN address: its datagrams to 127.0.0.1 have the source 127.0.0.1.
        url = (await self.service()).partition("&")[0] + "&udp=:0"
        (local,) = await self.linked(url, 1)
        self.patch("_is_loopback", lambda ip: ip == "127.0.0.1")
        self.patch("_local_address", lambda *_: "127.0.0.2")
        # The reflector in HELLO would correct that address, at times before the link is up.
        self.patch("_read_stun", lambda *_: None)
        await (await self.join(url)).broadcast(b"hi")
        self.assertEqual((await expect(local, emnetchain.Up)).peer.address[0], "127.0.0.2")
        await expect(local, emnetchain.Broadcast)

    async def test_a_low_order_key_is_refused(self):
        peer = await self.udp()
        service = await self.instances([*SERVES, introduce(f"127.0.0.1:{peer.port}", key="A" * 43)])
        await trouble(await self.join(service.url), "low-order")
        await until(lambda: "LOST" in service.messages)
        self.assertEqual(peer.received, [])

    def test_x25519_matches_rfc_7748(self):
        secret = bytes.fromhex("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a")
        public = bytes.fromhex("de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f")
        shared = bytes.fromhex("4a5d9d5ba4ce2de1728e3bf480350f25e07e21c947d19e3376f09b3c1e161742")
        self.assertEqual(emnetchain._Key(secret).share(emnetchain._base64(public)), shared)

    async def test_a_repair_survives_icmp_errors_without_add_reader(self):
        """Models Windows: Linux's IP_RECVERR makes "port unreachable" a receive error too."""
        errors = []

        class Winsock(socket.socket):
            def bind(self, address):
                self.setsockopt(socket.IPPROTO_IP, 11, 1)
                super().bind(address)

            def recvfrom(self, size):
                try:
                    errors.append(self.recvmsg(size, 512, socket.MSG_ERRQUEUE))
                except BlockingIOError:
                    return super().recvfrom(size)
                raise ConnectionResetError

        url = await self.service()
        self.patch("socket", Winsock, socket)
        for name in ("add_reader", "remove_reader"):
            self.patch(name, mock.Mock(side_effect=NotImplementedError), asyncio.get_running_loop())
        first, middle, last = await self.linked(url, 3)
        await middle.detach()
        await first.broadcast(b"still there?")
        await expect(last, emnetchain.Broadcast)
        self.assertTrue(errors)
        await asyncio.gather(first.leave(), last.leave())
        await until(lambda: all(it.name != "emnetchain-udp" for it in threading.enumerate()))
