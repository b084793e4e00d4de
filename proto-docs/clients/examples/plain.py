"""A chat along a chain, in the plain JSON protocol. ../../plain-json.md explains it."""

from __future__ import annotations

import contextlib
import json
import os
import random
import socket
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from functools import partial

USAGE = "usage: plain.py CHAIN REPAIR EMUDP, as in 127.0.0.1:8081 127.0.0.1:8080 127.0.0.1:3478"


def show(text: str) -> None:
    os.write(1, "".join(filter(str.isprintable, text)).encode() + b"\n")  # no terminal escapes


def parse(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


def instances(server: tuple[str, int]) -> Iterator[tuple[str, int]]:
    """Yield the addresses of a server's name in random order, again and again, with a backoff."""
    pause = 0.2
    while True:
        with contextlib.suppress(OSError):
            ips = socket.gethostbyname_ex(server[0])[2]
            yield from ((ip, server[1]) for ip in random.sample(ips, len(ips)))
        show(f"* cannot reach {server[0]}:{server[1]}; retrying")
        time.sleep(random.uniform(pause / 2, pause))
        pause = min(2 * pause, 5)


def ask(server: tuple[str, int], **request: str) -> Iterator[dict[str, str]]:
    """Send a request to any instance, and yield its replies until the connection ends."""
    for address in instances(server):
        with contextlib.suppress(OSError):
            connection = socket.create_connection(address, timeout=2)
            break
    with connection, contextlib.suppress(OSError):
        connection.settimeout(30)  # the instance may hang, and the caller can safely ask again
        connection.sendall(json.dumps(request).encode())
        rest = b""
        while data := connection.recv(1024):
            *replies, rest = (rest + data).split(b"}")  # replies have no separator
            yield from (json.loads(reply + b"}") for reply in replies)


class Side:
    """One of the two UDP sockets. The tail faces the earlier neighbour, the head the later one."""

    def __init__(self, part: str) -> None:
        self.part, self.address, self.repair_id = part, "", ""
        self.partner: tuple[str, int] | None = None
        self.heard_at, self.is_up = 0.0, False
        self.udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.udp.settimeout(1)
        reflectors = instances(EMUDP)
        while not self.address:  # EMUDP replies with the socket's public address
            self.reflector = next(reflectors)
            self.send("PING", self.reflector)
            with contextlib.suppress(OSError):
                self.address = self.udp.recv(64).decode()

    def send(self, text: str, to: tuple[str, int] | None = None) -> None:
        if recipient := to or self.partner:
            with contextlib.suppress(OSError):  # like any other lost datagram
                self.udp.sendto(text.encode(errors="replace"), recipient)

    def link(self, address: str) -> None:
        if parse(address) != self.partner:  # a repeated CONNECT names the same partner again
            self.heard_at, self.is_up, self.repair_id = time.monotonic(), False, ""
            self.partner = parse(address)
            self.send("PING")  # opens our NAT for the partner

    def lose(self, why: str, repair_id: str = "") -> None:
        show(f"* {self.part}: {why}")
        self.partner, self.repair_id = None, repair_id or uuid.uuid4().hex

    def listen(self, other: Side) -> None:
        while True:
            with contextlib.suppress(OSError):
                data, sender = self.udp.recvfrom(65535)
                if sender != self.partner:
                    continue
                if not self.is_up:
                    show(f"* {self.part}: linked with {sender[0]}:{sender[1]}")
                self.heard_at, self.is_up = time.monotonic(), True
                kind, _, text = data.decode(errors="replace").partition(" ")
                if kind == "SAY":
                    other.send(f"SAY {text}")
                    show(f"> {text}")
                elif kind == "BYE":
                    self.lose("the neighbour has left", text[:32])

    def ping(self) -> None:
        while True:
            time.sleep(1)
            if self.partner and time.monotonic() - self.heard_at > 4:
                self.lose("the neighbour is silent")
            self.send("PING", self.partner or self.reflector)  # either keeps the NAT's mapping

    def repair(self) -> None:
        while True:
            time.sleep(random.uniform(0.1, 0.5))
            if self.repair_id:
                for reply in ask(REPAIR, msg="RECONNECT", id=self.repair_id, ip=self.address):
                    self.link(reply["ip"])


def join(tail: Side, head: Side) -> None:
    while True:
        for reply in ask(CHAIN, msg="CONNECT", head=head.address, tail=tail.address):
            (head if reply["part"] == "head" else tail).link(reply["ip"])
        if head.partner:  # otherwise the connection has ended early
            if not tail.partner and not tail.repair_id:  # CONNECT does not answer a first tail
                tail.repair_id = uuid.uuid4().hex
            while time.monotonic() - max(tail.heard_at, head.heard_at) < 15:
                time.sleep(1)
            tail.repair_id = head.repair_id = ""  # the service may have forgotten us
        time.sleep(random.uniform(0.1, 0.5))


try:
    CHAIN, REPAIR, EMUDP = map(parse, sys.argv[1:])
except ValueError:
    sys.exit(USAGE)
with contextlib.suppress(KeyboardInterrupt):
    tail, head = Side("tail"), Side("head")
    show(f"* joining with the tail {tail.address} and the head {head.address}")
    for side, other in (tail, head), (head, tail):
        for job in partial(side.listen, other), side.ping, side.repair:
            threading.Thread(target=job, daemon=True).start()
    threading.Thread(target=join, args=(tail, head), daemon=True).start()
    with contextlib.suppress(KeyboardInterrupt):
        for line in sys.stdin.buffer:
            for side in tail, head:
                side.send(f"SAY {line.decode(errors='replace').rstrip()}")
    farewell = f"BYE {uuid.uuid4().hex}"  # both neighbours send this id in their RECONNECT
    for side in tail, head:
        side.send(farewell)
