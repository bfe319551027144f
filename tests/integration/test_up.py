"""`sentrio up`: one command that starts, resumes and stops a cluster of processes."""

from __future__ import annotations

import fcntl
import json
import os
import pty
import signal
import socket
import ssl
import subprocess
import sys
import termios
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pytest
from redis.cluster import RedisCluster

from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.up import processes
from sentrio.cluster.operator.up.readiness import await_answers
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.system.compilation import explain_fallback
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import (
    SENTRIO,
    ServerProcess,
    free_port,
    free_port_range,
    scale_timeout,
    wait_until,
)
from sentrio.testing.ports import is_free
from tests.support.clients.wire import OK, Client, Error, info
from tests.support.deployments.sentinels import fields
from tests.support.operator.consoles import Visitor
from tests.support.operator.local_clusters import LIMIT, up, up_words

NODES = 6
SENTINELS = 3
# Two nodes and a sentinel, for tests in which the size does not matter.
SMALL = ("--shards", "1", "--sentinels", "1", "--console", "no")


def listeners(port: int) -> list[psutil.Process]:
    """Return the processes of the nodes, and then of the sentinels, of the cluster at a port."""
    found = []
    sentinels = []
    for process in psutil.process_iter(["cmdline", "status"]):
        words = process.info["cmdline"] or []
        if process.info["status"] == psutil.STATUS_ZOMBIE or {"up", "router"} & set(words):
            continue
        text = " ".join(words)
        if any(
            f"--port {port + n} " in f"{text} " or f":{port + n} " in text for n in range(NODES)
        ):
            found.append(process)
        elif any(
            f"sentinel-{port + 20000 + n}/sentinel.conf" in text
            or f":{port + 20000 + n} [sentinel]" in text
            for n in range(NODES)
        ):
            sentinels.append(process)
    return found + sentinels


def listener(port: int) -> psutil.Process:
    """Return the process of the node on a port."""
    return next(p for p in listeners(port) if f"{port}" in " ".join(p.cmdline()))


def count_synchronized(port: int) -> int:
    """Return how many replicas are connected to their masters, and so have their data."""
    found = 0
    for n in range(NODES):
        with Client(("127.0.0.1", port + n)) as client:
            found += info(client, "replication").get("master_link_status") == "up"
    return found


def sentrio(*words: str) -> subprocess.CompletedProcess[str]:
    """Run a command to its end."""
    command = [*SENTRIO, *words]
    return subprocess.run(command, capture_output=True, check=False, text=True)


def tool(*words: str) -> Any:
    """Run a command of `sentrio cluster`, and return its JSON document."""
    done = sentrio("cluster", *words)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def where(folder: Path) -> Any:
    """Return what `sentrio up --json` prints about a running cluster."""
    done = sentrio("up", "--json", "--dir", str(folder))
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def await_sentinels(port: int) -> None:
    """Wait until all sentinels know each other and all shards."""

    def know_each_other() -> bool:
        for n in range(SENTINELS):
            with Client(("127.0.0.1", port + 20000 + n)) as client:
                reply = client("SENTINEL", "CLUSTERS")
                assert isinstance(reply, list)
                known = fields(reply[0])
            if (known["num-shards"], known["num-other-sentinels"]) != (3, SENTINELS - 1):
                return False
        return True

    wait_until(know_each_other, "sentinels that know each other", LIMIT)


