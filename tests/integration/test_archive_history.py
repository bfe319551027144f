"""`history`, and the restore of one key from an archive."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
import trio

from sentrio.cluster.operator.archive import history
from sentrio.cluster.operator.archive.times import parse_time
from sentrio.cluster.operator.cli.display import EventDisplay
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import ServerProcess, wait_until
from tests.support.deployments.clusters import make_managed_cluster, run_tool
from tests.support.deployments.servers import node_command
from tests.support.operator.archives import Archive, stop
from tests.support.operator.backups import expect

KEY = b"cart[1]*\x00\xff\x1b[2J"
QUOTED = r'"cart[1]*\x00\xff\x1b[2J"'


@pytest.fixture
def archive(tmp_path):
    return Archive(tmp_path / "an archive", tmp_path / "archiver.log")


def read_history(archive, *words):
    return expect(run_tool("history", archive.location, *words, "--json"))


def summarize(outcome):
    changes = outcome.document["changes"]
    return [(each["database"], each["change"], *each["commands"]) for each in changes]


def test_every_kind_of_change_is_found_and_can_be_undone(archive, node):
    steps = [
        [("MSET", "other", 1, KEY, "first")],
        [("COPY", KEY, "copy"), ("SET", "other", KEY), ("SET", KEY + b"x", 1)],
        [("MULTI",), ("APPEND", KEY, "!"), ("COPY", KEY, KEY, "DB", 3), ("EXEC",)],
        [("RENAME", KEY, "gone"), ("SWAPDB", 3, 5)],
        [("DEL", "other", KEY), ("FLUSHDB",)],
        [("SET", KEY, "second"), ("SELECT", 5), ("SET", KEY, "five"), ("SELECT", 0)],
        [("FLUSHALL",)],
    ]
    with ServerProcess(node_command()) as server, archive.following(server):
        archive.wait_for_restore_point()
        with server.client(single_connection_client=True) as client:
            for commands in steps:
                for command in commands:
                    client.connection.send_command(*command)
                    client.connection.read_response()
                archive.wait_for_restore_point()
    outcome = read_history(archive, QUOTED, "--quoted-input")
    assert summarize(outcome) == [
        (0, "created", "MSET"),
        (0, "changed", "APPEND"),
        (3, "created", "COPY"),
        (0, "deleted", "RENAME"),
        (3, "deleted", "SWAPDB"),
        (5, "created", "SWAPDB"),
        (0, "created", "SET"),
        (5, "changed", "SET"),
        (0, "deleted", "FLUSHALL"),
        (5, "deleted", "FLUSHALL"),
    ]
    assert "\x1b" not in outcome.stderr
    undo = next(line for line in outcome.stderr.splitlines() if "cluster restore" in line)
    expect(run_tool("restore", node.endpoint, *shlex.split(undo)[3:], "--yes", "--json"))
    with node.client(db=5) as client:
        assert (client.dbsize(), client.getrange(KEY, 0, -1) in ("five", b"five")) == (1, True)
    assert node.call("DBSIZE") == 0
    newest = read_history(archive, QUOTED, "--quoted-input", "--limit", "1")
    rest = read_history(archive, QUOTED, "--quoted-input", "--to", newest.document["since"])
    assert summarize(rest) + summarize(newest) == summarize(outcome)


@pytest.mark.long
def test_gaps_expiry_and_old_changes_are_shown(archive, monkeypatch):
    with ServerProcess(node_command(), "--enable-debug-command", "yes") as server:
        server.call("SET", "lost", 1)
        with archive.following(server) as archiver:
            archive.wait_for_restore_point()
            server.call("MSET", "old", 1, "kept", 1)
            server.call("SET", "session", 1, "PX", 4000)
            wait_until(lambda: server.call("GET", "session") is None, "the expiry")
            end = parse_time(archive.wait_for_restore_point(), 0)
            stop(archiver)
        server.call("DEL", "lost")
        server.call("DEBUG", "CHANGE-REPL-ID")  # so that no stream has the deletion
        wait_until(lambda: int(server.call("TIME")[0]) * 1000 > end + 5000, "a gap")
        with archive.following(server):
            archive.wait_for_restore_point()
    outcome = read_history(archive)
    periods = outcome.document["periods"]
    assert [(parse_time(p["from"], 0), parse_time(p["to"], 0)) for p in periods] == archive.ranges
    assert "a gap of" in outcome.stderr
    assert summarize(read_history(archive, "lost")) == [(0, "deleted")]
    assert [row[1] for row in summarize(read_history(archive, "session"))] == ["created", "expired"]
    assert summarize(read_history(archive, "never")) == []
    expect(run_tool("history", archive.location, "old", "--to", "1d ago", "--json"), 4, "begins")
    monkeypatch.setattr(history, "WINDOW_MS", 1)
    request, lines = history.HistoryRequest(archive.location, b"old", None, 20, ()), []
    document = trio.run(history.show_history, request, EventDisplay(lines.append))
    assert [each["commands"] for each in document["changes"]] == [["MSET"]]
    assert lines[0].startswith("No change since")


@pytest.mark.long_except("atomic")
@pytest.mark.parametrize("how", ["atomic", "keys"])
def test_a_key_is_followed_to_its_new_shard_and_restored_from_that_alone(archive, node, how):
    with make_managed_cluster(2) as cluster:
        router = cluster.form(2).router
        source = cluster.master_of("cart")
        target = next(each for each in cluster.nodes if each is not source)
        slot = key_slot(b"cart")
        with archive.following(source):
            archive.wait_for_restore_point()
            router.call("SADD", "cart", "desk", "lamp")
            times = [archive.wait_for_restore_point()]
            if how == "atomic":
                cluster.reshard([slot], target)
            else:
                target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
                source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
                archive.wait_for_restore_point()
                source.call("MIGRATE", *target.address, "cart", 0, 5000)
                middle = archive.wait_for_restore_point()
                assert run_tool("fix", source.endpoint, "--yes").code == 0
                outcome = expect(archive.restore(node, middle, "--only", "cart"))
                assert (outcome.document["keys"], len(outcome.document["files"])) == (1, 2)
            archive.wait_for_restore_point()
            router.call("SREM", "cart", "desk")
            times.append(archive.wait_for_restore_point())
    found = summarize(read_history(archive, "cart"))
    assert found == [(0, "created", "SADD"), (0, "changed", "SREM")]
    # Each time needs only one of the snapshots, and not the same.
    usable = []
    for path in (Path(archive.location, name) for name in archive.snapshots):
        path.rename(hidden := path.with_suffix(".hidden"))
        for time in times:
            outcome = archive.restore(node, time, "--only", "cart", "--replace")
            if outcome.code == 0:
                usable.append(sorted(node.call("SMEMBERS", "cart")))
        hidden.rename(path)
    assert sorted(usable) == [["desk", "lamp"], ["lamp"]]
