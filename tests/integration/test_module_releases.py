"""A router in front of two shards whose releases of a module write different formats."""

from __future__ import annotations

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import SENTRIO, Cluster, RouterProcess, wait_until
from tests.support.clients.wire import Client, Error, ask

SOURCE: Final = """
from sentrio.modules import Context, Key, Module

module = Module("till", version={version})
TILL = module.data_type(
    "till-cash",
    save=lambda total: b"%d" % total + b" " * {padding},
    load=int,
    measure=lambda total: {padding},
    version={version},
    other_versions={{1: int}},
)

@module.command("till.add", write=True)
def add(ctx: Context, key: Key, amount: int) -> int:
    total = (ctx.get(key, TILL) or 0) + amount
    ctx.set(key, TILL, total)
    return total

@module.command("till.move", write=True)
def move(ctx: Context, source: Key, target: Key) -> None:
    add(ctx, source, -1)
    add(ctx, target, 1)
"""


def list_findings(cluster: Cluster) -> list[str]:
    command = [*SENTRIO, "cluster", "check", cluster.nodes[0].endpoint, "--json"]
    report = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    return [each["text"] for each in report["findings"] if each["kind"] == "modules"]


@pytest.mark.long
@pytest.mark.parametrize("padding", [0, 2_000_000], ids=["small", "in chunks"])
def test_a_value_never_moves_to_a_shard_that_cannot_read_it(tmp_path: Path, padding: int) -> None:
    path = tmp_path / "till.py"
    path.write_text(SOURCE.format(version=1, padding=padding))
    directives = {"loadmodule": path, "appendonly": "yes"}
    with Cluster(shards=2, replicas=0, sentinels=1, directives=directives) as cluster:
        call = cluster.router.call
        assert [call("TILL.ADD", key, 10) for key in "ab"] == [10, 10]
        assert list_findings(cluster) == []
        new, old = cluster.master_of("a"), cluster.master_of("b")
        path.write_text(SOURCE.format(version=2, padding=padding))
        new.restart()
        cluster.wait_until_healthy()
        for request in (
            ("TILL.MOVE", "a", "b"),
            ("TILL.MOVE", "b", "a"),
            ("RENAME", "a", "b"),
            ("COPY", "a", "{b}copy"),
        ):
            with pytest.raises(ErrorReply, match=r"REFUSED .* cannot move to another shard"):
                call(*request)
        assert [call("TILL.ADD", key, 0) for key in "ab"] == [10, 10]
        # The check finds the router once that has announced itself to the restarted node.
        both = f"on {old.endpoint} and "
        wait_until(lambda: both in "".join(list_findings(cluster)), "a finding about the releases")

        old.restart()
        cluster.wait_until_healthy()
        call("TILL.MOVE", "a", "b")
        assert [call("TILL.ADD", key, 0) for key in "ab"] == [9, 11]


@pytest.mark.long
def test_a_slot_stays_while_a_node_of_its_target_cannot_read_its_values(tmp_path: Path) -> None:
    path = tmp_path / "till.py"
    path.write_text(SOURCE.format(version=2, padding=0))
    with Cluster(shards=2, sentinels=1, directives={"loadmodule": path}) as cluster:
        source, target = cluster.master_of("a"), cluster.master_of("b")
        source.call("TILL.ADD", "a", 10)
        path.write_text(SOURCE.format(version=1, padding=0))
        cluster.replica_of("b").restart()

        def is_refused() -> bool:
            with Client(target) as client:
                client("MULTI")
                reply = client("TILL.ADD", "b", 0)
                return isinstance(reply, Error) and b"cannot read" in reply.text

        wait_until(is_refused, "the target to notice its replica's release")
        slot = key_slot(b"a")
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
        wait_until(
            lambda: "or stop that replica" in str(target.call("CLUSTER", "GETSLOTMIGRATIONS")),
            "the move to fail",
        )

        target.restart()
        cluster.wait_until_healthy()
        words = ["--from", source.id, "--to", cluster.master_of("b").id, "--slots", "8000", "--yes"]
        command = [*SENTRIO, "cluster", "reshard", source.endpoint, *words, "--json"]
        report = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
        assert "Load the same release of each module" in report["error"]
        assert source.call("TILL.ADD", "a", 0) == 10


@pytest.mark.long
def test_a_replica_that_returns_with_an_older_release_says_so_and_catches_up_later(
    tmp_path: Path,
) -> None:
    path = tmp_path / "till.py"
    path.write_text(SOURCE.format(version=2, padding=0))
    directives = {"loadmodule": path, "appendonly": "yes"}
    with Cluster(shards=1, sentinels=1, directives=directives) as cluster:
        master, replica = cluster.master_of("a"), cluster.replica_of("a")
        master.call("SET", "old", 1)
        wait_until(lambda: replica.call("DBSIZE") == 1, "the first key")
        replica.kill()
        master.call("TILL.ADD", "a", 10)
        path.write_text(SOURCE.format(version=1, padding=0))
        replica.start()
        wait_until(lambda: "'till-cash' (load a release" in replica.log, "the reason in the log")

        # The replica's file must still name the master's history. With an ID of its own there, the
        # replica would pass for the only copy of a master that has restarted, and replace it.
        path.write_text(SOURCE.format(version=2, padding=0))
        replica.restart()
        wait_until(
            lambda: replica.info("replication").get("master_link_status", "up") == "up",
            "a sync or a promotion",
        )
        assert replica.call("ROLE")[0] == "slave"
        # The master answers TRYAGAIN until it has learned of the replica's new release.
        wait_until(lambda: ask(master, "TILL.ADD", "a", 0) == 10, "the master to accept the format")
        assert replica.call("DBSIZE") == 2


def test_clients_of_a_router_wait_until_a_replica_can_read_the_format(tmp_path: Path) -> None:
    path = tmp_path / "till.py"
    path.write_text(SOURCE.format(version=2, padding=0))
    with Cluster(shards=2, sentinels=1, directives={"loadmodule": path}) as cluster:
        master, replica = cluster.master_of("a"), cluster.replica_of("a")
        path.write_text(SOURCE.format(version=1, padding=0))
        replica.restart()

        def is_refused() -> bool:
            with Client(master) as client:
                client("MULTI")
                return isinstance(client("TILL.ADD", "a", 0), Error)

        wait_until(is_refused, "the master to notice its replica's release")
        with RouterProcess(cluster.nodes, "--router-timeout", "0") as impatient:
            write = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "{a}count")
            wait_until(lambda: "Load the same release" in str(ask(impatient, *write)), "the remedy")
        script = "redis.call('INCR', KEYS[1]) return redis.call('TILL.ADD', KEYS[2], 10)"
        requests: list[tuple[str | int, ...]] = [
            ("TILL.ADD", "a", 10),
            ("TILL.MOVE", "b", "a"),
            ("EVAL", script, 2, "{a}count", "a"),
            ("EVAL", script, 2, "{b}count", "a"),
        ]
        with ExitStack() as stack:
            clients = [stack.enter_context(Client(cluster.router)) for _ in requests]
            for client, request in zip(clients, requests, strict=True):
                client.send(*request)
            # At the router, this read would wait behind the refused requests for its slot.
            assert master.call("EXISTS", "a") == 0
            path.write_text(SOURCE.format(version=2, padding=0))
            replica.restart()
            assert [each for client in clients if isinstance(each := client.read(), Error)] == []
        assert cluster.router.call("MGET", "{a}count", "{b}count") == ["1", "1"]
        assert [cluster.router.call("TILL.ADD", key, 0) for key in "ab"] == [31, -1]
