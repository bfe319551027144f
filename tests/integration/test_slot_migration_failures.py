"""What can go wrong when slots move whole, and links between nodes with users and TLS."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import Cluster, free_port
from sentrio.testing.faults import fill_disk, free_disk
from tests.conftest import require_valkey
from tests.support.clients.wire import call
from tests.support.deployments.clusters import OURS, REAL, ask_owner, make_cluster
from tests.support.deployments.servers import node_command
from tests.support.deployments.slot_migrations import (
    check_failed,
    count_stored,
    hold,
    migrate,
    migrations,
    ranges_of,
    read_all,
    release,
)
from tests.support.machines.certificates import Certificates

WORDS: Final = ("--cluster-allow-replica-migration", "no", "--appendonly", "yes")
# The rights that the link between the nodes needs. Valkey checks those for the data, too.
MOVER: Final = "mover on >secret +psync +replconf +ping +cluster|syncslots"
MOVER_OF_VALKEY: Final = "mover on >secret ~* +@all"


@pytest.fixture
def shards() -> Iterator[Cluster]:
    """Two masters with keys in all of their slots, and a replica of the second."""
    with make_cluster([OURS, OURS, OURS], directives=WORDS) as cluster:
        cluster.form(2, {2: 1})
        for n in range(200):
            ask_owner(cluster, f"{n}", "SET", f"{n}", f"value {n}")
        cluster.wait_until(
            lambda: read_all(cluster[2]) == read_all(cluster[1]), "the replica's data"
        )
        yield cluster


def fail(cluster: Cluster) -> tuple[object, object]:
    """Move all slots of the first node, which fails. Return both nodes' reasons."""
    source, target, _ = cluster.nodes
    assert migrate(cluster, source, target, *ranges_of(source)) == b"failed"
    return migrations(source)[0][b"message"], migrations(target)[0][b"message"]


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_a_target_with_a_full_disk(shards: Cluster) -> None:
    """It could not save that it has the slots, and would not tell other nodes."""
    before = [read_all(node) for node in shards.nodes[:2]]
    fill_disk(shards[1].pid)
    _, reason = fail(shards)
    assert isinstance(reason, bytes)
    # The log fails first, unless the whole import arrives before its first write.
    assert reason.startswith((b"Errors writing to the AOF", b"Could not save the cluster's state"))
    free_disk(shards[1].pid)
    # Until the log has the changes, the node disconnects the clients that would see them.
    shards.wait_until(lambda: shards[1].info()["aof_last_write_status"] == "ok", "the log's repair")
    check_failed(shards, before)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_a_source_with_a_full_disk(shards: Cluster) -> None:
    source, target, _ = shards.nodes
    everything = {**read_all(source), **read_all(target)}
    fill_disk(source.pid)
    assert migrate(shards, source, target, *ranges_of(source)) == b"success"
    shards.wait_for_agreement()
    assert read_all(target) == everything
    free_disk(source.pid)


@pytest.mark.long
def test_replica_added_during_an_import_gets_all_data(shards: Cluster) -> None:
    """It gets its data when the import has ended, and lacks nothing."""
    everything = {**read_all(shards[0]), **read_all(shards[1])}
    late = shards.add(node_command())
    shards.meet(late)
    shards.wait_for_members(4)
    hold(shards)
    call(shards[3], "CLUSTER", "REPLICATE", shards[1].id)
    shards.wait_until(lambda: not late.is_master, "the new role")
    assert count_stored(shards[1]) == len(everything)
    release(shards)
    shards.wait_until(lambda: read_all(late) == everything, "the data")


@pytest.mark.long
@pytest.mark.parametrize("kinds", [(OURS, OURS), (OURS, REAL), (REAL, OURS)], ids="-".join)
def test_users_and_tls(tmp_path: Path, kinds: tuple[str, str]) -> None:
    """The link logs in as masteruser with masterauth, and speaks TLS as replication does."""
    certificates = Certificates(tmp_path / "certificates")
    commands = [require_valkey() if kind == REAL else node_command() for kind in kinds]
    with make_cluster((), directives=WORDS) as cluster:
        for kind, command in zip(kinds, commands, strict=True):
            cluster.add(
                command,
                *certificates.directives(free_port()),
                *("--tls-cluster", "yes", "--tls-replication", "yes"),
                *("--masteruser", "mover", "--masterauth", "secret"),
                *("--user", *(MOVER if kind == OURS else MOVER_OF_VALKEY).split()),
            )
        source, target = cluster.form(2).nodes
        for n in range(100):
            ask_owner(cluster, f"{n}", "SET", f"{n}", n)
        everything = {**read_all(source), **read_all(target)}
        assert migrate(cluster, source, target, *ranges_of(source)) == b"success"
        assert read_all(target) == everything
        call(target, "CONFIG", "SET", "masterauth", "wrong")
        call(target, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 9, "NODE", source.id)
        cluster.wait_until(lambda: migrations(target)[0][b"state"] == b"failed", "the refusal")
        reason = migrations(target)[0][b"message"]
        assert isinstance(reason, bytes)
        assert b"WRONGPASS" in reason
