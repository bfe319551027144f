"""A simulated shard that tells what happens in it, for tests in the form of transcripts.

The machines are the real ones, and the checker of the simulation watches each test, too.
"""

from __future__ import annotations

from random import Random

from sentrio.node.replication.sync.protocol.record import Record
from tests.simulation.in_sync.checker import Request
from tests.simulation.in_sync.server import SimulatedServer
from tests.simulation.in_sync.shard import Shard
from tests.simulation.in_sync.storage import EVERY_SECOND
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace

SENTINELS = ("s1", "s2", "s3")


class Scenario(Shard):
    """Three sentinels, and a node for each letter of ``names``, of which the first is the master.

    Nothing has run yet. No failure detector and no client acts unless the test does.
    """

    def __init__(self, names: str, policy: str = EVERY_SECOND) -> None:
        timeline = Timeline()
        super().__init__(timeline, Trace(timeline), Random(1))
        self._lines: list[str] = []
        self._loss = ""
        self.on_record.append(self._tell_record)
        self.on_reply.append(self._tell_reply)
        for name in SENTINELS:
            self.add_voter(name)
        for name in names:
            self.add_node(name, policy, "" if name == names[0] else names[0])

    @classmethod
    def start_in_sync(cls, names: str, policy: str = EVERY_SECOND) -> Scenario:
        """Return a shard whose nodes are all members, without a lease or any data."""
        scenario = cls(names, policy)
        assert scenario.run(1.2)[-1] == f"record {','.join(names)}"
        return scenario

    def __getitem__(self, name: str) -> SimulatedServer:
        return self.servers[name]

    def run(self, seconds: float) -> list[str]:
        """Let time pass. Return the records and replies since the last call."""
        self.timeline.advance(self.timeline.now + seconds)
        lines, self._lines = self._lines, []
        return lines

    def write(self, name: str) -> None:
        """Send a write to a node."""
        self[name].execute(is_write=True)

    def read(self, name: str) -> None:
        """Send a read to a node."""
        self[name].execute(is_write=False)

    def restart(self, names: str) -> None:
        """Start the nodes again, whose processes have ended."""
        for name in names:
            self.start(self[name].node)

    def cut_power(self, names: str) -> None:
        """End the nodes' processes without a word to their peers, and lose all that is unsynced.

        The sentinels pass on their last reports for five more seconds.
        """
        for name in names:
            self[name].kill(silence_seconds=60)
            self[name].disk.written = self[name].disk.synced

    def switch(self, name: str, *, is_enabled: bool) -> None:
        """Set ``sync-replication`` on a node."""
        self[name].node.is_enabled = is_enabled
        self[name].configure()

    def _tell_record(self, record: Record) -> None:
        names = [member.name for member in record.members]
        members = ",".join(names[:1] + sorted(names[1:]))
        self._lines.append(f"record {members or 'without members'}")
        if record.loss != self._loss:
            self._loss = record.loss
            self._lines.append(record.loss)

    def _tell_reply(self, server: SimulatedServer, request: Request) -> None:
        verb = "reads" if request.write is None else "acknowledges"
        self._lines.append(f"{server.name} {verb} {request.offset}")
