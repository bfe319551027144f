"""Saving: which state is on disk before a reply, and before a packet, is sent."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.cluster.member.bus import BusLink
from sentrio.cluster.member.component import ClusterMode
from sentrio.cluster.member.config_file import ClusterConfigFile
from sentrio.cluster.protocol.state import MASTER, ClusterNode
from sentrio.node.engine.component import find_component
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import CountingFiles, LocalServer

OTHER = "b" * 40


class SavingNode(LocalServer):
    """A master with all slots that knows another one."""

    def __init__(self, folder: Path) -> None:
        self.counts = CountingFiles()
        self.path = folder / "nodes.conf"
        super().__init__(
            *("--cluster-enabled", "yes", "--cluster-config-file", str(self.path)),
            files=self.counts,
        )
        self.cluster = find_component(self.engine.components, ClusterMode)
        state = self.cluster.state
        state.add(ClusterNode(OTHER, MASTER, self.cluster.now()))
        for slot in range(16384):
            state.assign(slot, state.myself)

    def call(self, *words: str | int) -> int:
        """Execute a command that returns OK. Return the number of flushes before the reply."""
        before = self.counts.flushes
        assert self.connect()(*words) == OK
        self.server.loop.barriers.run()
        return self.counts.flushes - before

    def close(self) -> None:
        self.cluster.file.close()
        super().close()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[SavingNode]:
    local = SavingNode(tmp_path)
    yield local
    local.close()


def test_a_slot_is_in_the_file_before_the_answer_and_on_disk_before_any_packet(
    node: SavingNode,
) -> None:
    assert node.call("CLUSTER", "SETSLOT", 5, "MIGRATING", OTHER) == 0
    assert f"[5->-{OTHER}]" in Path(f"{node.path}.notes").read_text()
    assert node.call("CLUSTER", "DELSLOTS", 7) == 0
    assert " 0-6 8-16383 " in Path(f"{node.path}.notes").read_text()
    bus = node.cluster.bus
    link = BusLink(None, True, 0)
    bus.links[link] = None
    bus.send(link, b"packet")
    assert not link.queue
    node.cluster.saver.file.save_now()
    assert list(link.queue) == [b"packet"]
    assert f"[5->-{OTHER}]" in node.path.read_text()


def test_the_event_loop_does_not_idle_while_a_reply_waits_for_the_journal(node, monkeypatch):
    """An idle event loop sees only at its next poll that the writing thread has ended."""
    urgent, was_urgent = node.server.loop.urgent, []
    monkeypatch.setattr(ClusterConfigFile, "save", lambda *_: was_urgent.append(bool(urgent)))
    node.call("CLUSTER", "SETSLOT", 5, "MIGRATING", OTHER)
    assert was_urgent == [True]
    assert not urgent


def test_setslot_node_fsyncs_only_if_it_bumps_the_epoch(node: SavingNode) -> None:
    state = node.cluster.state
    other = state.find(OTHER)
    assert other is not None
    for slot in (5, 6):
        state.move(1 << slot, other)
        assert node.call("CLUSTER", "SETSLOT", slot, "IMPORTING", OTHER) == 0
    assert node.call("CLUSTER", "SETSLOT", 5, "NODE", state.myself.name) > 0
    assert node.call("CLUSTER", "SETSLOT", 6, "NODE", state.myself.name) == 0


def test_clearing_a_stale_slot_is_fsynced_before_the_reply(
    node: SavingNode,
) -> None:
    """A restart would delete the imported keys, too."""
    state = node.cluster.state
    other = state.find(OTHER)
    assert other is not None
    state.move(1 << 5, other)
    state.stale_slots = 1 << 5
    assert node.call("CLUSTER", "SETSLOT", 5, "IMPORTING", OTHER) > 0
    assert not state.stale_slots
    state.move(1 << 6, other)
    state.unassign(6)
    state.stale_slots = 1 << 6
    assert node.call("CLUSTER", "ADDSLOTS", 6) > 0


def test_forget_reset_and_set_config_epoch_fsync_before_the_reply(node: SavingNode) -> None:
    assert node.call("CLUSTER", "FORGET", OTHER) > 0
    assert node.call("CLUSTER", "RESET", "HARD") > 0
    assert node.call("CLUSTER", "SET-CONFIG-EPOCH", 5) > 0
