"""A server's stall watch and its reporter, with their real rules, in virtual time."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.codec import encode_requests
from sentrio.node.protocol.peer_version import GREETING
from sentrio.node.replication.sync.stall_reporter import StallJudge, ThreadState
from sentrio.node.system.stall_watch import SAMPLE_MS, Sampler

if TYPE_CHECKING:
    from tests.simulation.clockwork import Processor
    from tests.simulation.network import End, Network
    from tests.simulation.timeline import Planned


class SimulatedStallWatch(Sampler):
    """Runs while its process is held up, but not while it is frozen."""

    def __init__(self, network: Network, host: str, processor: Processor) -> None:
        super().__init__()
        self._network = network
        self._source = f"reporter at {host}"  # it is heard while the server itself is muted
        self._processor = processor
        self._planned: Planned | None = None
        self._judge = StallJudge("", 0)
        self._connections: dict[Address, End | None] = {}
        self._cpu_ms = 0
        # The server's thread stays where it is until then, in that state.
        self._held_until = 0.0
        self._state: ThreadState = "sleeping"
        self._uses_cpu = False

    def hold(self, until: float, state: ThreadState, *, uses_cpu: bool) -> None:
        """Ignore the rest of the server's current step, which really ends at ``until``."""
        self._held_until, self._state, self._uses_cpu = until, state, uses_cpu
        self._network.timeline.at(until, lambda: self.mark(0, 0))

    @property
    def _is_held(self) -> bool:
        return self._network.timeline.now < self._held_until

    def note_progress(self) -> None:
        if not self._is_held:
            super().note_progress()

    def mark(self, stream: int, index: int, /) -> None:
        if not self._is_held:
            super().mark(stream, index)

    def start(self, command: tuple[bytes, ...], greeting: bytes, /) -> None:
        self.stop()
        settings = json.loads(greeting)
        self._judge = StallJudge(settings["run_id"], settings["limit_ms"])
        self._connections = dict.fromkeys(map(parse_address, settings["sentinels"]))
        self._sample()

    def stop(self) -> None:
        if self._planned is not None:
            self._planned.cancel()
        for end in filter(None, self._connections.values()):
            end.close()
        self._connections = {}

    def _sample(self) -> None:
        self._planned = self._network.timeline.after(SAMPLE_MS / 1000, self._sample)
        if self._processor.is_frozen:
            return
        self._cpu_ms += SAMPLE_MS * (self._is_held and self._uses_cpu)
        if line := self.take_sample(self._cpu_ms):
            request = self._judge.judge(line, self._state if self._is_held else "sleeping")
            # A sentinel refuses reports without a greeting, and does not mind a repeated one.
            self._send(encode_requests([GREETING, request]) if request else b"")

    def _send(self, data: bytes) -> None:
        """Send data to each sentinel. A new connection misses it, as a new reporter would."""
        for address, end in self._connections.items():
            if end is None or end.broken or end.ended:
                self._connections[address] = self._network.connect(self._source, *address)
            elif end.established and data:
                end.send(data)