@pytest.mark.quick
def test_up_starts_stops_and_resumes_a_cluster(tmp_path: Path) -> None:
    port = free_port_range(NODES)
    folder = tmp_path / "cluster"
    with up(port, folder) as first:
        first.wait_for("Connect with")
        assert "3 sentinels monitor the cluster" in first.output
        assert "All 16384 slots are covered by 3 masters" in first.output
        assert len(listeners(port)) == NODES + SENTINELS
        with RedisCluster("127.0.0.1", port) as db:
            for n in range(50):
                db.set(f"key:{n}", n)
        with up(port, folder) as second:
            assert second.process.wait(scale_timeout(LIMIT)) == 4
            assert "is already running" in second.output
            assert f"sentrio top --dir {folder}" in second.output
            assert f"sentrio down --dir {folder}" in second.output
        await_sentinels(port)
        # A replica without data would not be promoted.
        wait_until(lambda: count_synchronized(port) == NODES // 2, "the replicas' data", LIMIT)
        # `sentrio up` does not restart a node that was killed; the sentinels promote its replica.
        listener(port).kill()
        first.wait_for("was killed by SIGKILL. To start it again: sentrio up --dir")
        first.wait_for("sentinel: +switch-master 127.0.0.1:")
        assert len(listeners(port)) == NODES + SENTINELS - 1
        told = tool("check", f"{port + 1}", "--sentinel", f"{port + 20000}", "--json")
        names = {shard["master"]["id"] for shard in told["sentinel"]["shards"]}
        masters = {node["id"] for node in told["nodes"] if node["role"] == "master"}
        assert names == masters
        assert told["ok"]
        guarantees = sorted(shard["guarantee"] for shard in told["shards"])
        assert guarantees == ["disk", "replicas", "replicas"]
        shown = tool("info", f"{port + 1}", "--sentinel", f"{port + 20001}", "--json")
        assert shown["sentinel"]["other_sentinels"] == SENTINELS - 1
        assert first.end() == 0
        assert "All nodes have stopped" in first.output
        events = first.output.removeprefix(f"{explain_fallback()}\n\n")
        assert all(line[2] == ":" for line in events.splitlines())  # each line has a time
    assert listeners(port) == []
    assert (folder / ".gitignore").read_text() == "*\n"
    with up(port, folder, "--replicas", "2") as other:
        assert other.process.wait(scale_timeout(LIMIT)) == 4
        assert f"--replicas 1 --port {port}" in other.output
    with up(port, folder) as again:
        again.wait_for("Connect with")
        assert "Resumed the cluster of 6 nodes" in again.output
        with RedisCluster("127.0.0.1", port) as db:
            assert [db.get(f"key:{n}") for n in range(50)] == [b"%d" % n for n in range(50)]
        assert again.end(signal.SIGTERM) == 0
    assert listeners(port) == []


@pytest.mark.long
@pytest.mark.parametrize("victim", ["the command", "its supervisor"])
def test_killing_up_leaves_no_processes(tmp_path: Path, victim: str) -> None:
    if victim == "its supervisor" and sys.platform != "linux":
        pytest.skip("needs prctl")
    port = free_port_range(NODES)
    folder = tmp_path / "cluster"
    with up(port, folder, *SMALL) as run:
        run.wait_for(" started (process", 3)
        if victim == "the command":
            run.process.kill()
        else:
            os.kill(where(folder)["process_id"], signal.SIGKILL)
            assert run.process.wait(scale_timeout(LIMIT)) == 1
            assert "supervisor has failed" in run.output
        run.process.wait()
        wait_until(lambda: not listeners(port), "their end", LIMIT)
    # The socket that a killed supervisor leaves is not taken for a running cluster.
    stopped = sentrio("down", "--dir", str(folder))
    assert stopped.returncode == 0
    assert "is not running" in stopped.stdout


@pytest.mark.long
async def test_another_program_that_answers_is_not_taken_for_a_node(
    node: ServerProcess, tmp_path: Path
) -> None:
    address = Address(*node.address)
    idle = processes.start(["sleep", "1000"], tmp_path, address)
    pool = NodePool(SystemNetwork(), address, Credentials(), scale_timeout(LIMIT))
    try:
        with pytest.raises(Failed, match="`sentrio up` did not start it"):
            await await_answers(pool, [idle])
    finally:
        pool.close()
        await processes.stop([idle])


def test_up_finds_free_ports(tmp_path: Path) -> None:
    # Other tests must use `free_port_range`. With `--port auto`, a test that runs beside this one
    # could take the ports of this cluster between its two starts.
    folder = tmp_path / "cluster"
    with up("auto", folder) as run:
        run.wait_for("Connect with")
        port = int(run.output.partition("redis-cli -c -p ")[2].split()[0])
        assert len(where(folder)["nodes"]) == NODES
        assert run.end() == 0
    with up("auto", folder) as again:
        again.wait_for(f"for cluster clients: redis-cli -c -p {port}")
        assert "Resumed the cluster" in again.output
        assert again.end() == 0
    with up("many", tmp_path / "other") as wrong:
        assert wrong.process.wait(scale_timeout(LIMIT)) == 2
        assert "'many' is neither a port nor `auto`" in wrong.output


@pytest.mark.long
def test_one_shard_with_a_password(tmp_path: Path) -> None:
    """Directives need no `--`, and the password reaches nodes, sentinels and the display."""
    port = free_port_range(NODES)
    words = ("--json", "--shards", "1", "--password", 'a "b"', "--maxmemory", "100mb")
    with up(port, tmp_path / "cluster", *words) as run:
        run.wait_for('"connect": {')  # all nodes have been observed, so a failover is measured
        assert f"redis-cli -c -p {port} --askpass" in run.output
        with Client(("127.0.0.1", port)) as client:
            assert client("PING") == Error(b"NOAUTH Authentication required.")
            assert client("AUTH", 'a "b"') == OK
            assert client("CONFIG", "GET", "maxmemory") == [b"maxmemory", b"104857600"]
            client("SET", "key", "value")
            wait_until(lambda: client("WAIT", 1, 100) == 1, "the replica", LIMIT)
        with Client(("127.0.0.1", port + 20000)) as sentinel:
            assert sentinel("PING") == Error(b"NOAUTH Authentication required.")
            assert sentinel("AUTH", 'a "b"') == OK

            def count_others() -> str:
                reply = sentinel("SENTINEL", "CLUSTERS")
                assert isinstance(reply, list)
                return str(fields(reply[0])["num-other-sentinels"])

            wait_until(lambda: count_others() == "2", "sentinels that know each other", LIMIT)
        files = (tmp_path / "cluster").glob("*/sentinel.conf")
        assert [path.stat().st_mode & 0o77 for path in files] == [0, 0, 0]
        listener(port).kill()
        run.wait_for(f"127.0.0.1:{port + 1} replaced 127.0.0.1:{port} after")
        with Client(("127.0.0.1", port + 1)) as client:
            assert client("AUTH", 'a "b"') == OK
            assert client("GET", "key") == b"value"
        assert run.end() == 0


@pytest.mark.skipif(sys.platform == "darwin", reason="processes on macOS have no titles")
def test_no_command_line_shows_a_secret(tmp_path: Path) -> None:
    port = free_port_range(NODES)
    words = ["--password", "sesame 1", "--protected-control", "no", "--set-proc-title", "no"]
    words += ["--tls-key-file-pass", "sesame 2", "--", "--user", "shop", "on", ">sesame3", "+ping"]
    with up(port, tmp_path / "cluster", *SMALL, *words, "--hz", "20") as run:
        run.wait_for("For a prompt")
        command = psutil.Process(run.process.pid)
        lines = [" ".join(each.cmdline()) for each in (command, *command.children(recursive=True))]
        assert len(lines) >= 6  # `up`, the supervisor, two nodes, the sentinel and the router
        assert [line for line in lines if "sesame" in line] == []
        with Client(("127.0.0.1", port)) as client:
            assert client("AUTH", "sesame 1") == OK
            assert client("CONFIG", "GET", "hz") == [b"hz", b"20"]
            assert client("AUTH", "shop", "sesame3") == OK
        files = [path for path in tmp_path.rglob("*.conf") if "sesame" in path.read_text()]
        assert {path.stat().st_mode & 0o77 for path in files} == {0}
        assert run.end() == 0


def test_the_console_has_the_certificate_of_the_cluster(tmp_path: Path) -> None:
    folder, port = tmp_path / "cluster", free_port()
    words = "--shards", "1", "--replicas", "0", "--sentinels", "1", "--router", "no", "--tls"
    words += "--console", str(port), "--password", "sesame"
    with up(free_port_range(1), folder, *words) as run:
        run.wait_for("In a browser: ")
        url = f"https://127.0.0.1:{port}/"
        assert url in run.output
        trust = ssl.create_default_context(cafile=folder / "tls" / "ca.crt")
        with Visitor(url, verify=trust) as visitor:
            # The console refuses logins until it has observed a server.
            wait_until(lambda: "Log out" in visitor.log_in("default", "sesame"), "a login")
            assert [cookie.secure for cookie in visitor.cookies.jar] == [True]
        assert run.end() == 0


@pytest.mark.long
def test_a_new_password_keeps_the_users_in_the_catalog(tmp_path: Path) -> None:
    port = free_port_range(NODES)
    for password in ("old", "new"):
        words = ("--json", *SMALL, "--password", password)
        with up(port, tmp_path / "cluster", *words) as run:
            run.wait_for('"connect": {')
            with Client(("127.0.0.1", port)) as client:
                assert client("AUTH", password) == OK
                if password == "old":
                    client("HELLO", 2, "PROXY")  # as a router does
                    assert client("ACL", "SETUSER", "app") == OK
                assert client("ACL", "USERS") == [b"app", b"default"]
            assert run.end() == 0


@pytest.mark.long
def test_the_folder_remembers_its_options(tmp_path: Path) -> None:
    folder = tmp_path / "cluster"
    bare = ("up", "--wait", "--dir", str(folder))
    size = (
        "--shards",
        "1",
        "--replicas",
        "0",
        "--sentinels",
        "1",
        "--port",
        str(free_port_range(1)),
    )
    protections = ("--tls", "--password", "hidden", "--archive", str(tmp_path / "archive"))

    def run(*words: str) -> str:
        done = sentrio(*bare, *words)
        sentrio("down", "--dir", str(folder))
        return done.stdout

    assert "is ready" in run(*size, *protections, "--console", "no", "--router", "no")
    assert "did not start" in run("--maxmemory", "much")
    signs = ("--cacert", "--askpass", "Archiving to")
    resumed = run()
    assert all(sign in resumed for sign in (*signs, "1 sentinels")), resumed
    assert "hidden" not in resumed
    opened = run("--unset", "password", "--unset", "tls", "--unset", "archive")
    assert "is ready" in opened
    assert [sign for sign in signs if sign in opened] == [], opened


@pytest.fixture
def background(tmp_path: Path) -> Iterator[Callable[..., Any]]:
    """Return a function that runs `sentrio up --wait --json` with more options, and returns the
    result. In the end the cluster is stopped.
    """
    folder = tmp_path / "cluster"
    port = free_port_range(NODES)

    def start(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*up_words(port, folder), "--wait", "--json", *words],
            capture_output=True,
            check=False,
            text=True,
            timeout=scale_timeout(LIMIT),
        )

    yield start
    sentrio("down", "--dir", str(folder))
    assert listeners(port) == []


