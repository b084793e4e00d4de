"""A member whose functions are called by the lines of its input. member.js has the same functions."""

import json
import queue
import sys
import threading
import time

import emnetchain

arrivals = queue.Queue()


def now():
    return time.time() * 1000


def read(greets):
    for event in node:
        if isinstance(event, emnetchain.Received) and event.key is not None:
            arrivals.put(now())
        elif isinstance(event, emnetchain.Joined) and greets and event.member.id != node.id:
            node.send_to(event.member.id, b"hello")


def enter(url, greets, size):
    global node
    began = now()
    options = {"ca": sys.argv[1]} if url.startswith("emnets:") else {}
    node = emnetchain.BlockingNode(url, watch_members=True, **options).__enter__()
    threading.Thread(target=read, args=[greets], daemon=True).start()
    if size:
        send(size)
    node.joined(30)
    return began


def send(size):
    node.broadcast(bytes(size))


def heard():
    return arrivals.get(timeout=20)


for line in sys.stdin:
    print(json.dumps([eval(line)]), flush=True)
