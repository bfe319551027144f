"""`sentrio cluster password`: every server follows, and clients and failovers keep working."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path

import psutil
import pytest

from sentrio.testing import SENTRIO, SentinelProcess, scale_timeout, wait_until
from tests.support.clients.plain_clients import Worker, use_redis_py
from tests.support.clients.wire import OK, Client, Error, info
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.deployments.servers import sentinel_command
from tests.support.operator.rotations import (
    NEW,
    OLD,
    RotatedCluster,
    accepts,
    await_progress,
    run_cluster,
    start_worker,
)

ADD = ("cluster", "password", "add", "--yes")
RETIRE = ("cluster", "password", "retire", "--yes")
REFUSED = 4
# A failover must not be mistaken for an outage on a slow machine.
LONG_TIMEOUT = ("--router-timeout", "120000")


def list_accepted(cluster: RotatedCluster, *values: str) -> set[tuple[str, ...]]:
    """Return which of the values open a server. There is one tuple if all servers agree."""
    ports = cluster.list_ports()
    return {tuple(value for value in values if accepts(port, value)) for port in ports}


def kill_master(cluster: RotatedCluster, *workers: Worker) -> None:
    """Kill a master, require its replacement, and start it again with its old command line."""
    master = next(node for node in cluster.describe()["nodes"] if node["role"] == "master")
    os.kill(master["process_id"], signal.SIGKILL)
    await_progress(*workers)
    assert not any(worker.has_failed for worker in workers)  # stopping it raises the error
    cluster.run("up", "--start", str(master["port"]))


@pytest.mark.long
@pytest.mark.parametrize("protected", ["yes", "no"])
def test_the_password_and_the_secret_change_under_load(tmp_path: Path, protected: str) -> None:
    with run_cluster(
        tmp_path / "up", 1, "--protected-control", protected, *LONG_TIMEOUT
    ) as cluster:
        secret = cluster.secret
        with Client(cluster.router) as client:
            assert client("AUTH", OLD) == client("CONFIG", "SET", "requirepass", OLD) == OK
            assert client("ACL", "SETUSER", "default", "-lolwut") == OK
        worker = start_worker(use_redis_py(cluster.router, OLD), 0)
        idle, operator = Client(cluster.router), Client(cluster.router)
        try:
            assert idle("AUTH", OLD) == operator("AUTH", secret) == OK
            cluster.run(*ADD, new=NEW)
            cluster.run(*ADD, "--secret")
            values = OLD, NEW, secret, cluster.secret
            kill_master(cluster, worker)
            assert list_accepted(cluster, *values) == {values}
            assert worker.uncertain == 0
            worker.stop()
            worker = start_worker(use_redis_py(cluster.router, NEW), 2)
            assert "connection from 127.0.0.1" in cluster.run(*RETIRE)
            assert " 1 connection from 127.0.0.1\n" in cluster.run(*RETIRE, "--secret")
            kill_master(cluster, worker)
            assert list_accepted(cluster, *values) == {(NEW, cluster.secret)}
            for client in (idle, operator):
                with pytest.raises(ConnectionError):
                    client("PING")
        finally:
            idle.close()
            operator.close()
            worker.stop()
        assert worker.uncertain == 0

        cluster.run("down")
        (cluster.folder / "secret.conf").write_text(f"cluster-secret {secret}\n")
        sentinel_logs = {path: path.read_text() for path in cluster.folder.glob("sentinel-*/*.log")}
        cluster.start()
        assert list_accepted(cluster, *values) == {(NEW, values[3])}
        # The sentinels remember each other. Without a master, they would have nowhere to meet.
        for path, before in sentinel_logs.items():
            assert "+sentinel " not in path.read_text().removeprefix(before)
        worker = start_worker(use_redis_py(cluster.router, NEW), 1)
        try:
            kill_master(cluster, worker)
        finally:
            worker.stop()
        for node in cluster.describe()["nodes"]:
            with Client(node["port"]) as client:
                assert client("AUTH", NEW) == OK
                assert "NOPERM" in repr(client("LOLWUT"))
        logs = "".join(path.read_text() for path in cluster.folder.rglob("*.log"))
        assert not [value for value in values if value in cluster.output + logs]


@pytest.mark.long
def test_the_archiver_and_new_nodes_follow_the_secret(tmp_path: Path) -> None:
    with run_cluster(tmp_path / "up", 1, "--archive", str(tmp_path / "archive")) as cluster:
        for words in (ADD, RETIRE, (*ADD, "--secret"), (*RETIRE, "--secret")):
            cluster.run(*words, new="" if "--secret" in words else NEW)
        cluster.run("up", "--wait", "--shards", "2")
        assert len(cluster.describe()["nodes"]) == 4
        assert list_accepted(cluster, OLD, NEW, cluster.secret) == {(NEW, cluster.secret)}

        def is_archived(port: int) -> bool:
            with Client(port) as client:
                assert client("AUTH", cluster.secret) == OK
                return int(info(client).get("archive_age_seconds", -1)) >= 0

        ports = [node["port"] for node in cluster.describe()["nodes"][2:]]
        wait_until(lambda: any(map(is_archived, ports)), "the archiver at the new shard", 60)


@pytest.mark.long
def test_a_router_that_hangs_while_all_nodes_restart_is_reported(tmp_path: Path) -> None:
    def is_reported() -> bool:
        problems = json.loads(cluster.attempt("status", "--json").stdout)["problems"]
        return any(text.startswith(f"Router 127.0.0.1:{cluster.router}: down") for text in problems)

    with run_cluster(tmp_path / "up", 1) as cluster:
        servers, secret = cluster.describe(), cluster.secret
        router = psutil.Process(servers["router"]["process_id"])
        router.suspend()
        try:
            for node in servers["nodes"]:
                os.kill(node["process_id"], signal.SIGKILL)
                wait_until(lambda node=node: not psutil.pid_exists(node["process_id"]), "its end")
                cluster.run("up", "--start", str(node["port"]))
            wait_until(is_reported, "a verdict that names the router", 60)
            done = cluster.attempt(*ADD, "--secret")
            assert done.returncode == REFUSED, done.stdout + done.stderr
            assert "no router has connected" in done.stdout
            assert cluster.secret == secret
        finally:
            router.resume()
        wait_until(lambda: not is_reported(), "the router's return", 60)
        assert "1 router" in cluster.run(*ADD, "--secret")


@pytest.mark.long
def test_refusals_and_the_folder_of_a_deployment(tmp_path: Path) -> None:
    folder = tmp_path / "sentrio-deployment"
    hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    command = [*SENTRIO, "deploy", *hosts, "--dir", str(folder)]
    subprocess.run(command, check=True, capture_output=True, timeout=scale_timeout(120))

    def read_folder() -> dict[Path, str]:
        return {path: path.read_text() for path in folder.rglob("*") if path.is_file()}

    def refuse(*words: str, new: str = "") -> str:
        done = cluster.attempt(*words, new=new)
        assert done.returncode == REFUSED, done.stdout + done.stderr
        return done.stdout

    with run_cluster(tmp_path / "up", 1) as cluster:
        with Client(cluster.describe()["sentinels"][0]["port"]) as client:
            assert client("AUTH", OLD) == OK
            wait_until(
                lambda: "master,router" in repr(client("SENTINEL", "MASTERS")), "the router", 60
            )
        assert "SENTRIO_NEW_PASSWORD" in refuse(*ADD)  # the folder is another cluster's
        assert "password add" in refuse(*RETIRE, "--secret")
        assert "16 to 512" in refuse(*ADD, new="short")
        for port in (cluster.router, *cluster.list_ports()[1:3]):
            with Client(port) as client:
                assert client("AUTH", OLD) == OK
                reply = client("CREDENTIALS", "SECRET")
                assert isinstance(reply, Error)
                assert reply.text.startswith(b"NOPERM")

        generated = json.loads((folder / "deployment.json").read_text())["password"]
        for path, text in read_folder().items():
            path.write_text(text.replace(generated, OLD))
        before = read_folder()
        cluster.run(*ADD)
        new = json.loads((folder / "deployment.json").read_text())["password"]
        assert read_folder() == {path: text.replace(OLD, new) for path, text in before.items()}
        assert not json.loads(cluster.run(*ADD, "--json"))["changed"]
        assert "The old password still works" in cluster.attempt("cluster", "check").stdout
        assert "The old password still works" in cluster.run("status")
        assert list_accepted(cluster, OLD, new) == {(OLD, new)}

        # A server that is down prevents a change of the secret, but not of the password.
        sentinel = cluster.describe()["sentinels"][0]
        os.kill(sentinel["process_id"], signal.SIGKILL)
        assert sentinel["address"] in refuse(*ADD, "--secret")
        assert "Only the last password is valid" in cluster.run(*RETIRE)
        cluster.run("up", "--start", str(sentinel["port"]))
        wait_until(lambda: not accepts(sentinel["port"], OLD), "the sentinel to catch up")
        assert list_accepted(cluster, OLD, new) == {(new,)}
        assert not json.loads(cluster.run(*RETIRE, "--json"))["changed"]
        repeated = cluster.run(*RETIRE)
        assert "Nothing was changed" in repeated
        assert "OK  " not in repeated
        assert new not in cluster.output

        # An `add` that was interrupted has left a password that the folder lacks.
        with Client(cluster.router) as client:
            assert client("AUTH", new) == client("ACL", "SETUSER", "default", f">{NEW}") == OK
        assert "lacks the password that was added last" in refuse(*RETIRE)

        # The folder of `sentrio up` has followed, so its next start declares no revoked password.
        cluster.run("down")
        assert "revoked" not in cluster.run("up", "--wait")


def test_without_a_secret_no_password_is_added() -> None:
    with make_managed_cluster(1, password=OLD) as cluster:
        command = [*SENTRIO, *ADD, cluster.form(1).nodes[0].endpoint]
        variables = {**os.environ, "SENTRIO_AUTH": OLD, "SENTRIO_NEW_PASSWORD": NEW}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, "`cluster-secret`" in done.stdout + done.stderr) == (REFUSED, True)


def test_a_sentinel_shows_neither_values_nor_their_hashes() -> None:
    with SentinelProcess(sentinel_command(), []) as sentinel, Client(sentinel) as client:
        assert client("CREDENTIALS", "SECRET", "ADD", NEW) == OK
        assert client("CREDENTIALS", "SECRET") == [b"stage", b"add", b"value", b"", b"hashes", []]
        assert [client("CREDENTIALS", "SECRET", "CHECK", value) for value in (OLD, NEW)] == [0, 1]