@pytest.mark.long
def test_up_runs_in_the_background(background: Callable[..., Any], tmp_path: Path) -> None:
    folder = tmp_path / "cluster"
    started = background()
    assert started.returncode == 0, started.stderr
    last = started.stderr.splitlines()[-1]
    assert "runs in the background" in last
    assert f"sentrio down --dir {folder}" in last
    found = json.loads(started.stdout)
    port = found["connect"]["port"]
    assert f"redis-cli -c -p {port}" in started.stderr
    # It is ready: all slots are served, the replicas are connected, the sentinels work together.
    with RedisCluster.from_url(found["connect"]["url"]) as db:
        for n in range(50):
            db.set(f"key:{n}", n)
    assert count_synchronized(port) == NODES // 2
    for sentinel in found["sentinels"]:
        seen = tool("info", f"{port}", "--sentinel", f"{sentinel['port']}", "--json")["sentinel"]
        assert (len(seen["shards"]), seen["other_sentinels"]) == (3, SENTINELS - 1)
    # The document is right, and the same as that of the running cluster.
    nodes = {node["address"]: node for node in found["nodes"]}
    assert [node["role"] for node in nodes.values()] == ["master"] * 3 + ["replica"] * 3
    assert sum(node["slots_count"] for node in nodes.values()) == 16384
    for node in (*nodes.values(), *found["sentinels"]):
        assert Path(node["log"]).parent == Path(node["folder"])
        assert Path(node["log"]).exists()
        assert psutil.Process(node["process_id"]).cwd() == node["folder"]
    again = where(folder)
    assert [node["process_id"] for node in again["nodes"]] == [
        node["process_id"] for node in found["nodes"]
    ]
    # Once more: it is still ready, and does not take other options.
    assert json.loads(background().stdout)["process_id"] == found["process_id"]
    for words, option in ((("--replicas", "2"), "--replicas"), (("--save", ""), "directives")):
        other = background(*words)
        assert other.returncode == 4
        assert f"running with other {option}" in json.loads(other.stdout)["error"]
    # A killed node is started again.
    victim = found["nodes"][0]
    os.kill(victim["process_id"], signal.SIGKILL)
    wait_until(lambda: where(folder)["nodes"][0]["ended"], "its end", LIMIT)
    assert where(folder)["nodes"][0]["ended"] == "killed by SIGKILL"
    unready = background()
    assert unready.returncode == 1
    assert f"{victim['address']} was killed by SIGKILL. To start it" in unready.stderr
    up_here = ("up", "--dir", str(folder), "--start")
    restarted = sentrio(*up_here, f"{port}", "--wait", "--json")
    assert restarted.returncode == 0, restarted.stderr
    assert json.loads(restarted.stdout)["nodes"][0]["process_id"] != victim["process_id"]
    with RedisCluster("127.0.0.1", port) as db:
        assert [db.get(f"key:{n}") for n in range(50)] == [b"%d" % n for n in range(50)]
    # One that exits at once is not reported as started.
    config = Path(found["sentinels"][0]["folder"]) / "sentinel.conf"
    os.kill(found["sentinels"][0]["process_id"], signal.SIGKILL)
    wait_until(lambda: where(folder)["sentinels"][0]["ended"], "its end", LIMIT)
    text = config.read_text()
    config.write_text(text + "nonsense\n")
    failed = sentrio(*up_here, f"{found['sentinels'][0]['port']}")
    assert failed.returncode == 1
    assert "did not start: exited with code 1. The end of its log:" in failed.stdout
    config.write_text(text)
    assert sentrio(*up_here, "all").returncode == 0
    assert "All processes are running" in sentrio(*up_here, "all").stdout
    assert f"{port} is already running" in sentrio(*up_here, f"{port}").stdout
    unknown = sentrio(*up_here, "1")
    assert unknown.returncode == 4
    assert "No process has the port '1'" in unknown.stdout
    stopped = sentrio("down", "--dir", str(folder))
    assert stopped.returncode == 0
    assert f"All nodes have stopped. Their data is kept in {folder}." in stopped.stdout
    assert listeners(port) == []


