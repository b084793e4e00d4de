"""The libraries that the workloads compare, behind one interface. Each reads on its own thread."""

from __future__ import annotations

import ctypes
import inspect
import select
import socket
import sys
import threading
from collections.abc import Callable
from ctypes import (
    POINTER,
    byref,
    c_int,
    c_size_t,
    c_uint8,
    c_uint16,
    c_uint32,
    c_void_p,
)
from typing import Any, Protocol

import emnetchain

# The routers forward this port, because the meshes cannot traverse a NAT.
PORT = 7000
JOIN_SECONDS = 30

Receiver = Callable[[bytes], None]


class Transport(Protocol):
    name: str

    def meet(self, others: list[str]) -> None:
        """Prepare to send to these members. All members call this at the same time."""

    def send(self, to: str | None, data: bytes, reliable: bool) -> None:
        """Send to one member, or to all others."""


class Room:
    """An EMNetChain node that watches the member list, as a game does."""

    @staticmethod
    def supports(options: dict[str, Any]) -> bool:
        return options.keys() <= inspect.signature(emnetchain.BlockingNode).parameters.keys()

    def __init__(self, url: str, options: dict[str, Any], receive: Receiver) -> None:
        self._node = emnetchain.BlockingNode(url, watch_members=True, **options).__enter__()
        threading.Thread(target=self._read, args=(receive,), daemon=True).start()
        self.name = str(self._node.joined(JOIN_SECONDS))

    def meet(self, others: list[str]) -> None:
        """The service introduces the members."""

    def send(self, to: str | None, data: bytes, reliable: bool) -> None:
        if to is None:
            self._node.broadcast(data, reliable=reliable)
        else:
            self._node.send_to(to, data, reliable=reliable)

    def _read(self, receive: Receiver) -> None:
        for event in self._node:
            if isinstance(event, emnetchain.Received):
                receive(event.data)


class UdpMesh:
    """One bare datagram for each recipient. It never retransmits, even if asked to be reliable."""

    def __init__(self, address: str, receive: Receiver) -> None:
        self.name = address
        self._others: list[str] = []
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind(("", PORT))
        threading.Thread(target=self._read, args=(receive,), daemon=True).start()

    def meet(self, others: list[str]) -> None:
        self._others = others

    def send(self, to: str | None, data: bytes, reliable: bool) -> None:
        for address in self._others if to is None else [to]:
            self._socket.sendto(data, (address, PORT))

    def _read(self, receive: Receiver) -> None:
        while True:
            receive(self._socket.recv(2048))


class EnetAddress(ctypes.Structure):
    _fields_ = (("host", c_uint32), ("port", c_uint16))


class EnetPacket(ctypes.Structure):
    _fields_ = (("uses", c_size_t), ("flags", c_uint32), ("data", c_void_p), ("size", c_size_t))


class EnetEvent(ctypes.Structure):
    _fields_ = (
        ("type", c_int),
        ("peer", c_void_p),
        ("channel", c_uint8),
        ("data", c_uint32),
        ("packet", POINTER(EnetPacket)),
    )


def enet_host(address: str) -> int:
    """Return an IPv4 address as ENet stores it, in network byte order."""
    return int.from_bytes(socket.inet_aton(address), sys.byteorder)


class EnetMesh:
    """An ENet 1.3 connection to each member, with default settings and one channel."""

    PEERS_MAX = 16
    EVENT_CONNECT = 1
    EVENT_RECEIVE = 3
    FLAG_RELIABLE = 1
    TIMER_SECONDS = 0.05

    def __init__(self, address: str, receive: Receiver) -> None:
        self.name = address
        self._enet = enet = ctypes.CDLL("libenet.so.7")
        for function in enet.enet_host_create, enet.enet_host_connect, enet.enet_packet_create:
            function.restype = POINTER(c_int)
        enet.enet_initialize()
        own = byref(EnetAddress(0, PORT))
        self._host = enet.enet_host_create(own, c_size_t(self.PEERS_MAX), c_size_t(1), 0, 0)
        if not self._host:
            raise OSError(f"ENet cannot bind port {PORT}")
        self._peers: dict[int, object] = {}
        self._connected = threading.Semaphore(0)
        # ENet is not thread-safe.
        self._lock = threading.Lock()
        threading.Thread(target=self._read, args=(receive,), daemon=True).start()

    def meet(self, others: list[str]) -> None:
        # The member with the higher address connects, and names itself in the connection's data.
        own = c_uint32(enet_host(self.name))
        with self._lock:
            for host in (enet_host(other) for other in others if other < self.name):
                address = byref(EnetAddress(host, PORT))
                peer = self._enet.enet_host_connect(self._host, address, c_size_t(1), own)
                self._peers[host] = peer
        if not all(self._connected.acquire(timeout=JOIN_SECONDS) for _ in others):
            raise TimeoutError("ENet has not connected to all members")

    def send(self, to: str | None, data: bytes, reliable: bool) -> None:
        flags = self.FLAG_RELIABLE if reliable else 0
        with self._lock:
            packet = self._enet.enet_packet_create(data, c_size_t(len(data)), flags)
            if to is None:
                self._enet.enet_host_broadcast(self._host, 0, packet)
            elif self._enet.enet_peer_send(self._peers[enet_host(to)], 0, packet) < 0:
                raise OSError(f"ENet cannot send to {to}")
            self._enet.enet_host_flush(self._host)

    def _read(self, receive: Receiver) -> None:
        event = EnetEvent()
        descriptor = self._host[0]  # The socket is the first field of an ENetHost.
        while True:
            select.select([descriptor], [], [], self.TIMER_SECONDS)
            with self._lock:
                while self._enet.enet_host_service(self._host, byref(event), 0) > 0:
                    if event.type == self.EVENT_RECEIVE:
                        packet = event.packet.contents
                        receive(ctypes.string_at(packet.data, packet.size))
                        self._enet.enet_packet_destroy(event.packet)
                    elif event.type == self.EVENT_CONNECT:
                        if event.data:
                            self._peers[event.data] = c_void_p(event.peer)
                        self._connected.release()
