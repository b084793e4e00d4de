"""A node on the wheel that behaves like `EMNetChain node URL --json --stdin --members`."""

import argparse
import json
import sys
import threading
from pathlib import Path

import emnetchain


def describe(event):
    if isinstance(event, emnetchain.Received):
        return {"event": "message", "text": event.data.decode(), "from": event.sender}
    if isinstance(event, emnetchain.Gap):
        return {"event": "missed", "count": event.messages}
    if isinstance(event, emnetchain.Host):
        return {"event": "host", "id": event.id, "epoch": event.epoch}
    if isinstance(event, emnetchain.Status):
        return {"event": "service", "id": event.id or None, "trouble": event.trouble}
    return {"event": repr(event)}


def send_lines(node, name):
    for line in sys.stdin:
        node.broadcast(f"{name}: {line.rstrip()}".encode())


def read_token(path):
    return Path(path).read_text().strip()


def main():
    parser = argparse.ArgumentParser()
    for name in ["url", "name", "--ca"]:
        parser.add_argument(name)
    parser.add_argument("--access-token-file", dest="access_token", type=read_token, default=argparse.SUPPRESS)
    parser.add_argument("--no-direct-links", dest="direct_links", action="store_false")
    options = vars(parser.parse_args())
    with emnetchain.BlockingNode(options.pop("url"), watch_members=True, **options) as node:
        threading.Thread(target=send_lines, args=(node, options["name"]), daemon=True).start()
        for event in node:
            print(json.dumps(describe(event)), flush=True)


main()
