"""Keys, verified senders and paths, on loopback."""

from emnetchain import Host, Member, Peer, Received, plain
from harness import bounded, expect, until
from wheel_case import CLIENTS, WheelCase


class Keys(WheelCase):
    async def test_messages_and_members_have_keys_and_the_path_becomes_direct(self):
        a, _, c = nodes = await self.nodes(3)
        self.assertRegex(a.key(), r"^[\w-]{43}$")
        self.assertEqual([it.key for it in await bounded(a.members())], [it.key() for it in nodes])
        for sender, receiver in [(a, c), (c, a)]:
            await sender.send_to(receiver.id, b"you")
            await sender.broadcast(b"all")
            for data in (b"you", b"all"):
                event = await expect(receiver, Received)
                self.assertEqual((event.data, event.key), (data, sender.key()))
                self.assertTrue(event.is_verified)
        await until(lambda: a.path_to(c.id) == "direct")
        self.assertEqual((a.path_to("n999999"), a.rejected()), ("chain", 0))
        with self.assertRaisesRegex(ValueError, "ada"):
            a.path_to("ada")

    async def test_without_direct_links_the_chain_carries_verified_messages(self):
        a, b, c = await self.nodes(3, direct_links=False)
        await a.send_to(c.id, b"you")
        await bounded(a.flush())
        self.assertEqual((await expect(c, Received)).key, a.key())
        await until(lambda: a.path_to(b.id) == "direct")
        self.assertEqual(a.path_to(c.id), "chain")

    async def test_strict_and_require_encryption_are_accepted(self):
        (default,) = await self.nodes(1)
        node = await self.node(self.url, strict=True, require_encryption=True)
        await bounded(node.linked())
        await node.send_to(default.id, b"you")
        self.assertEqual((await expect(default, Received)).key, node.key())
        self.assertTrue(node.link("tail").is_encrypted)

    def test_a_key_changes_no_comparison_hash_or_repr(self):
        for kind, fields in [(Received, ("n1", b"x", True)), (Member, ("n1", "ada", ""))]:
            without, with_key = kind(*fields), kind(*fields, key="k")
            self.assertEqual((without, hash(without)), (with_key, hash(with_key)))
            self.assertEqual(repr(without), repr(with_key))
            self.assertNotIn("key", repr(with_key))


class Text(WheelCase):
    def test_plain_replaces_escapes_reordering_and_invalid_utf_8(self):
        self.assertEqual(plain("é\x1b[2J\x9b\u202e\n"), "é\ufffd[2J\ufffd\ufffd\ufffd")
        self.assertEqual(plain(b"caf\xe9"), "caf\ufffd")

    def test_a_peer_shows_its_address_unless_that_is_a_placeholder(self):
        self.assertEqual(str(Peer(("::1", 7), "n1", "ada")), "ada ([::1]:7)")
        self.assertEqual(str(Peer(("100::5", 7), "n1")), "n1")


class Lobby(WheelCase):
    async def test_a_player_ignores_what_is_not_a_message_of_the_game(self):
        url = await self.service()
        player = await self.python(CLIENTS / "examples/lobby.py", url, "ada")
        room = (await bounded(player.stdout.readline())).decode().split()[-1]
        self.assertIn(b"the host is", await bounded(player.stdout.readline()))
        stranger = await self.node(url, room=room, name="bob", watch_members=True)
        host = await expect(stranger, Host)
        for data in [b"", b"hi", b"\xff", b"[" * 100_000, b"7.5", b"-9", b'{"is_over": true}']:
            await stranger.broadcast(data)
            await stranger.send_to(host.id, data)

        async def move_until_it_counts():
            while b'"bob": 5' not in (line := await player.stdout.readline()) or b"ada" not in line:
                self.assertTrue(line.startswith(b"saved "), line)
                await stranger.send_to(host.id, b"5")

        await bounded(move_until_it_counts())
        await stranger.set_data("quits")
        last = (await bounded(player.stdout.read())).decode().splitlines()[-1]
        self.assertRegex(last, r'^scores: {"ada": \d+, "bob": 5}$')
        self.assertEqual(await bounded(player.wait()), 0)