@pytest.mark.long
def test_failed_background_start_leaves_no_cluster_running(
    background: Callable[..., Any], tmp_path: Path
) -> None:
    failed = background("--maxmemory", "much")
    found = json.loads(failed.stdout)
    assert (failed.returncode, found["exit_code"]) == (1, 1)
    assert "did not start: exited with code 1." in found["error"]
    stopped = sentrio("down", "--dir", str(tmp_path / "cluster"))
    assert stopped.returncode == 0
    assert "is not running" in stopped.stdout


def test_ctrl_c_during_wait_stops_the_cluster(tmp_path: Path) -> None:
    port = free_port_range(NODES)
    with up(port, tmp_path / "cluster", "--wait") as run:
        run.wait_for(" started (process", NODES)
        assert run.end() == 1
        assert "The cluster was stopped before it was ready." in run.output
        assert listeners(port) == []


@pytest.mark.long
def test_a_folder_without_a_cluster(tmp_path: Path) -> None:
    for words in (("down",), ("up", "--start", "all")):
        refused = sentrio(*words, "--dir", str(tmp_path))
        assert refused.returncode == 4
        assert f"No cluster in {tmp_path}." in refused.stdout + refused.stderr


@pytest.mark.long
def test_down_stops_a_cluster_in_a_terminal(tmp_path: Path) -> None:
    """Its nodes serve metrics, and standard output has only the document."""
    port, metrics = free_port_range(NODES), free_port_range(NODES)
    folder = tmp_path / ("long-name" * 15)  # too long for the path of a Unix socket
    path = tmp_path / "document"
    words = up_words(port, folder)
    with path.open("wb") as output:
        process = subprocess.Popen(
            [*words, *SMALL, "--json", "--metrics-port", str(metrics)],
            stdout=output,
            stderr=subprocess.DEVNULL,
        )
    try:
        wait_until(lambda: path.read_bytes().endswith(b"}\n"), "the document", LIMIT)
        nodes = json.loads(path.read_bytes())["nodes"]
        assert [node["metrics_port"] for node in nodes] == [metrics, metrics + 1]
        router = json.loads(path.read_bytes())["router"]
        assert router["metrics_port"] == metrics + 2
        for node in (*nodes, router):
            place = f"http://127.0.0.1:{node['metrics_port']}/metrics"
            with urllib.request.urlopen(place) as answer:
                assert f"redis_process_id {node['process_id']}.0\n" in answer.read().decode()
        assert sentrio("down", "--dir", str(folder)).returncode == 0
        assert listeners(port) == []
        assert process.wait(scale_timeout(LIMIT)) == 0
        assert len(json.loads(path.read_bytes())["nodes"]) == 2
    finally:
        process.terminate()
        process.wait(scale_timeout(LIMIT))


