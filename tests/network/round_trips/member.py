"""A member whose functions are called by the lines of its input. member.js has `enter` and `heard` too."""

import json
import queue
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import emnetchain

arrivals = queue.Queue()
nodes = []


def now():
    return time.time() * 1000


def read(node, greets):
    for event in node:
        if isinstance(event, emnetchain.Received) and event.key is not None:
            arrivals.put(now())
        elif isinstance(event, emnetchain.Joined) and greets and event.member.id != node.id:
            node.send_to(event.member.id, b"hello")


def enter(url, greets, size):
    began = now()
    options = {"ca": sys.argv[1]} if url.startswith("emnets:") else {}
    node = emnetchain.BlockingNode(url, watch_members=True, **options).__enter__()
    nodes.append(node)
    threading.Thread(target=read, args=[node, greets], daemon=True).start()
    if size:
        send(size)
    node.joined(30)
    return began


def send(size):
    nodes[-1].broadcast(bytes(size))


def leave():
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(emnetchain.BlockingNode.leave, nodes))


def heard():
    return arrivals.get(timeout=20)


for line in sys.stdin:
    print(json.dumps([eval(line)]), flush=True)
