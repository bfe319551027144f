"""Real servers and tools keep a last copy, and `status` says what an operator has to do."""

from __future__ import annotations

import re
import shlex
import subprocess
from contextlib import ExitStack

import pytest

from sentrio.testing import SENTRIO, Cluster, SentinelProcess, ServerProcess, wait_until
from tests.conftest import require_oracle, require_program
from tests.support.deployments.clusters import NODE_DIRECTIVES, make_managed_cluster, run_tool
from tests.support.deployments.servers import node_command, sentinel_command

LIMIT = 60.0


def run(*words: str) -> str:
    done = subprocess.run([*SENTRIO, *words], capture_output=True, text=True, check=False)
    return " ".join((done.stdout + done.stderr).split())


def start_pair(
    stack: ExitStack, command: list[str], *directives: str
) -> tuple[ServerProcess, ServerProcess]:
    """Start a master with one key, and a Sentrio replica with a log."""
    quick = ("--repl-diskless-sync-delay", "0")
    master = stack.enter_context(ServerProcess(command, *quick, *directives))
    following = ("--appendonly", "yes", "--replicaof", master.ip, str(master.port))
    replica = stack.enter_context(ServerProcess(node_command(), *quick, *following))
    replica.wait_until_synchronized()
    master.call("SET", "key", "kept")
    wait_until(lambda: replica.call("GET", "key"), "the key", LIMIT)
    return master, replica


def test_the_commands_that_status_prints_save_the_replicas_data() -> None:
    with ExitStack() as stack:
        master, replica = start_pair(stack, node_command(), "--appendonly", "no", "--save", "900 1")
        master.kill()
        master.start()
        wait_until(lambda: "slave_refuses_resync" in replica.info(), "the refusal", LIMIT)
        promote, follow, _ = re.findall("`sentrio (cli .*?)`", run("status", replica.endpoint))
        for command in (promote, follow):
            assert run(*shlex.split(command)) == "OK"
        master.wait_until_synchronized()
        wait_until(lambda: "master_withholds_data" not in master.info(), "the resync", LIMIT)
        assert master.call("GET", "key") == "kept"


@pytest.mark.parametrize("has_log", [False, True])
def test_a_restarted_redis_master_is_copied_only_if_it_has_loaded_its_log(has_log: bool) -> None:
    with ExitStack() as stack:
        log = ("--appendonly", "yes" if has_log else "no", "--appendfsync", "always")
        master, replica = start_pair(stack, require_oracle(), *log, "--save", "")
        master.kill()
        master.start()
        master.call("PUBLISH", "news", "none")
        if has_log:
            master.call("SET", "other", 1)
            wait_until(lambda: replica.call("GET", "other"), "the resync", LIMIT)
        else:
            wait_until(lambda: "slave_refuses_resync" in replica.info(), "the refusal", LIMIT)
        assert replica.call("GET", "key") == "kept"


@pytest.mark.long
def test_status_says_why_replication_stays_asynchronous() -> None:
    with ExitStack() as stack:
        master, replica = start_pair(stack, node_command(), "--appendonly", "yes")
        statement = f"monitor shop {master.ip} {master.port} 1"
        stack.enter_context(
            SentinelProcess(sentinel_command(), [statement], "--requirepass", "hidden")
        )
        wait_until(lambda: "sync_setup_obstacle" in master.info(), "the obstacle", LIMIT)
        assert "cannot reach or log in to the sentinel" in run("status", master.endpoint)
        for node in (master, replica):
            node.call("CONFIG", "SET", "sync-sentinel-pass", "hidden")
        wait_until(lambda: "would lose" in master.info()["sync_setup_obstacle"], "a reason", LIMIT)
        for node in (replica, master):
            node.kill()
            node.directives += ["--sync-sentinel-pass", "hidden"]
            node.start()
        wait_until(lambda: master.info().get("sync_replicas") == "1", "the in-sync set", LIMIT)


def cover_slots(cluster: Cluster) -> str:
    """Let redis-cli give the slots of unreachable masters away, and return its output."""
    command = [require_program("redis-cli"), "--cluster", "fix", cluster.nodes[0].endpoint]
    command += ["--cluster-fix-with-unreachable-masters", "--cluster-yes"]
    done = subprocess.run(command, capture_output=True, text=True, input="yes\n", check=False)
    assert done.returncode, done.stdout
    return done.stdout + done.stderr


@pytest.mark.long
def test_only_our_fix_gives_up_a_managed_shard() -> None:
    with make_managed_cluster(3) as cluster:
        cluster.form(3, {})
        cluster.nodes[2].kill()
        assert "sentrio cluster fix" in cover_slots(cluster)
        entry = cluster.nodes[0].endpoint
        outcome = run_tool("fix", entry, "--fix-with-unreachable-masters", "--yes")
        assert outcome.code == 0, outcome


@pytest.mark.long
def test_redis_cli_leaves_the_slots_of_a_plain_shard_whose_replica_runs() -> None:
    directives = (*NODE_DIRECTIVES, "--cluster-replica-no-failover", "yes")
    with Cluster.of([node_command()] * 4, *directives) as cluster:
        cluster.form(3, {3: 2})
        lost = cluster.nodes[2].id
        cluster.nodes[2].kill()
        for node in cluster.nodes[:2]:
            wait_until(lambda node=node: node.view().lines[lost].is_failing, "a failure", LIMIT)  # type: ignore[misc]
        cover_slots(cluster)
        assert all(node.view().lines[lost].slots for node in cluster.nodes[:2])


def test_status_names_a_foreign_server_and_does_not_count_it():
    with ExitStack() as stack:
        master, replica = start_pair(stack, node_command(), "--sync-replication", "no")
        statement = f"monitor shop {master.ip} {master.port} 1"
        sentinel = stack.enter_context(SentinelProcess(sentinel_command(), [statement]))
        wait_until(lambda: sentinel.call("SENTINEL", "REPLICAS", "shop"), "the replica", LIMIT)
        replica.stop()
        foreign = stack.enter_context(ServerProcess(node_command()))
        foreign.call("SET", "theirs", 1)
        foreign.call("CONFIG", "SET", "port", replica.port)
        wait_until(lambda: "does not belong" in sentinel.log, "the refusal", LIMIT)
        shown = run("status", sentinel.endpoint)
        assert f"send it REPLICAOF {master.ip} {master.port}" in shown
        assert "2 masters" not in shown
