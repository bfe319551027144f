"""Clients whose writes show whether a backup or an archive holds one point in time."""

from __future__ import annotations

import random
from contextlib import ExitStack
from typing import Final

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.support.clients.background import Background
from tests.support.clients.wire import OK, Client

ACCOUNTS: Final = [b"account:%d" % number for number in range(30)]
BALANCE: Final = 1000
# One key in each of three shards, in the order of the slots.
FIRST, SECOND, THIRD = STEPS = (b"b", b"c", b"a")


class Teller(Background):
    """Moves money between accounts through the router, in transactions."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        super().__init__()
        self.done = 0
        self._router = cluster.router
        self._random = random.Random(seed)

    def run(self) -> None:
        with Client(self._router, timeout=60) as client:
            while not self.stopping.is_set():
                payer, payee = self._random.sample(ACCOUNTS, 2)
                amount = b"%d" % self._random.randrange(1, 100)
                transfer = [[b"DECRBY", payer, amount], [b"INCRBY", payee, amount]]
                replies = client.pipeline([[b"MULTI"], *transfer, [b"EXEC"]])
                assert isinstance(replies[-1], list), replies
                self.done += 1


class Stepper(Background):
    """Writes 1, 2, 3... to each of STEPS in turn, each time after the previous reply."""

    def __init__(self, servers: list[ServerProcess]) -> None:
        super().__init__()
        self.done = 0
        self._servers = servers  # one for each key

    def run(self) -> None:
        with ExitStack() as stack:
            clients = [stack.enter_context(Client(each, timeout=60)) for each in self._servers]
            while not self.stopping.is_set():
                for client, key in zip(clients, STEPS, strict=True):
                    assert client("SET", key, self.done + 1) == OK
                self.done += 1


def wait_for_progress(*workers: Teller | Stepper) -> None:
    before = {worker: worker.done for worker in workers}
    wait_until(lambda: all(w.done > before[w] or w.has_failed for w in workers), "more writes")


def check_order(saved: dict[bytes, bytes], acknowledged: int) -> None:
    """Assert that a backup has the stepper's writes up to one point, and none after it."""
    first, second, third = (int(saved[key]) for key in STEPS)
    assert first >= second >= third >= max(first - 1, acknowledged)


class Mover(Background):
    """Moves a quarter of the slots back and forth."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.done = 0
        self._cluster = cluster

    def run(self) -> None:
        first, second, _ = self._cluster.masters
        while not self.stopping.is_set():
            for target in (second, first):
                self._cluster.reshard(range(4096), to=target)
                self.done += 1
