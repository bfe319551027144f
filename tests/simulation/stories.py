"""Simulated machines that a test starts one by one, for scenarios of replication."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
import trio.testing

from tests.simulation.clockwork import drive
from tests.simulation.machine import Machine
from tests.simulation.network import Network
from tests.simulation.timeline import Timeline


class Story:
    """Machines in one network, which the test starts."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.timeline = Timeline()
        self.network = Network(self.timeline, random.Random(1))
        self._nursery = nursery
        nursery.start_soon(drive, self.timeline)

    def start(self, name: str, *directives: str, master: Machine | None = None) -> Machine:
        """Start a node on a new machine, and return the machine."""
        machine = Machine(
            name, self.timeline, self.network, random.Random(name), _ignore_note, directives
        )
        machine.master = master
        self._nursery.start_soon(machine.live)
        machine.start()
        return machine


def _ignore_note(who: str, what: str) -> None:
    return None


@asynccontextmanager
async def story() -> AsyncIterator[Story]:
    """Provide a network, and end all its machines with the context."""
    async with trio.open_nursery() as nursery:
        yield Story(nursery)
        nursery.cancel_scope.cancel()
