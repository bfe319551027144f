"""`sentrio node` with a meter of the longest time for which one task occupies the event loop.

While a task runs, no client is served. So the longest run of a task is the longest delay that the
server itself causes. The event loop serves many batches in one run, so each of them counts as one.
Runs are measured in processor time, which does not depend on the machine's load. The meter adds the
command LONGESTRUN, which returns the microseconds and the task's name since the last call.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import Final
from unittest import mock

import trio

from sentrio import programs
from sentrio.cluster.composition import install_cluster
from sentrio.node.composition import NodeComponents
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply
from sentrio.node.server.server import Server
from sentrio.testing import ServerProcess
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import Client

GROUP: Final = Group("server")
LAST_BARRIER: Final = 1_000
# The checkout comes last, so that installed packages take priority.
START: Final = f"""
import runpy, sys
sys.path.append({str(ROOT)!r})
runpy.run_module("tests.support.deployments.metered", run_name="__main__")
"""
COMMAND: Final = [sys.executable, "-c", START]


class Meter(Component, trio.abc.Instrument):
    """Measures each run of a task."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._began = 0
        self._longest = 0
        self._name = ""
        server.loop.barriers.add(LAST_BARRIER, lambda: self._end_run("the event loop"))

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    async def run(self) -> None:
        self._began = time.thread_time_ns()
        trio.lowlevel.add_instrument(self)
        await trio.sleep_forever()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began = time.thread_time_ns()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self._end_run(task.name)

    def _end_run(self, name: str) -> None:
        now = time.thread_time_ns()
        if now - self._began > self._longest:
            self._longest = now - self._began
            self._name = name
        self._began = now

    @GROUP.command(
        "longestrun",
        1,
        "fast",
        since="7.2.0",
        complexity="O(1)",
        summary="Tells the longest run of a task since it was last asked.",
    )
    def longest_run(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the microseconds and the task's name, and start again from zero."""
        found = [self._longest // 1000, self._name.encode()]
        self._longest = 0
        self._name = ""
        return found


def start(*directives: str) -> ServerProcess:
    """Return a metered node, to be used as a context manager."""
    return ServerProcess(COMMAND, *directives, name="metered")


def longest_run(client: Client) -> tuple[float, str]:
    """Return the milliseconds and the task's name since the last call."""
    reply = client("LONGESTRUN")
    assert isinstance(reply, list)
    microseconds, name = reply
    assert isinstance(microseconds, int)
    assert isinstance(name, bytes)
    return microseconds / 1000, name.decode()


def extend(server: Server, components: NodeComponents) -> list[Component]:
    """Return the components that a node installs, and the meter."""
    return [*install_cluster(server, components), Meter(server)]


def main() -> int:
    """Run the node."""
    with mock.patch.object(programs, "install_cluster", extend):
        return programs.run_node(sys.argv[1:])


if __name__ == "__main__":
    sys.exit(main())