@pytest.mark.long
def test_ports_for_metrics_are_checked(tmp_path: Path) -> None:
    port, metrics = free_port_range(NODES), free_port_range(NODES)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", metrics + 2))
        listener.listen()
        with up(port, tmp_path / "one", "--metrics-port", str(metrics)) as run:
            assert run.process.wait(scale_timeout(LIMIT)) == 4
            assert f"Port {metrics + 2} is in use" in run.output
            assert "Try --metrics-port" in run.output
    with up(port, tmp_path / "one", "--metrics-port", str(port + 1)) as run:
        assert run.process.wait(scale_timeout(LIMIT)) == 2
        assert f"the cluster itself needs port {port + 1}" in run.output


@pytest.mark.exclusive  # another test's cluster could hold the port, and then release it
def test_up_starts_a_router_on_a_free_port(tmp_path: Path) -> None:
    """At 6379, or at the next free port, as here: another program uses the first one."""
    folder = tmp_path / "cluster"
    with socket.socket() as other:
        # An earlier test's connections may still be in TIME_WAIT, which the router would ignore.
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with suppress(OSError):  # in use already
            other.bind(("127.0.0.1", 6379))
            other.listen()
        with up(free_port_range(NODES), folder) as running:
            running.wait_for("Connect with: redis-cli -p ")
            router = where(folder)["router"]
            assert router["port"] > 6379
            words = ["redis-cli", "-u", router["url"]]
            for n in range(20):
                assert subprocess.check_output([*words, "SET", f"key:{n}", str(n)]) == b"OK\n"
            assert subprocess.check_output([*words, "DBSIZE"]) == b"20\n"
            for request in ("SELECT 15", "MSET a 1 b 2"):
                assert subprocess.check_output([*words, *request.split()]) == b"OK\n"
            psutil.Process(router["process_id"]).kill()
            running.wait_for("--start")
            started = sentrio("up", "--dir", str(folder), "--start", str(router["port"]))
            assert started.returncode == 0, started
            assert subprocess.check_output([*words, "GET", "key:7"]) == b"7\n"
            assert running.end() == 0
    assert is_free(router["port"])


