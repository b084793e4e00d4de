"""A node on the wheel that behaves like `EMNetChain node URL --json --stdin --members`."""

import json
import sys
import threading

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


def main(url, name, *flags):
    direct = "--no-direct-links" not in flags
    with emnetchain.BlockingNode(url, name=name, watch_members=True, direct_links=direct) as node:
        threading.Thread(target=send_lines, args=(node, name), daemon=True).start()
        for event in node:
            print(json.dumps(describe(event)), flush=True)


main(*sys.argv[1:])
