"""Transcripts of the link's state machine: each event, its effects, and the state that follows."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.consensus.codec import encode
from sentrio.node.protocol.peer_version import PROTOCOL_VERSION
from sentrio.node.protocol.resp import RequestParser
from sentrio.node.replication.divergence import FULL_COPY, LogSummary, Verdict
from sentrio.node.replication.handshake import ReplicaHandshake, ReplicaInfo
from sentrio.node.replication.link_errors import (
    ConnectFailed,
    Diverged,
    LinkError,
    LinkTimeout,
    ReadFailed,
    WriteFailed,
)
from sentrio.node.replication.link_machine import (
    DENIED,
    NO_MASTER,
    REJECTED,
    UNWRITABLE,
    LinkMachine,
)
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record
from sentrio.node.replication.sync.protocol.state import SavedState

OLD, NEW = "a" * 40, "b" * 40
MASTER = Address("master", 1)
LOG = LogSummary(f"{OLD}:90")
MEMBERS = (InSyncMember("self", "r1", "self:1"), InSyncMember("master", "r2", "master:1"))
OWN_RECORD = Record("shop", 2, 1, MEMBERS, ("v1", "v2", "v3"))
NEW_RECORD = Record("shop", 3, 3, MEMBERS[1:], OWN_RECORD.voters)
LOGIN = ("-NOAUTH", "+OK", "+OK", "+OK")  # the replies to PING, AUTH, HELLO and REPLCONF capa


def verdict(offset: int, record: Record | None = NEW_RECORD) -> str:
    return "+" + encode(Verdict(f"{NEW}:200,{OLD}:{offset}", offset, "too old", record)).decode()


class Transcript:
    """Drives the machine of a node whose log ends at offset 90, and records what it does."""

    def __init__(self) -> None:
        self.machine = LinkMachine(self)
        self.lines: list[str] = []
        self.logged: list[str] = []
        self.is_loss = self.is_failing_over = self.is_promoted_by_record = False
        self.is_admitted = self.can_save = True
        self.introduction = b""
        self.machine.follow(MASTER)
        self.take()

    def take(self) -> list[str]:
        """Return the effects since the last call, followed by the state."""
        lines, self.lines = self.lines, []
        return [*lines, f"= {self.machine.state}"]

    def start(self, damage: str = "") -> None:
        self.machine.begin_probing(SavedState("self", OWN_RECORD, damage=damage), LOG)

    def connect(self, *replies: str, now: float = 0) -> list[str]:
        self.machine.begin_attempt(MASTER, now)
        self._send(self.machine.begin_handshake())
        return self.reply(*replies)

    def reply(self, *replies: str) -> list[str]:
        for line in replies:
            self._send(self.machine.receive(line.encode()))
        try:
            if not self.machine.awaits_reply and (resync := self.machine.end_handshake()):
                self.lines.append(type(resync).__name__)
        except LinkError as error:
            return self.fail(error)
        return self.take()

    def fail(self, error: LinkError, now: float = 0) -> list[str]:
        self.machine.fail(error, now)
        return self.take()

    def repair(self) -> list[str]:
        self.machine.begin_repair()
        return self.take()

    def _send(self, wire: bytes) -> None:
        for argv in RequestParser(1000).feed(wire):
            self.lines.append("> " + b" ".join(argv).decode())

    # The methods of LinkDriver.

    def wake(self) -> None:
        self.lines.append("wake")

    def disconnect(self) -> None:
        self.lines.append("disconnect")

    def prepare_handshake(self) -> ReplicaHandshake:
        info = ReplicaInfo(login=self.get_login(), introduction=self.introduction, log=LOG)
        return ReplicaHandshake(info, OLD.encode(), LOG.offset, self.is_failing_over)

    def get_login(self) -> Credentials:
        return Credentials("user", "secret")

    def check_loss(self, handshake: ReplicaHandshake) -> bool:
        return self.is_loss

    def admit(self, record: Record | None) -> bool:
        if self.is_promoted_by_record:
            self.machine.follow(NO_MASTER)
        return self.is_admitted

    def end_failover(self, fault: str) -> None:
        if self.is_failing_over:
            self.lines.append(fault or "failover done")

    def save(self, saved: SavedState) -> bool:
        assert saved.record is not None
        self.lines.append(f"save epoch {saved.record.epoch} {saved.damage}".strip())
        return self.can_save

    def log(self, level: str, text: str) -> None:
        self.logged.append(text)


@pytest.fixture
def link() -> Transcript:
    return Transcript()


def test_a_partial_resync(link: Transcript) -> None:
    assert link.connect(*LOGIN) == [
        "> PING",
        "> AUTH user secret",
        f"> HELLO 2 PROXY sentrio-protocol {PROTOCOL_VERSION}",
        "> REPLCONF capa eof capa psync2",
        f"> REPLCONF lineage {encode(LOG).decode()}",
        "= handshake",
    ]
    assert link.reply(verdict(90)) == [f"> PSYNC {NEW} 91", "= handshake"]
    assert link.reply("+CONTINUE") == ["Continue", "= handshake"]
    link.machine.begin_stream()
    assert link.take() == ["= connected"]
    assert link.fail(ReadFailed("reset")) == ["disconnect", "wake", "= idle"]
    assert link.logged[-3:] == [
        "MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.",
        "Connection with master broken: reset",
        "Reconnecting to MASTER master:1",
    ]
    assert link.machine.is_due(0)


def test_a_full_resync_from_redis_that_times_out(link: Transcript) -> None:
    link.connect(*LOGIN)
    assert link.reply("-ERR Unrecognized REPLCONF option") == [f"> PSYNC {OLD} 91", "= handshake"]
    assert link.reply(f"+FULLRESYNC {NEW} 200") == ["FullResync", "= sync"]
    assert link.fail(LinkTimeout()) == ["disconnect", "= idle"]
    assert link.logged[-2].startswith("Timeout receiving bulk data")
    assert not link.machine.is_due(0)


def test_a_truncation_outlasts_a_change_of_master(link: Transcript) -> None:
    link.connect(*LOGIN)
    assert link.reply(verdict(70)) == ["Truncate", "= handshake"]
    link.machine.begin_truncation()
    link.machine.follow(Address("other", 1))
    assert link.take() == ["disconnect", "wake", "= truncating"]
    assert link.machine.truncation.offset == 70
    assert not link.machine.is_due(10)
    link.machine.finish()
    assert link.machine.is_due(0)


@pytest.mark.parametrize("replies", [[verdict(70)], ["-ERR", f"+FULLRESYNC {NEW} 0"]], ids=len)
@pytest.mark.parametrize("objection", ["loss", "record", "promotion"])
def test_a_refused_master_changes_no_data(
    link: Transcript, objection: str, replies: list[str]
) -> None:
    link.is_loss = objection == "loss"
    link.is_admitted = objection != "record"
    link.is_promoted_by_record = objection == "promotion"
    link.connect(*LOGIN, *replies[:-1])
    assert [line for line in link.reply(replies[-1]) if line != "wake"] == ["disconnect", "= idle"]


def test_failed_attempts_back_off(link: Transcript) -> None:
    now = 0.0
    for delay in (0.1, 0.2, 0.4, 0.8, 1, 1):
        link.machine.begin_attempt(MASTER, now)
        link.fail(ConnectFailed("refused"), now)
        now += delay
        assert (link.machine.is_due(now - 0.01), link.machine.is_due(now)) == (False, True)


def test_resyncs_after_failed_commands_back_off_until_an_hour_passes(link: Transcript) -> None:
    for now, delay in [(0, 1), (10, 2), (20, 4), (3620, 1)]:
        link.connect(*LOGIN, "-ERR", f"+FULLRESYNC {NEW} 0", now=now)
        link.machine.begin_stream()
        link.fail(Diverged("Failed."), now)
        assert link.logged[-2] == f"Failed. Full resync in {delay} s."
        assert not link.machine.is_due(now + delay - 0.01)
        assert link.machine.is_due(now + delay)


def test_the_handshake_ends_a_failover(link: Transcript) -> None:
    link.is_failing_over = True
    assert link.connect(*LOGIN, "-ERR")[-2] == f"> PSYNC {OLD} 91 FAILOVER"
    assert link.reply("-ERR") == [REJECTED, "disconnect", "= idle"]
    link.connect("-NOAUTH")
    assert link.reply("-WRONGPASS") == [DENIED, "disconnect", "= idle"]
    link.connect(*LOGIN, "-ERR")
    assert link.fail(WriteFailed()) == [UNWRITABLE, "disconnect", "= idle"]
    link.connect(*LOGIN, "-ERR")
    assert link.reply("+CONTINUE") == ["failover done", "Continue", "= handshake"]


def test_a_failover_outlasts_an_early_failure_and_a_silent_target(link: Transcript) -> None:
    link.is_failing_over = True
    link.connect()
    assert link.fail(ReadFailed()) == ["disconnect", "= idle"]
    link.connect(*LOGIN, "-ERR")
    assert link.fail(LinkTimeout()) == ["disconnect", "= idle"]


def test_a_starting_node_keeps_files_that_the_master_can_continue(link: Transcript) -> None:
    link.start()
    assert link.machine.list_peers() == [MASTER]
    assert link.connect(*LOGIN) == [*Transcript().connect(*LOGIN)[:-1], "= probing"]
    assert link.reply(verdict(90)) == ["= idle"]


@pytest.mark.parametrize(
    "reply",
    [
        pytest.param("-LOADING", id="loading"),
        pytest.param("-ERR Unrecognized REPLCONF option", id="redis"),
        pytest.param(verdict(70, None), id="not the master"),
        pytest.param(verdict(70, replace(NEW_RECORD, members=MEMBERS)), id="still listed"),
        pytest.param(verdict(FULL_COPY, replace(NEW_RECORD, epoch=1)), id="older record"),
        pytest.param(verdict(FULL_COPY, replace(NEW_RECORD, shard="x")), id="other shard"),
        pytest.param(verdict(FULL_COPY, replace(NEW_RECORD, voters=("x",))), id="other sentinels"),
    ],
)
def test_a_starting_node_ignores_all_but_its_successor(link: Transcript, reply: str) -> None:
    link.start()
    link.connect(*LOGIN)
    assert link.reply(reply) == ["= probing"]
    assert not link.logged


@pytest.mark.parametrize(("can_save", "state"), [(True, "= truncating"), (False, "= idle")])
def test_files_change_only_after_the_record_is_saved(
    link: Transcript, can_save: bool, state: str
) -> None:
    link.can_save = can_save
    link.start()
    link.connect(*LOGIN)
    assert link.reply(verdict(70)) == ["= superseded"]
    assert link.repair() == ["save epoch 3", state]


def test_a_starting_node_replaces_damaged_files(link: Transcript) -> None:
    link.start("damaged")
    assert link.connect(*LOGIN)[-2] == f"> REPLCONF lineage {encode(LogSummary()).decode()}"
    assert link.reply(verdict(FULL_COPY)) == ["= superseded"]
    assert link.repair() == ["save epoch 3 damaged", "= copying"]
    assert link.connect(*LOGIN, "+OK")[-3:] == [
        "> REPLCONF rdb-only 1",
        "> PSYNC ? -1",
        "= copying",
    ]
    assert link.reply(f"+FULLRESYNC {NEW} 210") == ["FullResync", "= copying"]
    link.machine.end_copy()
    assert link.take() == ["save epoch 3", "= copying"]


@pytest.mark.parametrize("reply", [f"+FULLRESYNC {'c' * 40} 0", "+CONTINUE", "-ERR unknown"])
def test_a_copy_must_come_from_the_master_that_gave_the_verdict(
    link: Transcript, reply: str
) -> None:
    link.start()
    link.connect(*LOGIN, verdict(FULL_COPY))
    link.repair()
    link.connect(*LOGIN, "+OK")
    assert link.reply(reply) == ["= idle"]
    assert "the files are loaded as they are" in link.logged[-1]
