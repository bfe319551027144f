"""A cluster's client in a separate process, which measures its longest wait while slots move.

`python -m bench.light_load SLOTS PORT...` reads and writes the keys of the first slots, one at a
time, until its standard input closes. Then it prints the longest duration of a request in ms,
including redirections.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Sequence
from typing import Final

from bench.pinger import Waiter, measure
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client, Error

PAUSE: Final = 0.002  # s between two requests
KEYS_EACH: Final = 100  # keys in a slot
REDIRECTIONS: Final = 16
TIMEOUT: Final = 60.0


class LightLoad(Waiter):
    """Reads and writes the keys of a cluster's first ``slots``."""

    def __init__(self, members: Sequence[ServerProcess], slots: int) -> None:
        super().__init__("bench.light_load", slots, *[member.port for member in members])


def make_key(tag: bytes, number: int) -> bytes:
    """Return a key of the tag's slot."""
    return b"{%b}:%04d" % (tag, number)


def find_tags(count: int) -> list[bytes]:
    """Return a hash tag for each of the first ``count`` slots."""
    found: dict[int, bytes] = {}
    number = 0
    while len(found) < count:
        tag = b"%d" % number
        slot = key_slot(tag)
        if slot < count:
            found.setdefault(slot, tag)
        number += 1
    return [found[slot] for slot in range(count)]


class _Reader:
    """Follows MOVED and ASK, as cluster clients do."""

    def __init__(self, slots: int, ports: Sequence[int]) -> None:
        self._clients = {port: Client(("127.0.0.1", port), timeout=TIMEOUT) for port in ports}
        self._first = ports[0]
        self._tags = find_tags(slots)
        self._where: dict[bytes, int] = {}
        self._draw = random.Random(5)

    def request(self) -> None:
        """Read or write a random key."""
        tag = self._draw.choice(self._tags)
        key = make_key(tag, self._draw.randrange(KEYS_EACH))
        words = [b"GET", key] if self._draw.random() < 0.5 else [b"SET", key, b"written again"]
        port = self._where.get(tag, self._first)
        asking = False
        for _ in range(REDIRECTIONS):
            client = self._clients[port]
            if asking:
                client.send("ASKING")
            client.send(*words)
            if asking:
                client.read()
            reply = client.read()
            if not isinstance(reply, Error):
                return
            kind, _, rest = reply.text.partition(b" ")
            if kind not in (b"MOVED", b"ASK"):
                raise RuntimeError(reply.text.decode())
            port = int(rest.rpartition(b":")[2])
            asking = kind == b"ASK"
            if not asking:
                self._where[tag] = port
        raise RuntimeError("too many redirections")


if __name__ == "__main__":
    slots, *ports = map(int, sys.argv[1:])
    measure(_Reader(slots, ports).request, PAUSE)
