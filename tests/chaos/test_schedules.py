"""Random faults, drawn from a seed, of replicas under load: some follow a replica, not the master.

Two faults at a time last until a drawn number of entries has been written. When all faults are
repaired, all servers must have the same data, with every write that was acknowledged.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import Final

import pytest

from sentrio.testing import ProxiedPort, ServerProcess, wait_until
from tests.chaos.conftest import StartKind
from tests.chaos.history import Writer
from tests.chaos.scenes import await_link, await_progress, follow, online
from tests.support.clients.wire import Client
from tests.support.deployments.replicas import Traffic, wait_for_equality

STEPS: Final = 8
SLOW: Final = 300_000


class Stage:
    """A master, its two replicas, and a replica of the second one, all linked through proxies.

    ``links`` has the proxy between each of the three replicas and its master.
    """

    def __init__(self, start: StartKind, kinds: tuple[str, ...], stack: ExitStack) -> None:
        self.master, *self.replicas = (start(kind) for kind in kinds)
        upper = (self.master, self.master, self.replicas[1])
        self.links = [stack.enter_context(ProxiedPort(server.port)) for server in upper]
        for replica, link in zip(self.replicas, self.links, strict=True):
            follow(replica, link)

    def choose(self, draw: random.Random) -> list[AbstractContextManager[object]]:
        """Draw faults for two of the replicas or their links, each as a context manager."""
        found: list[AbstractContextManager[object]] = []
        for at in draw.sample(range(len(self.replicas)), 2):
            replica, link = self.replicas[at], self.links[at]
            faults: list[Callable[[], AbstractContextManager[object]]] = [
                partial(self._dead, replica, link),
                replica.paused,
                partial(self._held, link),
                partial(self._slow, link),
                partial(self._gone, link),
                partial(self._missed, link),
            ]
            found.append(draw.choice(faults)())
        return found

    @contextmanager
    def _missed(self, link: ProxiedPort) -> Iterator[None]:
        """Cut the link while the master is stopped and cannot notice."""
        with self.master.paused():
            link.disconnect()
        yield

    @staticmethod
    @contextmanager
    def _dead(replica: ServerProcess, link: ProxiedPort) -> Iterator[None]:
        replica.kill()
        yield
        replica.start()
        follow(replica, link)

    @staticmethod
    @contextmanager
    def _held(link: ProxiedPort) -> Iterator[None]:
        link.hold()
        yield
        link.heal()

    @staticmethod
    @contextmanager
    def _slow(link: ProxiedPort) -> Iterator[None]:
        link.throttle(SLOW)
        yield
        link.throttle(0)

    @staticmethod
    @contextmanager
    def _gone(link: ProxiedPort) -> Iterator[None]:
        link.refuse()
        yield
        link.heal()


@pytest.mark.long_except("kinds0-111")
@pytest.mark.parametrize(
    ("kinds", "seed"),
    [
        (("ours", "redis", "ours", "redis"), 111),
        (("redis", "ours", "ours", "ours"), 112),
    ],
)
def test_replicas_converge_after_random_faults(
    start: StartKind, kinds: tuple[str, ...], seed: int
) -> None:
    draw = random.Random(seed)
    with ExitStack() as stack:
        stage = Stage(start, kinds, stack)
        upper = stack.enter_context(Client(stage.master))
        traffic = Traffic(upper, seed)
        traffic.run(300)
        await_link(*stage.replicas)
        writer = Writer(stage.master)
        with writer:
            for _ in range(STEPS):
                with ExitStack() as faults:
                    for fault in stage.choose(draw):
                        faults.enter_context(fault)
                    traffic.run(draw.randrange(100))
                    await_progress(writer.acknowledged, draw.randrange(1, 60))
        await_link(*stage.replicas)
        wait_until(lambda: online(upper) == 2, "both replicas")
        clients = [stack.enter_context(Client(replica)) for replica in stage.replicas]
        wait_for_equality(upper, *clients)
        assert writer.failures == 0
        for client in (upper, *clients):
            writer.check_complete(client)
