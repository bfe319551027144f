"""The faults of the machines on which servers run: full disks and wrong clocks.

They are apart from other outages, since their imports take as long as the start of a server.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from sentrio.testing.errors import Unsupported
from sentrio.testing.faults import (
    NotPossible,
    prepare_clock,
    shift_clock,
)
from sentrio.testing.outages import Outage, end_processes, start_processes

if TYPE_CHECKING:
    from sentrio.testing.process import Node
    from sentrio.testing.target import FaultTarget

POLL_INTERVAL: Final = 0.01


class FullDisk(Outage):
    """All writes to files fail."""

    isolates = False

    def _cause(self) -> None:
        try:
            for node in self.nodes:
                node.fill_disk()
        except NotPossible as error:
            raise Unsupported(str(error)) from None

    def _remove(self) -> None:
        for node in self.nodes:
            node.free_disk()
        # Servers try again every second.
        for node in self.nodes:
            while "aof_last_write_status:err" in node.call("INFO", "persistence"):
                time.sleep(POLL_INTERVAL)


class ClockShift(Outage):
    """The wall clocks of the servers are wrong."""

    isolates = False

    def __init__(self, target: FaultTarget, seconds: float) -> None:
        super().__init__(target)
        self._seconds = seconds
        self._others = [node for node in self.nodes if not node.is_ours]

    def _cause(self) -> None:
        try:
            self._restart({node: prepare_clock(node.folder, ours=False) for node in self._others})
        except NotPossible as error:
            raise Unsupported(str(error)) from None
        self._shift(self._seconds)

    def _remove(self) -> None:
        self._shift(0)
        self._restart({node: {} for node in self._others if node.variables})

    def _shift(self, seconds: float) -> None:
        for node in self.nodes:
            shift_clock(node.folder, seconds, wait=node is self.nodes[-1])

    def _restart(self, variables: Mapping[Node, dict[str, str]]) -> None:
        """Restart real servers: the library that shifts their clock also makes them slower."""
        end_processes(variables)
        for node, found in variables.items():
            node.variables = found
        start_processes(variables)