@pytest.mark.long
def test_only_one_of_two_concurrent_ups_gets_the_ports(tmp_path: Path) -> None:
    port = free_port_range(NODES + 1)
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
    with (
        up(port, tmp_path / "one" / "cluster") as one,
        up(port + 1, tmp_path / "two" / "cluster") as other,
    ):
        wait_until(
            lambda: one.process.poll() is not None or other.process.poll() is not None,
            "the end of one of them",
            LIMIT,
        )
        refused, runs = (one, other) if one.process.poll() is not None else (other, one)
        assert refused.process.returncode == 4
        assert "is in use by" in refused.output
        runs.wait_for("Connect with")
        assert runs.end() == 0


@pytest.mark.long
def test_a_new_folder_can_take_other_ports_after_a_refusal(tmp_path: Path) -> None:
    port, folder = free_port_range(2), tmp_path / "cluster"
    with socket.create_server(("127.0.0.1", port)), up(port, folder, *SMALL) as refused:
        assert refused.process.wait(scale_timeout(LIMIT)) == 4
        assert "Try --port" in refused.output
    with up(free_port_range(2), folder, *SMALL) as running:
        running.wait_for("Connect with")


@contextmanager
def in_terminal(
    *words: str, pass_fds: Sequence[int] = ()
) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """Run a command in a terminal of its own, and return the terminal's other end."""
    ours, theirs = pty.openpty()
    process = subprocess.Popen(
        words,
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env={**os.environ, "COLUMNS": "140", "LINES": "50", "TERM": "xterm"},
        start_new_session=True,
        pass_fds=pass_fds,
        # The terminal's end ends the session only if it controls it.
        preexec_fn=partial(fcntl.ioctl, theirs, termios.TIOCSCTTY, 0),  # noqa: PLW1509
    )
    os.close(theirs)
    try:
        yield process, ours
    finally:
        if process.poll() is None:
            process.terminate()
            process.wait(scale_timeout(LIMIT))


