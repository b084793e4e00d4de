"""A lobby game: [ACCESS_TOKEN=...] lobby.py emnet://127.0.0.1/game NAME (needs the wheel)

Quick match seats up to four players in a room, and a friend joins by putting that room into the URL.
Players roll dice, and the host keeps the scores in the room's state. Anyone may sleep or crash.
Once four players have scored, the host closes the room, which keeps the seats of those who sleep.
The host removes a player by typing its id. An empty line ends the game for all.
"""

import contextlib
import json
import os
import queue
import random
import sys
import threading
import time

import emnetchain as em

SEATS = 4


def name_of(player: em.Member) -> str:
    return player.user or player.name


def play(node: em.BlockingNode, keys: queue.Queue[str]) -> dict[str, int]:
    me, host, version, points, roll_at = node.joined(), em.Host("", -1), 0, 0, 0.0
    players: dict[str, em.Member] = {}
    scores: dict[str, int] = {}
    is_full, closed_in_epoch = False, -1
    print(f"{me}: playing in {node.room}", flush=True)
    while True:
        event = node.recv(timeout=0.02)
        me = node.id or me  # a service that was restored from a backup may give a new id
        if isinstance(event, em.State) and event.version:
            game = json.loads(event.data)
            if game["is_over"] and host.id:  # before the first host, it is an earlier game's
                return dict(game["scores"])
            if event.version > version:  # the host is ahead of its own writes
                version, scores = event.version, {} if game["is_over"] else game["scores"]
        elif isinstance(event, em.State):  # the backup is older than the game
            version = 0
        elif isinstance(event, (em.Joined, em.Updated)):
            players[event.member.id] = event.member
        elif isinstance(event, em.Left):
            players.pop(event.id, None)
        elif isinstance(event, em.Host):  # the state has come before
            host = event
            print(f"{me}: the host is {host.id}, from {json.dumps(scores)}", flush=True)
        elif isinstance(event, em.Gap):
            print(f"missed {event.messages} messages of {event.sender}", flush=True)
        elif isinstance(event, em.Received) and event.sender and host.id == me:
            with contextlib.suppress(KeyError, ValueError):  # the service is down, or not a move
                who = name_of(players[event.sender])
                scores[who] = max(scores.get(who, 0), int(event.data[:9]))
        if event or me not in players or not host.id or time.monotonic() < roll_at:
            continue
        points = max(points, scores.get(name_of(players[me]), 0))
        points, roll_at = points + random.randint(1, 6), time.monotonic() + 0.3
        node.send_to(host.id, b"%d" % points)  # the total, so a lost move costs nothing
        is_full |= sum(name_of(player) in scores for player in players.values()) == SEATS
        try:
            if not keys.empty():
                line = keys.get()
                node.remove_member(line, "no reason given") if line else node.set_data("quits")
            # Each new host closes the room again, because a backup may have it as open.
            if host.id == me and is_full and closed_in_epoch != host.epoch:
                node.set_closed()
                closed_in_epoch = host.epoch
                print("closed the room", flush=True)
            if host.id == me:
                is_over = any(player.data == "quits" for player in players.values())
                state = json.dumps({"scores": scores, "is_over": is_over}).encode()
                version = node.set_state(state, epoch=host.epoch, version=version)
                print("saved", json.dumps(scores), flush=True)
        except (em.RoomError, ValueError) as error:  # such as: this node was deposed
            print(error, flush=True)


def read_keys(keys: queue.Queue[str]) -> None:
    while line := os.read(0, 64).decode(errors="replace").strip():
        keys.put(line)
    keys.put("")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: lobby.py URL NAME")
    url, name, token = sys.argv[1], sys.argv[2], os.environ.get("ACCESS_TOKEN", "")
    typed: queue.Queue[str] = queue.Queue()
    threading.Thread(target=read_keys, args=[typed], daemon=True).start()
    is_match = "~" not in url  # otherwise the URL names a room, with its seats
    try:
        with em.BlockingNode(
            url,
            seats=SEATS if is_match else None,
            quick_match=is_match,
            name=name,
            access_token=token,
            watch_room=True,
        ) as player:
            print("scores:", json.dumps(play(player, typed), sort_keys=True))
    except em.DeliveryError as error:  # the scores stand, without these moves
        print(error, file=sys.stderr)
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
