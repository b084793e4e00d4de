"""A player of the soak's game: player.py URL CA ACCESS_TOKEN HERTZ

In every frame it broadcasts its position unreliably and its input reliably. It checks the other
players' messages itself, because an hour of them is too much to print. Each line of its input is
answered with a report in JSON, and the line "play" also starts the game.
"""

import itertools
import json
import struct
import sys
import threading
import time

import emnetchain

# Whether the message is an input, and the sender's frame.
HEADER = struct.Struct("<?I")
MESSAGE_BYTES = 100
GRACE_SECONDS = 30


class Player:
    def __init__(self, node):
        self.node = node
        self.lock = threading.Lock()
        self.frames = 0
        self.members = set()
        # By sender, the number of frames up to the newest message that has arrived.
        self.inputs = {}
        self.positions = {}
        self.positions_received = 0
        self.departures = []
        self.errors = []

    def play(self, hertz):
        for frame in itertools.count():
            for is_input in False, True:
                message = HEADER.pack(is_input, frame).ljust(MESSAGE_BYTES)
                self.node.broadcast(message, reliable=is_input)
            self.frames = frame + 1
            time.sleep(1 / hertz - time.monotonic() % (1 / hertz))

    def read(self):
        for event in self.node:
            with self.lock:
                self.handle(event)

    def handle(self, event):
        if isinstance(event, emnetchain.Received):
            self.receive(event.sender, *HEADER.unpack_from(event.data))
        elif isinstance(event, emnetchain.Joined):
            self.members.add(event.member.id)
        elif isinstance(event, emnetchain.Left):
            self.departures.append(repr(event))
        elif isinstance(event, emnetchain.Gap):
            self.errors.append(repr(event))

    def receive(self, sender, is_input, frame):
        if not is_input:
            self.positions_received += 1
            self.positions[sender] = max(self.positions.get(sender, 0), frame + 1)
            return
        expected = self.inputs.get(sender, 0)
        if frame != expected:
            self.errors.append(f"input {frame} of {sender} came instead of {expected}")
        self.inputs[sender] = frame + 1

    def report(self, own_id):
        with self.lock:
            names = ["frames", "inputs", "positions", "positions_received", "departures", "errors"]
            report = {name: getattr(self, name) for name in names}
            return json.dumps({"id": own_id, "members": len(self.members), **report})


def main(url, ca, access_token, hertz):
    with emnetchain.BlockingNode(
        url, ca=ca, access_token=access_token, watch_members=True, grace=GRACE_SECONDS
    ) as node:
        player = Player(node)
        threading.Thread(target=player.read, daemon=True).start()
        own_id = node.joined()
        for line in sys.stdin:
            if line.strip() == "play":
                threading.Thread(target=player.play, args=(int(hertz),), daemon=True).start()
            print(player.report(own_id), flush=True)


main(*sys.argv[1:])