def read_until(terminal: int, text: bytes) -> bytes:
    """Return what a terminal shows, up to this text."""
    shown = b""
    while text not in shown:
        shown += os.read(terminal, 65536)
    return shown


@pytest.mark.long
def test_up_shows_a_live_table_on_a_terminal(tmp_path: Path) -> None:
    port = free_port_range(NODES)
    words = [*up_words(port, tmp_path / "cluster"), "--", "--maxmemory", "100mb"]
    with in_terminal(*words) as (process, terminal):
        shown = read_until(terminal, b"Healthy")
        assert b"ops/s" in shown
        assert b"\x1b[" in shown
        with RedisCluster("127.0.0.1", port) as db:
            node = db.get_node("127.0.0.1", port)
            assert db.config_get("maxmemory", target_nodes=node) == {"maxmemory": "104857600"}
        os.write(terminal, b"\x03")
        with suppress(OSError):
            while os.read(terminal, 65536):
                pass
        assert process.wait(scale_timeout(LIMIT)) == 0
        os.close(terminal)
    assert listeners(port) == []


@pytest.mark.long
def test_up_exits_with_its_terminal_unless_in_the_background(tmp_path: Path) -> None:
    port = free_port_range(NODES)
    folder = tmp_path / "cluster"
    words = up_words(port, folder)
    with in_terminal(*words) as (process, terminal):
        read_until(terminal, b"Connect with")
        os.close(terminal)
        process.wait(scale_timeout(LIMIT))
        wait_until(lambda: not listeners(port), "their end", LIMIT)
    # In the background, it survives its terminal.
    passed, kept = os.pipe()
    os.set_inheritable(kept, True)
    with in_terminal(*words, "--wait", pass_fds=(kept,)) as (process, terminal):
        os.close(kept)
        read_until(terminal, b"runs in the background")
        assert process.wait(scale_timeout(LIMIT)) == 0
        os.close(terminal)
    # It keeps nothing open that it was passed: a shell would wait for that.
    assert os.read(passed, 1) == b""
    os.close(passed)
    assert where(folder)["state"] == "running"
    assert len(listeners(port)) == NODES + SENTINELS
    assert sentrio("down", "--dir", str(folder)).returncode == 0
    assert listeners(port) == []


@pytest.mark.long_except("2")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_background_job_is_shown_and_ends_with_up(tmp_path: Path, number: int) -> None:
    ended = tmp_path / "ended"
    job = f"sh -c 'echo The job has begun; cat; touch {ended}'"
    port = free_port_range(NODES)
    with up(port, tmp_path / "cluster", *SMALL, "--background-job", job) as running:
        running.wait_for("The job has begun")
        assert "background" not in (tmp_path / "cluster/options.json").read_text()
        assert not ended.exists()
        running.end(number)
    wait_until(lambda: ended.exists() and not listeners(port), "the end of all processes", LIMIT)
