"""A sentinel whose file is damaged, edited, or rewritten by another program."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

from sentrio.catalog.contents import Catalog
from sentrio.catalog.messages import CatalogRequest
from sentrio.node.config import ConfigFileError, make_config
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.protocol.peer_version import GREETING
from sentrio.node.replication.sync.protocol.messages import VoteRequest, VoteResponse
from sentrio.sentinel.checksums import MARKER, find_damage, remove_checksums
from sentrio.sentinel.config_file import ConfigReader, StateFormatter, read_config
from sentrio.sentinel.monitor.state import SentinelState
from tests.support.clients.wire import OK
from tests.support.saved_text import (
    NAMES_ENCODING,
    READABLE,
    Save,
    each_utf16_form,
)
from tests.unit.node.replication.sync.protocol.records import BASE, REPORT
from tests.unit.sentinel.desk import Desk

CONFIGURATION: Final = """port 26400
bind 127.0.0.1
protected-mode no
dir /
latency-tracking-info-percentiles 50
user default on nopass ~* &* +@all
sentinel monitor shop 127.0.0.1 7000 2
sentinel down-after-milliseconds shop 2000
# The state follows.
"""
STATE: Final = f"""sentinel config-epoch shop 4
sentinel current-epoch 5
sentinel known-replica shop 127.0.0.1 7001
sentinel known-sentinel shop 127.0.0.1 26401 {"c" * 40}
"""


@dataclass
class Saved:
    path: Path
    content: bytes
    voter: str
    my_id: str

    @property
    def state_start(self) -> int:
        return self.content.index(b"sentinel config-epoch")

    def read(self, content: bytes) -> SentinelState:
        """Return the state with which a sentinel would start on this content."""
        self.path.write_bytes(content)
        config = make_config()
        config.file = str(self.path)
        read_config(config)
        assert config.integer("port") == 26400
        state = SentinelState("")
        ConfigReader(state, lambda host: host, 1).read(config.statements("sentinel"))
        return state


def vote(desk: Desk, refuted: str = "") -> VoteResponse:
    request = VoteRequest("cache", BASE, REPORT, refuted=refuted)
    desk.client(*GREETING)
    reply = desk.client("SENTINEL", "SYNC-VOTE", encode(request))
    assert isinstance(reply, bytes)
    return decode(VoteResponse, reply)


@pytest.fixture
def saved(tmp_path: Path) -> Saved:
    desk = Desk(tmp_path / "sentinel.conf", CONFIGURATION + STATE)
    voter = vote(desk).voter
    batch = Catalog().draft({"key": "value"}, (voter,))
    desk.client("SENTINEL", "SYNC-CATALOG", encode(CatalogRequest("id", "node", batch)))
    assert desk.client("SENTINEL", "FLUSHCONFIG") == OK
    desk.close()
    return Saved(desk.path, desk.path.read_bytes(), voter, desk.driver.state.my_id)


def check_state(state: SentinelState, original: SentinelState) -> None:
    """Assert that no value is false, and that the voter's ID stays only with all its votes."""
    blank = SentinelState("")
    blank.add_master("shop", original.masters["shop"].address, 2, 1)
    blank.current_epoch = state.masters["shop"].config_epoch
    master, voted = state.masters["shop"], original.masters["shop"].leader_epoch
    if master.leader_epoch == original.current_epoch:  # in place of a vote that was lost
        master.leader_epoch = voted
    lines, known = set(StateFormatter().format(state)), set(StateFormatter().format(original))
    assert lines <= known | set(StateFormatter().format(blank))
    if state.acceptor.voter:
        assert {line for line in known if b" sync-" in line[1]} <= lines


@pytest.mark.slow
def test_a_flipped_bit_in_the_state_or_its_checksums_is_never_believed(saved: Saved) -> None:
    original = saved.read(saved.content)
    header = range(saved.content.index(b"port 26400") - 1)
    for at in (*header, *range(saved.state_start, len(saved.content))):
        content = bytearray(saved.content)
        content[at] ^= 1 << at % 8
        check_state(saved.read(bytes(content)), original)


@pytest.mark.slow
def test_a_truncated_or_zeroed_state_is_never_believed(saved: Saved) -> None:
    original, content = saved.read(saved.content), saved.content
    for at in range(saved.state_start, len(content.rstrip()), 7):
        zeroed = content[:at] + b"\0" * 64 + content[at + 64 :]
        for damaged in (content[:at], zeroed):
            assert find_damage(damaged) is not None
            check_state(saved.read(damaged), original)


