"""A sentinel, as far as it stores in-sync sets (``sentinel/votes.py``)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from sentrio.node.consensus.votes import Vote
from sentrio.node.replication.sync.protocol.acceptor import Acceptor
from sentrio.node.replication.sync.protocol.messages import VoteRequest
from sentrio.node.replication.sync.protocol.record import Record

if TYPE_CHECKING:
    from tests.simulation.in_sync.server import SimulatedServer
    from tests.simulation.in_sync.shard import Shard


class Voter:
    """A sentinel's host. ``id`` and ``saved`` are its config file."""

    def __init__(self, shard: Shard, name: str) -> None:
        self.name = name
        self.id = shard.generate_id(name)
        self.saved: dict[str, Vote[Record]] = {}
        self.fails_saves = False
        self.monitored: str | None = None  # see `VoteResponse`
        self.acceptor: Acceptor | None = None  # None while it does not run
        self._shard = shard
        self._runs: dict[SimulatedServer, str] = {}
        self.start()

    def start(self) -> None:
        """Start the process, unless it runs."""
        if self.acceptor is None:
            self.acceptor = Acceptor(self.id)
            self.acceptor.votes.update(self.saved)

    def kill(self) -> None:
        """End the process."""
        self.acceptor = None

    def lose_disk(self) -> None:
        """Start again without the config file."""
        self.kill()
        self.id = self._shard.generate_id(self.name)
        self.saved = {}
        self.start()

    def handle(self, server: SimulatedServer, request: VoteRequest) -> None:
        """Respond to a request, once the votes are saved."""
        acceptor = self.acceptor
        if acceptor is None:
            return
        if self._runs.get(server) != request.report.run:
            self.disconnect(server)
            self._runs[server] = request.report.run
        response = acceptor.handle(request, int(self._shard.timeline.now * 1000), self.monitored)
        if acceptor.unsaved:
            if self.fails_saves:
                return
            acceptor.unsaved = False
            self.saved = dict(acceptor.votes)
        message = partial(server.post, server.receive_vote, self.name, response)
        self._shard.transport.send(self.name, server.name, message)

    def disconnect(self, server: SimulatedServer) -> None:
        """Note that a node's connection has closed."""
        run = self._runs.pop(server, "")
        if self.acceptor is not None:
            self.acceptor.disconnect(run)
