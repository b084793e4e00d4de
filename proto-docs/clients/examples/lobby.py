"""A lobby game: [ACCESS_TOKEN=...] lobby.py emnet://127.0.0.1/game NAME (needs the wheel)

Quick match seats up to four players in a room, and a friend joins by putting that room into the URL.
Players roll dice, and the host keeps the scores in the room's state. Anyone may join late, sleep or
crash. The host removes a player by typing its id. An empty line ends the game for all.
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

# A player whose network stalls for fewer seconds keeps its seat, and the host stays the host. In
# return, the game waits this long for a host that has crashed.
GRACE = 10
SEATS = 4


def play(node: em.BlockingNode, keys: queue.Queue[str]) -> dict[str, int]:
    me, host, version, points, roll_at = node.joined(), em.Host("", -1), 0, 0, 0.0
    players: dict[str, em.Member] = {}
    scores: dict[str, int] = {}
    print(f"{me}: playing in {node.room}", flush=True)
    while True:
        event = node.recv(timeout=0.02)
        if isinstance(event, em.State) and event.version:
            game = json.loads(event.data)
            if game["is_over"] and host.id:  # before the first host, it is an earlier game's
                return dict(game["scores"])
            if event.version > version:  # the host is ahead of its own writes
                version, scores = event.version, {} if game["is_over"] else game["scores"]
        elif isinstance(event, (em.Joined, em.Updated)):
            players[event.member.id] = event.member
        elif isinstance(event, em.Host):  # the state has come before
            host = event
            print(f"{me}: the host is {host.id}, from {json.dumps(scores)}", flush=True)
        elif isinstance(event, (em.Away, em.Back)) and host.id:
            print(event.id, "is away" if isinstance(event, em.Away) else "is back", flush=True)
        elif isinstance(event, em.Gap):
            print(f"missed {event.messages} messages of {event.sender}", flush=True)
        elif isinstance(event, em.Received) and event.sender and host.id == me:
            with contextlib.suppress(KeyError, ValueError):  # the service is down, or not a move
                who = players[event.sender].user or players[event.sender].name
                scores[who] = max(scores.get(who, 0), int(event.data[:9]))
        if event or me not in players or not host.id or time.monotonic() < roll_at:
            continue
        points = max(points, scores.get(players[me].user or players[me].name, 0))
        points, roll_at = points + random.randint(1, 6), time.monotonic() + 0.3
        node.send_to(host.id, b"%d" % points)  # the total, so a lost move costs nothing
        try:
            if not keys.empty():
                line = keys.get()
                node.remove_member(line, "no reason given") if line else node.set_data("quits")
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
            grace=GRACE,
            watch_room=True,
            watch_away=True,
        ) as player:
            print("scores:", json.dumps(play(player, typed), sort_keys=True))
    except em.DeliveryError as error:  # the scores stand, without these moves
        print(error, file=sys.stderr)
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
