"""A member in a random history. It takes commands and prints events as JSON, like histories.js."""

import json
import sys
import threading

import emnetchain

PRINTING = threading.Lock()


def report(event: str, **fields: object) -> None:
    with PRINTING:
        print(json.dumps({"event": event, **fields}), flush=True)


def report_events(node: emnetchain.BlockingNode) -> None:
    for event in node:
        if isinstance(event, emnetchain.Received):
            text, everyone = event.data.decode(), event.is_broadcast
            report("message", id=event.sender, key=event.key, text=text, isBroadcast=everyone)
        elif isinstance(event, emnetchain.Gap):
            report("gap", id=event.sender)
        elif isinstance(event, emnetchain.Joined):
            report("joined", id=event.member.id, key=event.member.key)
        else:
            report(type(event).__name__.lower(), id=getattr(event, "id", None))


def main(url: str, mode: str, secret: str) -> None:
    strict, direct = mode == "strict", mode != "chain-only"
    with emnetchain.BlockingNode(
        url, secret_file=secret, watch_members=True, strict=strict, direct_links=direct
    ) as node:
        report("started", key=node.key())
        threading.Thread(target=report_events, args=(node,), daemon=True).start()
        for command in map(json.loads, sys.stdin):
            if "call" in command:
                try:
                    getattr(node, command["call"])()
                    report("result")
                except emnetchain.DeliveryError as error:
                    report("result", code=error.reason, isExpected=error.is_expected)
            elif command["to"]:
                node.send_to(command["to"], command["text"].encode())
            else:
                node.broadcast(command["text"].encode())
            report("done")


main(*sys.argv[1:])
