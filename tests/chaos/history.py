"""Record the replies that clients receive, and compare the data with them."""

from __future__ import annotations

import threading

from sentrio.testing import ServerProcess
from tests.support.clients.background import Background
from tests.support.clients.wire import QUEUED, Client, Closed, Error, Reply

PAUSE = 0.001
WAIT_MS = 1000
RETRY_SECONDS = 0.05
DATABASE = 9  # not used by `Traffic`


class Writer(Background):
    """A thread that writes numbered entries, one after the other, until the end of the block.

    An entry is a transaction: it appends its number to a list, increments a counter, and sets a
    key to the number. An entry is *acknowledged* when EXEC has replied, and *safe* when WAIT has
    reported that at least ``replicas`` replicas have it. With 0 replicas, the writer sends no WAIT.

    If the server is unreachable or refuses an entry, the writer tries again with the next number.
    An entry without a reply may or may not have been executed.
    """

    def __init__(self, server: ServerProcess, replicas: int = 0, name: str = "w") -> None:
        super().__init__()
        self.name = name
        self.failures = 0
        self.acknowledged: list[int] = []
        self.safe: list[int] = []
        self._replicas = replicas
        self._next = 0
        self._reigns = [(0, server)]
        self._lock = threading.Lock()

    def switch(self, server: ServerProcess) -> None:
        """Write to this server, the new master, from the next entry on."""
        with self._lock:
            self._reigns.append((self._next, server))

    def check(self, client: Client) -> None:
        """Check that all safe entries exist, and that no entry is duplicated or out of order.

        A promotion may lose only the last entries of the old master, and none that are safe. So of
        each master's entries, all that it acknowledged before the last surviving one must exist.
        """
        found = self._read(client)
        assert found == sorted(set(found)), "entries are duplicated or out of order"
        assert not found or found[-1] < self._next, "an entry exists that was never written"
        there = set(found)
        lost = [n for n in self.safe if n not in there]
        assert not lost, f"{len(lost)} of {len(self.safe)} safe entries are lost: {lost[:10]}"
        borders = [start for start, _ in self._reigns[1:]] + [self._next]
        for (start, _), end in zip(self._reigns, borders, strict=True):
            last = max((n for n in found if start <= n < end), default=start)
            gaps = [n for n in self.acknowledged if start <= n < last and n not in there]
            assert not gaps, f"lost before entry {last}: {gaps[:10]}"

    def check_complete(self, client: Client) -> None:
        """Check the same, and that no acknowledged entry is lost."""
        self.check(client)
        assert not set(self.acknowledged) - set(self._read(client))

    def look(self, client: Client) -> int:
        """Return how many entries the server has, and check that none was applied in part."""
        if isinstance(client("SELECT", DATABASE), Error):
            return 0  # the server is loading its data
        client("MULTI")
        for words in self._queries:
            assert client(*words) == QUEUED
        reply = client("EXEC")
        assert isinstance(reply, list)
        length, count, number, last = reply
        if length == 0:
            return 0
        assert isinstance(length, int)
        assert count == b"%d" % length, reply
        assert last == [number], reply
        return length

    @property
    def _queries(self) -> tuple[tuple[str | int, ...], ...]:
        return (
            ("LLEN", f"log:{self.name}"),
            ("GET", f"count:{self.name}"),
            ("GET", f"last:{self.name}"),
            ("LRANGE", f"log:{self.name}", -1, -1),
        )

    def _read(self, client: Client) -> list[int]:
        self.look(client)
        reply = client("LRANGE", f"log:{self.name}", 0, -1)
        assert isinstance(reply, list)
        return [_number(each) for each in reply]

    # The thread.

    def run(self) -> None:
        while not self.stopping.is_set():
            with self._lock:
                _, server = self._reigns[-1]
            try:
                with Client(server) as client:
                    self._write(client, server)
            except (OSError, Closed):
                self.failures += 1
                self.stopping.wait(RETRY_SECONDS)

    def _write(self, client: Client, server: ServerProcess) -> None:
        """Write to one server, over one connection."""
        client("SELECT", DATABASE)
        while not self.stopping.wait(PAUSE):
            with self._lock:
                if self._reigns[-1][1] is not server:
                    return
                number = self._next
                self._next += 1
            requests: list[tuple[str | int, ...]] = [
                ("MULTI",),
                ("RPUSH", f"log:{self.name}", number),
                ("INCR", f"count:{self.name}"),
                ("SET", f"last:{self.name}", number),
                ("EXEC",),
            ]
            if self._replicas:
                requests.append(("WAIT", self._replicas, WAIT_MS))
            replies = _exchange(client, requests)
            if isinstance(replies[4], Error):
                self.failures += 1
                self.stopping.wait(RETRY_SECONDS)
                continue
            self.acknowledged.append(number)
            if self._replicas and _number(replies[5]) >= self._replicas:
                self.safe.append(number)


def _exchange(client: Client, requests: list[tuple[str | int, ...]]) -> list[Reply]:
    for words in requests:
        client.send(*words)
    return [client.read() for _ in requests]


def _number(reply: Reply) -> int:
    assert isinstance(reply, bytes | int), reply
    return int(reply)