def test_damaged_state_counts_as_having_voted_in_this_epoch(saved: Saved) -> None:
    state = saved.read(saved.content.replace(b"127.0.0.1 7001", b"127.0.0.1 7003"))
    assert state.masters["shop"].leader_epoch == state.current_epoch == 5


def test_a_file_of_zeros_opens_no_port(saved: Saved) -> None:
    with pytest.raises(ConfigFileError, match="The file is damaged"):
        saved.read(bytes(len(saved.content)))


def test_a_lost_line_is_noticed(saved: Saved) -> None:
    for line in saved.content[saved.state_start :].splitlines(keepends=True):
        if line.startswith(b"sentinel "):
            assert find_damage(saved.content.replace(line, b"")) is not None, line


def test_damaged_votes_are_set_aside_and_the_identity_changes(saved: Saved) -> None:
    damaged = saved.content.replace(b'\\"epoch\\":1', b'\\"epoch\\":5', 1)
    desk = Desk(saved.path, damaged.decode())
    state = desk.driver.state
    assert (state.acceptor.votes, state.catalogs) == ({}, {})
    assert (state.current_epoch, state.masters["shop"].config_epoch) == (5, 4)
    assert vote(desk).voter != saved.voter
    assert state.my_id != saved.my_id
    assert "is damaged: it has a wrong checksum of the votes. It is set aside" in desk.log
    assert Path(f"{saved.path}.damaged").read_bytes() == damaged
    assert find_damage(saved.path.read_bytes()) is None
    desk.close()


def test_a_sentinel_does_not_start_without_the_lines_that_protect_it(saved: Saved) -> None:
    with pytest.raises(ConfigFileError, match="may have lost its lines with bind"):
        saved.read(saved.content.replace(b"bind 127", b"\0" * 8))
    with pytest.raises(ConfigFileError, match="requirepass"):
        saved.read(b"\0" * 512 + saved.content[512:])


def test_configuration_can_be_edited(saved: Saved) -> None:
    edited = saved.content.replace(b"7000 2", b"7000 1").replace(b"shop 2000", b"shop 900")
    edited = b"# Ours.\n" + edited + b"sentinel monitor other 127.0.0.1 7100 1"
    without = b"\n".join(line for line in edited.split(b"\n") if b" shop " not in line)
    for content, names in ((edited, ["shop", "other"]), (without, ["other"])):
        assert find_damage(content) is None
        state = saved.read(content)
        assert (list(state.masters), state.acceptor.voter) == (names, saved.voter)


def test_state_is_believed_without_checksums_or_after_another_programs_rewrite(
    saved: Saved,
) -> None:
    edited = saved.content.replace(b"config-epoch shop 4", b"config-epoch shop 6")
    for content in (remove_checksums(edited), edited.replace(MARKER, b"sentinel current-epoch 6")):
        state = saved.read(content)
        assert (state.masters["shop"].config_epoch, state.my_id) == (6, saved.my_id)


@pytest.mark.parametrize("length", [0, 600])
def test_a_running_sentinel_writes_a_damaged_file_again(saved: Saved, length: int) -> None:
    desk = Desk(saved.path, saved.content.decode())
    before = saved.path.read_bytes()
    saved.path.write_bytes(before[:length])
    assert desk.client("SENTINEL", "FLUSHCONFIG") == OK
    assert saved.path.read_bytes().split() == before.split()
    assert "writes it again from memory" in desk.log
    desk.close()


def test_a_refuted_sentinel_gives_up_its_votes_once(saved: Saved) -> None:
    desk = Desk(saved.path, saved.content.decode())
    voter = vote(desk, refuted=saved.voter).voter
    assert saved.voter != voter == vote(desk, refuted=saved.voter).voter
    assert not desk.driver.state.catalogs
    assert "a decision on cache that most sentinels deny" in desk.log
    desk.close()


@pytest.mark.parametrize("form", ["CRLF", "CR", "mark", "mark and CRLF"])
def test_an_editor_that_changes_the_encoding_loses_no_vote(saved: Saved, form: str) -> None:
    content = READABLE[form](saved.content.decode())
    assert find_damage(content) is None
    assert remove_checksums(content) == remove_checksums(saved.content)
    assert saved.read(content).my_id == saved.my_id


@each_utf16_form
def test_a_file_in_utf16_is_refused_and_kept(saved: Saved, save: Save) -> None:
    for content in (save(CONFIGURATION), save(saved.content.decode())):
        with pytest.raises(ConfigFileError, match=NAMES_ENCODING):
            saved.read(content)
        assert saved.path.read_bytes() == content
