"""A game's back end. It needs Python 3.10, ./access.keys and `pip install PyJWT httpx httpx-sse`.

backend.py token GAME USER   prints a player's access token
backend.py watch URL...      lists the open games, and stores their final states in ./results
"""

import base64
import itertools
import sys
import time
from pathlib import Path

import httpx
import jwt
from httpx_sse import connect_sse

SECRET = Path("access.keys").read_text("utf-8-sig").splitlines()[0].strip()
SEATS = 4


def sign(**claims: object) -> str:
    return jwt.encode({**claims, "exp": int(time.time()) + 3600}, SECRET, algorithm="HS256")


def store_result(http: httpx.Client, game: str) -> None:
    state = http.get("/api/v1/room/state", params={"chain": game}).raise_for_status().json()
    if state["version"]:
        Path("results").mkdir(exist_ok=True)
        Path("results", f"{game}-{state['version']}").write_bytes(base64.b64decode(state["data"]))


def watch(urls: list[str]) -> None:
    players: dict[str, dict[str, str]] = {}  # by game and member id
    closed: set[str] = set()
    unsaved: set[str] = set()
    last_id, shown = "", None
    for url in itertools.cycle(urls):
        token = sign(chain="*", emnet={"manage": True})
        headers = {"Authorization": f"Bearer {token}", "Last-Event-ID": last_id}
        try:
            http = httpx.Client(base_url=url, headers=headers, timeout=10)
            with http, connect_sse(http, "GET", "/api/v1/watch") as source:
                if source.response.is_error:
                    raise httpx.HTTPError(source.response.read().decode())
                for event in source.iter_sse():
                    last_id = event.id
                    match event.json():
                        case {"event": "reset"}:
                            players, closed = {}, set()
                        case {"event": "joined", "chain": game, "id": member, "user": user}:
                            players.setdefault(game, {})[member] = user
                        case {"event": "left", "chain": game, "id": member}:
                            del players[game][member]
                        case {"event": "host", "chain": game, "id": None}:
                            del players[game]
                        case {"event": "closed" | "opened", "chain": game}:
                            closed ^= {game}
                        case {"event": "state", "chain": game}:
                            unsaved.add(game)
                    if not last_id:  # the list is not complete yet
                        continue
                    for game in unsaved - players.keys():
                        store_result(http, game)
                        unsaved.remove(game)
                    games = {game: list(users.values()) for game, users in players.items()
                             if game not in closed and 0 < len(users) < SEATS}
                    if games != shown:
                        print("open games:", shown := games, flush=True)
        except httpx.HTTPError as error:
            print(f"{url}: {error}; reconnecting", file=sys.stderr)
        time.sleep(0.5)


match sys.argv[1:]:
    case ["token", game, user]:
        print(sign(chain=game, sub=user, size=SEATS, emnet={"exclusive": True}))
    case ["watch", *urls] if urls:
        watch(urls)
    case _:
        sys.exit(__doc__)
