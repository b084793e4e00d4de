"""The manual's recipes, with the programs of their pages."""

import base64
import os
import re
import shlex

import emnetchain
from harness import bounded, expect
from wheel_case import CLIENTS, WheelCase


def blocks(page, language):
    text = (CLIENTS / "../build" / page).read_text("utf-8")
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", text)


async def read_line(stream):
    return (await bounded(stream.readline())).decode()


class RequestAndReply(WheelCase):
    async def test_two_programs_answer_each_other(self):
        [source], url = blocks("request-reply.md", "python"), await self.service()
        for program in [await self.script(source, url) for _ in range(2)]:
            self.assertRegex(await read_line(program.stdout), r"^n\d+ replies 'HELLO'$")

    async def test_nonsense_and_another_members_reply_are_ignored(self):
        [source] = blocks("request-reply.md", "python")
        [asked] = await self.nodes(1)
        program = await self.script(source, self.url)
        request = await expect(asked, emnetchain.Received)
        reply = request.data.replace(b'"request"', b'"reply"')

        other = await self.node(self.url)
        for data in (b"\xff", b"[" * 100_000, b'{"request": 1}', reply):
            await other.send_to(request.sender, data)
            self.assertIn("ignored a message", await read_line(program.stderr))

        await asked.send_to(request.sender, reply)
        lines = {await read_line(program.stdout) for _ in range(2)}
        self.assertEqual(lines, {f"{asked.id} replies 'hello'\n", f"{other.id} did not reply\n"})


class Matchmaking(WheelCase):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        keys = self.directory / "access.keys"
        keys.touch(mode=0o600)
        keys.write_bytes(base64.encodebytes(os.urandom(32)))
        [commands] = blocks("matchmaking.md", "shell")
        flags = commands[commands.index("--access-") :].replace("access.keys", str(keys))
        self.url = await self.service(*shlex.split(flags))

        matchmaker, player = blocks("matchmaking.md", "python")
        matchmaker = matchmaker.replace("8000", "0").replace("access.keys", str(keys))
        server = await self.spawn("python3-backend", "-I", "-c", matchmaker)
        port = (await read_line(server.stdout)).split()[-1]
        self.player = player.replace("8000", port).replace("emnet://127.0.0.1", self.url)

    async def play(self, *users):
        """Start a player for each user, and return the room in which they meet."""
        players = [await self.script(self.player, user) for user in users]
        [line] = {await read_line(player.stdout) for player in players}
        names, room = line.strip().split(" play in ")
        self.assertEqual(names, " and ".join(users))
        return room

    async def test_each_pair_gets_a_room_of_its_own_that_refuses_strangers(self):
        room = await self.play("ada", "bob")
        self.assertNotEqual(await self.play("cy", "dee"), room)
        await expect(await self.node(self.url, room=room), emnetchain.Refused)
