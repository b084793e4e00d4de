"""A lobby game: lobby.py emnet://127.0.0.1/game NAME (needs the wheel)

Each player rolls a die ten times a second, and the host keeps the scores. Players may join late,
sleep or crash, the host too. Enter ends the game for all, who then print the same scores.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import sys
import threading
import time
from typing import Any

import emnetchain


def play(node: emnetchain.BlockingNode, name: str, keyboard: threading.Thread) -> dict[str, int]:
    me, host, points, roll_at = node.joined(), emnetchain.Host("", -1), 0, 0.0
    game: dict[str, Any] = {"epoch": -1, "scores": {}, "is_over": False}
    while not game["is_over"]:
        event = node.recv(timeout=0.02)
        if isinstance(event, emnetchain.Host):
            host = event
            print(f"{me}: the host is {host.id}", flush=True)
        elif isinstance(event, emnetchain.Gap):
            print(f"missed {event.messages} messages of {event.sender}", flush=True)
        elif isinstance(event, emnetchain.Received):
            with contextlib.suppress(ValueError, LookupError, TypeError, RecursionError):  # foreign
                message = json.loads(event.data)
                if event.is_broadcast and message["epoch"] >= max(host.epoch, 0):  # not deposed
                    game = {"scores": {**message["scores"]}, "is_over": message["is_over"]}
                elif not event.is_broadcast and host.id == me:
                    scores = {**game["scores"], str(message["name"]): message["points"]}
                    game = {"epoch": host.epoch, "scores": scores, "is_over": message["quits"]}
                    node.broadcast(json.dumps(game).encode())
        if host.id and not game["is_over"] and time.monotonic() >= roll_at:
            # A move carries the total, so a new host needs nothing from the old one.
            points, roll_at = points + random.randint(1, 6), time.monotonic() + 0.1
            move = {"name": name, "points": points, "quits": not keyboard.is_alive()}
            node.send_to(host.id, json.dumps(move).encode())
    return dict(game["scores"])


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: lobby.py URL NAME")
    enter = threading.Thread(target=os.read, args=[0, 1], daemon=True)
    enter.start()
    try:
        with emnetchain.BlockingNode(sys.argv[1], name=sys.argv[2], watch_members=True) as player:
            print("scores:", json.dumps(play(player, sys.argv[2], enter), sort_keys=True))
            player.broadcast(b'{"says": "bye"}')
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
