"""A back end for lobby.py.

backend.py new               prints the name of a new game, which is also the name of its chain
backend.py token GAME USER   prints a player's access token
backend.py watch URL...      reports the open games, and stores finished games in ./results

It needs Python 3.10, ./access.keys and `pip install 'PyJWT>=2.16' httpx httpx-sse`. If the service
has an access_audience, put it into the environment variable ACCESS_AUDIENCE.
"""

import base64
import json
import os
import re
import socket
import sys
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import httpx
import jwt
from httpx_sse import connect_sse

SEATS = 4
RESULTS = Path("results")
AUDIENCE = {"aud": name} if (name := os.environ.get("ACCESS_AUDIENCE")) else {}


def read_secret() -> str:
    """Returns the first HS256 secret of the key file, which may also hold comments and PEM keys."""
    raw = Path("access.keys").read_bytes()
    # PowerShell writes UTF-16, and each file that was appended may have a byte order mark.
    text = raw.decode(json.detect_encoding(raw), "replace").replace("\ufeff", "")
    is_in_pem = False
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        if "\ufffd" in line:
            sys.exit(f"access.keys, line {number}: it is not text; save the file as UTF-8")
        if re.fullmatch(f"-----{'END' if is_in_pem else 'BEGIN'} [^-]*-----", line):
            is_in_pem = not is_in_pem
        elif "-----BEGIN" in line or "-----END" in line:
            sys.exit(f"access.keys, line {number}: BEGIN and END must be alone on their lines")
        elif not is_in_pem:
            return line
    sys.exit("access.keys has no HS256 secret")


def sign(**claims: object) -> str:
    claims = {**claims, **AUDIENCE, "exp": int(time.time()) + 3600}
    return jwt.encode(claims, jwt.Key.load(read_secret(), "HS256"))


def store_if_over(http: httpx.Client, game: str) -> None:
    """Only the state can tell that a game is over: players also leave by losing their network."""
    state = http.get("/api/v1/room/state", params={"chain": game}).raise_for_status().json()
    if not state["version"]:
        return
    data = base64.b64decode(state["data"])
    try:
        is_over = json.loads(data)["is_over"] is True
    except (ValueError, LookupError, TypeError, RecursionError):  # a player can write any bytes
        print(f"{game}: the state is not a game of lobby.py", file=sys.stderr)
        return
    # With the version in the name, a later write in the same chain cannot replace a result.
    result = RESULTS / f"{game}-{state['version']}"
    if is_over and not result.exists():
        RESULTS.mkdir(exist_ok=True)
        draft = Path(f"result-{os.getpid()}.tmp")
        draft.write_bytes(data)
        draft.replace(result)
        print(f"{game}: stored as {result}", flush=True)


class Games:
    """What the watch has said so far. It outlives each connection."""

    def __init__(self) -> None:
        self.last_id = ""
        self.players: dict[str, dict[str, str]] = {}  # users, by game and member id
        self.closed: set[str] = set()
        self.shown: dict[str, list[str]] = {}  # the open games, as last printed
        self.to_show: set[str] = set()
        self.unread: set[str] = set()  # games whose state has changed since it was fetched
        self.to_fetch: set[str] = set()

    def apply(self, event: dict[str, str]) -> None:
        game = event.get("chain", "")
        match event["event"]:
            case "reset":
                self.players.clear()
                self.closed.clear()
                self.to_show.update(self.shown)
            case "listed":
                self.to_fetch.update(self.unread)
                print(f"watching {len(self.players)} games", flush=True)
            case "joined" | "updated":
                self.players.setdefault(game, {})[event["id"]] = event["user"]
            case "left":
                del self.players[game][event["id"]]
                if not self.players[game]:
                    del self.players[game]
            case "closed":
                self.closed.add(game)
            case "opened":
                self.closed.discard(game)
            case "state":
                self.unread.add(game)
        self.to_show.add(game)
        # A read costs the service a log entry, and a running game writes three times a second.
        # Players leave when their game is over, so that is the time to look.
        if game in self.unread and (event["event"] == "left" or game not in self.players):
            self.to_fetch.add(game)

    def show_changes(self) -> None:
        while self.to_show:
            game = self.to_show.pop()
            users = list(self.players.get(game, {}).values())
            if game in self.closed or not 0 < len(users) < SEATS:
                if self.shown.pop(game, None):
                    print(f"{game}: no longer open", flush=True)
            elif users != self.shown.get(game):
                self.shown[game] = users
                print(f"{game}: open, with {users}", flush=True)

    def follow(self, http: httpx.Client) -> None:
        resume = {"Last-Event-ID": self.last_id}
        with connect_sse(http, "GET", "/api/v1/watch", headers=resume) as source:
            if (response := source.response).is_error:
                raise httpx.HTTPError(f"{response.status_code} {response.read().decode()}")
            for event in source.iter_sse():
                self.apply(event.json())
                self.last_id = event.id
                if not self.last_id:  # the list is not complete yet
                    continue
                for game in list(self.to_fetch):
                    store_if_over(http, game)  # if this fails, the next connection repeats it
                    self.to_fetch.remove(game)
                    self.unread.remove(game)
                self.show_changes()


def addresses(urls: list[httpx.URL]) -> Iterator[tuple[httpx.URL, str]]:
    """Yields every IP address of every URL, forever.

    httpx alone takes the first address that accepts, even if it is the proxy of a dead instance.
    """
    while True:
        for url in urls:
            try:
                for *_, address in socket.getaddrinfo(url.host, None, type=socket.SOCK_STREAM):
                    yield url, str(address[0])
            except socket.gaierror as error:
                print(f"{url}: {error}", file=sys.stderr)
        time.sleep(0.5)


def client_for(url: httpx.URL, ip: str) -> httpx.Client:
    """Returns a client that connects to `ip`, and checks the certificate for the URL's name."""
    def name_server(request: httpx.Request) -> None:
        request.extensions["sni_hostname"] = url.host

    token = sign(chain="*", emnet={"manage": True})
    return httpx.Client(
        base_url=url.copy_with(host=ip),
        headers={"Host": url.netloc.decode(), "Authorization": f"Bearer {token}"},
        timeout=httpx.Timeout(10, connect=3),  # a live watch sends a heartbeat every 2 s
        event_hooks={"request": [name_server]},
    )


def watch(urls: list[str]) -> None:
    games = Games()
    for url, ip in addresses([httpx.URL(url) for url in urls]):
        try:
            with client_for(url, ip) as http:
                games.follow(http)
        except httpx.HTTPError as error:  # all requests are reads, so repeating them is safe
            print(f"{url} at {ip}: {error}; reconnecting", file=sys.stderr)


match sys.argv[1:]:
    case ["new"]:
        # A chain has one state, so a rematch in it could overwrite a result before it is stored.
        print(f"{uuid.uuid4().hex}~{SEATS}")
    case ["token", game, user]:
        if any(path.name.rpartition("-")[0] == game for path in RESULTS.glob("*")):
            sys.exit(f"{game} is over; `backend.py new` names a game for the rematch")
        print(sign(chain=game, sub=user, emnet={"exclusive": True}))
    case ["watch", *urls] if urls:
        watch(urls)
    case _:
        sys.exit(__doc__)
