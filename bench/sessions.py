"""A dataset of sessions with values of 200 bytes: fills it, keeps rewriting it, and verifies it."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from typing import Final

from tests.support.clients.background import Background
from tests.support.clients.wire import Client

TIMEOUT_SECONDS: Final = 300.0
VALUE_BYTES: Final = 200
PIPELINE_LENGTH: Final = 1000
WRITES_PER_SECOND: Final = 2000
PAUSE_SECONDS: Final = 0.01  # between two pipelines of the steady writer
# With longer pipelines, a writer that has fallen behind would mostly wait for its own writes.
MAX_BURST_WRITES: Final = 100
SAMPLED_KEYS: Final = 10_000

_VERSIONS: Final = 1_000_003
_TEXT: Final = random.Random(0).randbytes(_VERSIONS).hex().encode()
_SET: Final = b"*5\r\n$3\r\nSET\r\n$18\r\n%b\r\n$200\r\n%b\r\n$2\r\nEX\r\n$5\r\n86400\r\n"
_OK: Final = b"+OK\r\n"


class Sessions:
    """The expected contents of ``count`` keys. Methods raise RuntimeError for a wrong reply."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._versions: dict[int, int] = {}  # of the keys that were rewritten, by number

    def fill(self, port: int) -> None:
        """Write all keys, one pipeline after the other."""
        with Client(port, timeout=TIMEOUT_SECONDS) as client:
            for first in range(0, self._count, PIPELINE_LENGTH):
                self._write(client, range(first, min(first + PIPELINE_LENGTH, self._count)))

    def rewrite(self, client: Client, count: int) -> None:
        """Give ``count`` random keys new values, in one pipeline."""
        numbers = random.choices(range(self._count), k=count)
        self._versions.update((number, random.randrange(_VERSIONS)) for number in numbers)
        self._write(client, numbers)

    def verify(self, port: int) -> None:
        """Check a server's number of keys, all rewritten values, and a sample of the others."""
        numbers = [*self._versions, *random.choices(range(self._count), k=SAMPLED_KEYS)]
        with Client(port, timeout=TIMEOUT_SECONDS) as client:
            client("READONLY")
            if (size := client("DBSIZE")) != self._count:
                raise RuntimeError(f"The server on port {port} has {size!r} of {self._count} keys.")
            for first in range(0, len(numbers), PIPELINE_LENGTH):
                expected = dict(map(self._make_item, numbers[first : first + PIPELINE_LENGTH]))
                if client.pipeline([[b"GET", key] for key in expected]) != [*expected.values()]:
                    raise RuntimeError(f"The server on port {port} has wrong values.")

    def _make_item(self, number: int) -> tuple[bytes, bytes]:
        start = self._versions.get(number, number % _VERSIONS)
        return b"session:%010d" % number, _TEXT[start : start + VALUE_BYTES]

    def _write(self, client: Client, numbers: Sequence[int]) -> None:
        # A general encoder and parser would take longer than Redis does, and so flatter Sentrio.
        client.send_raw(b"".join([_SET % self._make_item(number) for number in numbers]))
        with client.socket.makefile("rb") as stream:
            replies = stream.read(len(_OK) * len(numbers))
        if replies != _OK * len(numbers):
            raise RuntimeError(f"A write has failed: {replies.replace(_OK, b'')[:200]!r}")


class SteadyWriter(Background):
    """Rewrites WRITES_PER_SECOND sessions. ``longest_ms`` is its longest wait for replies."""

    def __init__(self, sessions: Sessions, port: int) -> None:
        super().__init__()
        self.longest_ms = 0.0
        self._sessions = sessions
        self._port = port

    def run(self) -> None:
        with Client(self._port, timeout=TIMEOUT_SECONDS) as client:
            began, written = time.monotonic(), 0
            while not self.stopping.wait(PAUSE_SECONDS):
                now = time.monotonic()
                count = min(int((now - began) * WRITES_PER_SECOND) - written, MAX_BURST_WRITES)
                self._sessions.rewrite(client, count)
                self.longest_ms = max(self.longest_ms, (time.monotonic() - now) * 1e3)
                written += count
