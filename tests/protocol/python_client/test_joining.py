"""Finding an instance that serves: failover, DNS, address families and `seq`."""

import asyncio
import errno
import socket
import time
from unittest import mock

import emnetchain
from harness import (
    HELLO,
    SERVES,
    WELCOME,
    Case,
    error,
    expect,
    introduce,
    trouble,
    until,
    welcomed,
)

THREE = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
NOT_READY = [HELLO, error("NOT_READY", retry=True)]


def taken_over(ahead):
    text = "the last seq of this secret was {}; take a higher one"
    return lambda request: [HELLO, error("TAKEN_OVER", text.format(request["seq"] + ahead))]


class Failover(Case):
    async def test_frozen_and_partitioned_instances_are_passed_without_a_timeout(self):
        self.patch("_HELLO_MAX", 3600)
        self.patch("_WELCOME_MAX", 3600)
        service = await self.instances([], [HELLO], SERVES, ips=THREE)
        await welcomed(await self.join(service.url))
        self.assertCountEqual([it["at"] for it in service.connects], THREE)
        self.assertEqual(len({it["seq"] for it in service.connects}), 1)
        await until(lambda: sum(it.is_closing() for it in service.writers) == 2)

    async def test_not_ready_is_reported_and_retried_while_another_instance_hangs(self):
        self.patch("_WELCOME_MAX", 3600)
        service = await self.instances([HELLO], NOT_READY, ips=THREE[:2])
        node = await self.join(service.url)
        await trouble(node, "NOT_READY")
        service.scripts = [SERVES]
        await welcomed(node)

    async def test_a_slow_path_succeeds(self):
        self.patch("_HELLO_MAX", 0.2)
        service = await self.instances([0.4, HELLO, 1.0, WELCOME])
        await welcomed(await self.join(service.url + "/blue"))

    async def test_silence_does_not_end_the_search(self):
        self.patch("_HELLO_MAX", 0.05)
        service = await self.instances([], SERVES)
        self.dns["chain.test"] = THREE[:2]
        node = await self.join(service.url)
        await trouble(node, "refused")
        await service.listen(THREE[1])
        await welcomed(node)

    async def test_an_original_may_answer_late(self):
        self.patch("_HELLO_MAX", 0.05)
        peer = await self.udp()
        service = await self.instances([0.5, introduce(f"127.0.0.1:{peer.port}")])
        await self.join(service.url)
        await until(lambda: peer.received)
        self.assertEqual(len(service.connects), 1)

    async def test_learned_instances_are_used_despite_bad_entries(self):
        self.dns["slow.test"] = asyncio.Future()
        other = await self.instances(SERVES)
        servers = ["slow.test:1", 7, "a:99999", self.refusing_url(), f"127.0.0.1:{other.port}"]
        service = await self.instances([{**HELLO, "servers": servers, "udp": 7}, NOT_READY[1]])
        await welcomed(await self.join(service.url))


class Names(Case):
    async def test_a_dns_outage_is_reported_and_retried(self):
        service = await self.instances(SERVES)
        self.dns["chain.test"] = socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
        node = await self.join(service.url)
        await trouble(node, "Temporary failure")
        self.dns["chain.test"] = THREE[:1]
        await welcomed(node)

    async def test_a_slow_lookup_is_reported_and_awaited(self):
        self.patch("_DNS_SLOW", 0.05)
        service = await self.instances(SERVES)
        answer = self.dns["chain.test"] = asyncio.Future()
        node = await self.join(service.url)
        await trouble(node, "DNS lookup is slow")
        answer.set_result(THREE[:1])
        await welcomed(node)

    async def test_a_reconnect_needs_no_dns(self):
        service = await self.instances(SERVES)
        await welcomed(await self.join(service.url))
        self.dns["chain.test"] = asyncio.Future()
        service.disconnect()
        await until(lambda: len(service.connects) == 2)

    async def test_an_unknown_name_raises(self):
        with self.assertRaises(socket.gaierror):
            await self.join("mistyped.test")

    async def test_ipv4_is_preferred(self):
        service = await self.instances(SERVES, ips=("::1", "127.0.0.1"))
        await welcomed(await self.join(service.url))
        self.assertEqual([it["at"] for it in service.connects], ["127.0.0.1"])

    async def test_ipv6_is_used_when_only_it_answers(self):
        service = await self.instances(SERVES, ips=("::1",))
        self.dns["chain.test"].append("127.0.0.1")
        await welcomed(await self.join(service.url))
        self.assertIn("[::1]:", service.connects[0]["head"])

    async def test_the_family_that_gets_a_route_is_used(self):
        routes = {}

        def local_address(family, _):
            if family not in routes:
                raise OSError(errno.ENETUNREACH, "Network is unreachable")
            return routes[family]

        self.patch("_local_address", local_address)
        service = await self.instances(SERVES, ips=("::1", "127.0.0.1"))
        node = await self.join(service.url)
        await trouble(node, "unreachable")
        routes[socket.AF_INET6] = "::1"
        await welcomed(node)
        self.assertEqual([it["at"] for it in service.connects], ["::1"])


class Takeover(Case):
    async def test_a_clock_set_back_joins_and_the_older_program_ends(self):
        url, secret = await self.service(), self.directory / "secret"
        older = await self.join(url, secret_file=secret)
        known = await welcomed(older)
        with mock.patch("time.time", return_value=time.time() - 3600):
            newer = await self.join(url, secret_file=secret)
        self.assertEqual(await welcomed(newer), known)
        self.assertEqual((await expect(older, emnetchain.Refused)).code, "TAKEN_OVER")

    async def test_retries_are_bounded(self):
        service = await self.instances(taken_over(5))
        await expect(await self.join(service.url), emnetchain.Refused)
        self.assertEqual(len(service.connects), 4)

    async def test_it_is_final_after_a_welcome(self):
        service = await self.instances(SERVES, taken_over(5), SERVES)
        node = await self.join(service.url)
        await welcomed(node)
        service.disconnect()
        await expect(node, emnetchain.Refused)

    async def test_an_own_attempt_is_no_takeover(self):
        again = [HELLO, {**WELCOME, "node": "n2"}]
        service = await self.instances(SERVES, [HELLO], taken_over(0), again)
        node = await self.join(service.url)
        await welcomed(node)
        await service.listen(THREE[1])
        self.dns["chain.test"] = THREE[:2]
        service.disconnect()
        self.assertEqual((await welcomed(node)).id, "n2")
        self.assertGreater(service.connects[3]["seq"], service.connects[2]["seq"])
