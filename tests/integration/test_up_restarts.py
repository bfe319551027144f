"""`sentrio up` left alone: its verdict, the processes that it restarts, and `sentrio restart`."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
from contextlib import chdir, contextmanager

import pytest

from sentrio.cluster.operator.model.local.plan import SENTINEL_PORT_OFFSET
from sentrio.node.system.compilation import CORE
from sentrio.testing import free_port, free_port_range, scale_timeout, wait_until
from tests.support.clients.background import Background
from tests.support.clients.wire import Client, Error
from tests.support.operator.local_clusters import LIMIT, run, up


@contextmanager
def start(project, *words):
    """Yield the output of `sentrio up`."""
    ports = ["--port", str(free_port_range(3)), "--router", str(free_port()), "--console", "no"]
    try:
        yield run(project, "up", "--wait", "--shards", "1", *ports, *words)
    finally:
        run(project, "down")


def list_servers(project):
    document = json.loads(run(project, "up", "--json"))
    return [*document["nodes"], *document["sentinels"], document["router"]]


def list_pids(project):
    return [server["process_id"] for server in list_servers(project)]


def read_log(project):
    return (project / "sentrio-cluster/up.log").read_text()


def connect(project):
    return Client(("127.0.0.1", list_servers(project)[-1]["port"]))


def test_up_offers_the_router_first_and_names_an_interpreted_core(tmp_path):
    with start(tmp_path, "--sentinels", "1") as output:
        first = f"Connect with: redis-cli -p {list_servers(tmp_path)[-1]['port']}\n"
        for text in (output, run(tmp_path, "up", "--wait")):
            assert text.index(first) < text.index("redis-cli -c")
        for text in (output, run(tmp_path, "status")):
            assert ("interpreted" in text) == (CORE == "interpreted")


@pytest.mark.long
def test_full_memory_is_an_outage_that_blocks_no_restart(tmp_path):
    with start(tmp_path, "--maxmemory", "4mb"), connect(tmp_path) as client:
        replies = [client("SET", number, os.urandom(50_000)) for number in range(100)]
        assert isinstance(replies[-1], Error)
        assert "memory full" in run(tmp_path, "status", code=6)
        assert "Down: " in run(tmp_path, "cluster", "check", code=1)
        run(tmp_path, "status", "--restart-safe", "--wait", "10")
        run(tmp_path, "up", "--wait")
        run(tmp_path, "restart")


@pytest.mark.long
def test_only_the_archiver_is_restarted_by_default(tmp_path):
    with start(tmp_path, "--archive", "archive") as output:
        sentinel = list_pids(tmp_path)[2]
        for pid in (sentinel, int(re.search(r"Archiving to .* \(process (\d+)", output)[1])):
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: "The archiver restarted" in read_log(tmp_path), "a restart", LIMIT)
        assert list_pids(tmp_path)[2] is None
        run(tmp_path, "up", "--start", "all")
        run(tmp_path, "status", "--wait", "60")
    # The nodes must not go on expecting what the cluster no longer has.
    run(tmp_path, "up", "--wait", "--unset", "archive", "--router", "no")
    try:
        assert json.loads(run(tmp_path, "status", "--wait", "60", "--json"))["archive_age"] is None
    finally:
        run(tmp_path, "down")


def test_restart_brings_back_every_process_even_if_all_have_died(tmp_path):
    with start(tmp_path, "--restart"):
        with connect(tmp_path) as client:
            client("SET", "order", 1)
        killed = list_pids(tmp_path)
        for pid in killed:
            os.killpg(pid, signal.SIGKILL)
        wait_until(lambda: not {None, *killed} & {*list_pids(tmp_path)}, "new processes", LIMIT)
        run(tmp_path, "up", "--wait")
        with connect(tmp_path) as client:
            assert client("GET", "order") == b"1"


class Counter(Background):
    """Increments a key on one connection, and checks every reply."""

    def __init__(self, client):
        super().__init__()
        self.count = 0
        self._client = client

    def run(self):
        while not self.stopping.wait(0.005):
            self.count += 1
            assert self._client("INCR", "orders") == self.count


@pytest.mark.long_except("1")
@pytest.mark.parametrize("replicas", ["1", "0"])
def test_a_restart_in_turn_causes_no_error(tmp_path, replicas):
    with start(tmp_path, "--replicas", replicas), connect(tmp_path) as client:
        before = list_pids(tmp_path)
        with Counter(client) as counter:
            output = run(tmp_path, "restart")
        assert counter.count > 10
        assert f"All {len(before)} processes have been restarted" in output.splitlines()[-1]
        assert not {None, *before} & {*list_pids(tmp_path)}


@pytest.mark.long
def test_a_client_that_leaves_during_a_restart_leaves_no_process_down(tmp_path):
    with start(tmp_path):
        before = list_pids(tmp_path)
        with socket.socket(socket.AF_UNIX) as control, chdir(tmp_path):
            control.connect("sentrio-cluster/up.sock")
            control.sendall(b"restart-in-turn\n")
        wait_until(lambda: " restarted (" in read_log(tmp_path), "the first restart", LIMIT)
        run(tmp_path, "up", "--wait")
        assert "SIGKILL" not in read_log(tmp_path)
        assert len({*before} - {*list_pids(tmp_path)}) == 1


@pytest.mark.long
def test_processes_restart_in_a_renamed_folder(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    with start(old, "--archive", "sentrio-cluster/archive", "--sentinels", "1"):
        old.rename(new)
        try:
            assert "All 5 processes have been restarted" in run(new, "restart")
            run(new, "status", "--wait", "60")
            assert not old.exists()
        finally:
            shutil.rmtree(old, ignore_errors=True)
            new.rename(old)


@pytest.mark.long_except("master")
@pytest.mark.parametrize("number", [0, 2], ids=["master", "sentinel"])
def test_a_server_whose_folder_was_deleted_comes_back(tmp_path, number):
    with start(tmp_path, "--restart"):
        with connect(tmp_path) as client:
            client("SET", "order", 1)
        server = list_servers(tmp_path)[number]
        shutil.rmtree(server["folder"])
        os.kill(server["process_id"], signal.SIGKILL)
        wait_until(lambda: " restarted (" in read_log(tmp_path), "the restart", LIMIT)
        report = json.loads(run(tmp_path, "status", "--wait", "60", "--json"))
        assert server["address"] in json.dumps(report)
        wait_until(lambda: all(n["role"] for n in list_servers(tmp_path)[:2]), "the join", LIMIT)
        with connect(tmp_path) as client:
            assert client("GET", "order") == b"1"


@pytest.mark.long
def test_a_cluster_that_cannot_spare_a_server_is_not_restarted(tmp_path):
    with start(tmp_path):
        killed, *others = list_pids(tmp_path)
        os.kill(killed, signal.SIGKILL)
        wait_until(lambda: list_pids(tmp_path)[0] is None, "the exit")
        assert "Nothing was restarted" in run(tmp_path, "restart", code=4)
        assert list_pids(tmp_path)[1:] == others


@pytest.mark.long
@pytest.mark.timeout(scale_timeout(600))
def test_a_resize_that_was_stopped_before_its_first_step_is_finished(tmp_path):
    folder, port = tmp_path / "sentrio-cluster", free_port_range(4)
    with up(port, folder, "--shards", "1", "--router", "no", "--console", "no") as first:
        first.wait_for("The cluster is ready")
    with up(port, folder, "--shards", "2") as second:
        second.wait_for(f"{port + SENTINEL_PORT_OFFSET} started")
    with up(port, folder) as third:
        third.wait_for("The cluster is ready")
        assert "s: 2 shards with 1 replica each" in third.output
