"""The manual's recipes, with the programs of their pages."""

import base64
import json
import os
import re
import signal

import emnetchain
from harness import bounded, expect
from wheel_case import CLIENTS, WheelCase


def blocks(page, language):
    text = (CLIENTS / "../build" / page).read_text("utf-8")
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", text)


async def read_line(stream):
    return (await bounded(stream.readline())).decode()


class Calls(WheelCase):
    async def test_two_programs_answer_each_other(self):
        [source], url = blocks("calls.md", "python"), await self.service()
        for program in [await self.python("-uc", source, url) for _ in range(2)]:
            self.assertRegex(await read_line(program.stdout), r"^n\d+ replies b'HELLO'$")


class RoomState(WheelCase):
    async def test_the_next_host_begins_the_next_round(self):
        [source], url = blocks("room-state.md", "python"), await self.service()
        source = source.replace("emnet://127.0.0.1", url.partition("?")[0])
        for number in (1, 2):
            host = await self.script(source)
            self.assertEqual(await read_line(host.stdout), f"round {number}\n")
            host.send_signal(signal.SIGINT)
            await bounded(host.wait())


class Matchmaking(WheelCase):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        keys = self.directory / "access.keys"
        keys.touch(mode=0o600)
        keys.write_bytes(base64.encodebytes(os.urandom(32)))
        self.url = await self.service("--access-keys-file", str(keys), "--access-tokens", "optional")
        address = self.url.partition("?")[0]
        self.player, self.private, self.hall, self.back_end = (
            source.replace("emnet://127.0.0.1", address).replace("emnetchain-dev/access.keys", str(keys))
            for source in blocks("matchmaking.md", "python")
        )

    async def play(self, *users):
        """Start a player for each user, and return the room in which they meet."""
        players = [await self.script(self.player, user) for user in users]
        [line] = {await read_line(player.stdout) for player in players}
        names, room = line.strip().split(" play in ")
        self.assertEqual(names, " and ".join(users))
        return room

    async def test_each_pair_gets_a_room_of_its_own_that_refuses_a_third_player(self):
        room = await self.play("ada", "bob")
        self.assertNotEqual(await self.play("cy", "dee"), room)
        refused = await expect(await self.node(self.url, room=room), emnetchain.Refused)
        self.assertEqual(refused.code, "ROOM_CLOSED")

    async def test_a_player_who_waits_in_vain_asks_again(self):
        # Ada is matched with a host that never greets her, in a room that Bob cannot enter.
        host = await self.node(self.url, room="duel-v3", seats=2, quick_match=True, watch_members=True)
        await expect(host, emnetchain.Joined)
        ada = await self.script(self.player.replace("else 20", "else 2"), "ada")
        await expect(host, emnetchain.Joined)
        await host.set_closed()
        bob = await self.script(self.player, "bob")
        for player in (ada, bob):
            self.assertRegex(await read_line(player.stdout), r"^ada and bob play in duel-v3~2~\d+$")

    async def test_no_game_begins_with_a_player_that_has_crashed_or_frozen(self):
        watcher = await self.node(self.url, room="duel-v3", seats=2, quick_match=True, watch_members=True)
        await expect(watcher, emnetchain.Joined)
        ghost = await self.script(self.player, "ghost")
        await expect(watcher, emnetchain.Received)
        await bounded(watcher.leave())
        ghost.send_signal(signal.SIGSTOP)
        self.addCleanup(ghost.send_signal, signal.SIGKILL)
        # Bob is matched while the ghost still has its seat, so both players may have to ask again.
        source = self.player.replace("else 20", "else 7")
        players = [await self.script(source, user) for user in ("ada", "bob")]
        for player in players:
            self.assertRegex(await read_line(player.stdout), r"^ada and bob play in ")

    async def test_a_code_admits_a_friend_and_a_mistyped_code_is_noticed(self):
        line = await read_line((await self.script(self.private)).stdout)
        self.assertRegex(line, r" [0-9a-f]{32}$")
        friend = await self.script(self.private, line.split()[-1])
        self.assertEqual(await read_line(friend.stdout), line)
        stranger = await self.script(self.private, "mistyped")
        self.assertEqual(await read_line(stranger.stderr), "no game has this code\n")

    async def test_a_game_is_listed_while_its_host_publishes_it(self):
        # The entry has an id once it is listed. The visitor alone would rarely detect a late entry.
        use = "with publish('K7QF~6') as entry: assert entry.id; print(open_games())\nprint(open_games())"
        program = await self.script(self.hall + use)
        self.assertEqual(await bounded(program.stdout.read()), b"['K7QF~6']\n[]\n")

    async def test_a_back_end_matches_players_of_one_league_without_a_warning(self):
        use = "import json; print(json.dumps([ticket(*it) for it in zip('abc', (10, 900, 499))]))"
        back_end = await self.spawn("python3-backend", "-IW", "error", "-c", self.back_end + use)
        rooms = []
        for ticket in json.loads(await read_line(back_end.stdout)):
            node = await self.node(self.url, **ticket)
            await bounded(node.joined())
            rooms.append(node.room)
        self.assertEqual([room == rooms[0] for room in rooms], [True, False, True])
