"""How faults are injected: the commands that run, and the processes that are found."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from sentrio.cluster.operator.chaos.containers import (
    ComposeTarget,
    Container,
    begin_commands,
    end_commands,
    list_command,
    parse_containers,
    parse_disk,
)
from sentrio.cluster.operator.chaos.processes import (
    CHAIN,
    LocalTarget,
    is_small_disk,
    partition_commands,
    slow_commands,
)
from sentrio.cluster.operator.chaos.schedule import KINDS, ClusterSize
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.local.control import ControlServer, listen
from sentrio.cluster.operator.model.local.folder import PLAN_NAME
from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.cluster.operator.up.processes import ManagedProcess, start, stop
from sentrio.cluster.operator.up.relocation import HeldFolder
from sentrio.cluster.operator.up.requests import ControlHandlers
from sentrio.cluster.operator.up.supervisor import ClusterSupervisor
from sentrio.node.client.address import Address
from sentrio.node.system.clock import SHIFT_VARIABLE
from sentrio.testing import scale_timeout

PS = """\
sentinel-1\tp_sentinel-1_1\t9121/tcp, 127.0.0.1:26379->26379/tcp\tp_cluster
node-2\tp_node-2_1\t127.0.0.1:17002->17002/tcp, 127.0.0.1:7002->6379/tcp\tp_cluster
node-1\tp_node-1_1\t0.0.0.0:7001->7001/tcp, :::7001->7001/tcp, 0.0.0.0:17001->17001/tcp\tp_cluster,q
router\tp_router_1\t127.0.0.1:6379->6379/tcp\tp_cluster
router\tweb_router_1\t127.0.0.1:8080->80/tcp\tweb_default
form\tp_form_1\t\tp_cluster
prometheus\tp_prometheus_1\t127.0.0.1:9090->9090/tcp\tp_cluster
"""
NODE = Container("node-1", "p_node-1_1", 7001, ("p_cluster", "q"))
AS_ROOT = "docker exec --privileged --user 0 p_node-1_1"


def test_containers() -> None:
    first, second, sentinel = parse_containers(PS)
    assert first == NODE
    assert (second.port, second.is_sentinel) == (7002, False)
    assert (sentinel.name, sentinel.port, sentinel.is_sentinel) == ("p_sentinel-1_1", 26379, True)
    assert "label=com.docker.compose.project=shop" in list_command("shop")
    assert "label=com.docker.compose.project" in list_command("")


@pytest.mark.parametrize(
    ("kind", "begin", "end"),
    [
        ("kill", ["docker kill --signal KILL p_node-1_1"], ["docker start p_node-1_1"]),
        ("stop", ["docker pause p_node-1_1"], ["docker unpause p_node-1_1"]),
        (
            "partition",
            [f"docker network disconnect {net} p_node-1_1" for net in ("p_cluster", "q")],
            [
                f"docker network connect --alias node-1 {net} p_node-1_1"
                for net in ("p_cluster", "q")
            ],
        ),
        (
            "slow",
            [f"{AS_ROOT} tc qdisc add dev eth0 root netem delay 150ms 50ms distribution normal"],
            [f"{AS_ROOT} tc qdisc del dev eth0 root"],
        ),
        (
            "full",
            [
                "docker exec p_node-1_1 sh -c dd if=/dev/zero of=/data/chaos.fill bs=1M; true",
            ],
            ["docker exec p_node-1_1 rm -f /data/chaos.fill"],
        ),
        (
            "clock",
            ['docker exec p_node-1_1 sh -c echo 3600 > "$SENTRIO_CLOCK_SHIFT"'],
            ['docker exec p_node-1_1 sh -c rm -f "$SENTRIO_CLOCK_SHIFT"'],
        ),
    ],
)
def test_commands_for_docker(kind: str, begin: list[str], end: list[str]) -> None:
    assert [" ".join(words) for words in begin_commands(kind, NODE)] == begin
    assert [" ".join(words) for words in end_commands(kind, NODE)] == end


def test_unsupported_docker_fault_fails() -> None:
    with pytest.raises(Failed):
        begin_commands("flood", NODE)


def test_sizes_of_disks() -> None:
    head = "Filesystem 1024-blocks Used Available Capacity Mounted on\n"
    assert parse_disk(f"{head}tmpfs 262144 4 262140 1% /data\n") == 256 << 20
    for text in ("", head, "df: /data: no such file"):
        with pytest.raises(Failed):
            parse_disk(text)


async def test_a_compose_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Uses a fake `docker` that only records its arguments."""
    requests = tmp_path / "requests"
    (tmp_path / "ps").write_text(PS)
    docker = tmp_path / "docker"
    docker.write_text(
        f"""#!/bin/sh
case "$1 $3" in
    "ps "*) cat {tmp_path}/ps ;;
    "exec df") printf 'header\\noverlay 99999999 1 1 1%% /data\\n' ;;
    "exec sh" | "exec printenv") exit 127 ;;
    *) echo "$@" >> {requests} ;;
esac
"""
    )
    docker.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    target = ComposeTarget("")
    await target.find()
    assert target.size == ClusterSize(1, 1, 1)
    assert target.entries == [Address("127.0.0.1", 7001), Address("127.0.0.1", 7002)]
    assert target.sentinels == [Address("127.0.0.1", 26379)]
    assert target.router == Address("127.0.0.1", 6379)
    unsupported = await target.find_unsupported(KINDS)
    assert set(unsupported) == {"slow", "full", "clock"}
    assert "iproute2" in unsupported["slow"]
    assert "larger than 1 GiB" in unsupported["full"]
    await target.begin("kill", Address("127.0.0.1", 26379))
    await target.end("kill", Address("127.0.0.1", 26379))
    assert requests.read_text().splitlines() == [
        "kill --signal KILL p_sentinel-1_1",
        "start p_sentinel-1_1",
    ]
    with pytest.raises(Failed):
        await target.begin("kill", Address("127.0.0.1", 7003))
    (tmp_path / "ps").write_text(PS + PS)
    with pytest.raises(Refused, match="several"):
        await target.find()
    (tmp_path / "ps").write_text("")
    with pytest.raises(Refused):
        await target.find()


def test_partition_commands_drop_traffic_with_iptables() -> None:
    assert [" ".join(words) for words in partition_commands([7001])] == [
        f"iptables -w -F {CHAIN}",
        f"iptables -w -A {CHAIN} -p tcp --dport 7001 -j DROP",
        f"iptables -w -A {CHAIN} -p tcp --sport 7001 -j DROP",
    ]
    assert len(partition_commands([7001, 17001])) == 5
    assert len(partition_commands([])) == 1
    chance = "-m statistic --mode random --probability 0.2"
    assert [" ".join(words) for words in partition_commands([], [7002])][1:] == [
        f"iptables -w -A {CHAIN} -p tcp --dport 7002 {chance} -j DROP",
        f"iptables -w -A {CHAIN} -p tcp --sport 7002 {chance} -j DROP",
    ]


def test_slow_commands_delay_traffic_with_tc() -> None:
    assert slow_commands([]) == []
    lines = [" ".join(words) for words in slow_commands([7001, 17001])]
    assert lines[0].startswith("tc qdisc add dev lo root handle 1: prio bands 4 priomap 0 0")
    assert lines[1].startswith("tc qdisc add dev lo parent 1:4 handle 40: netem delay 150ms")
    assert len(lines) == 6
    assert lines[2].endswith("u32 match ip dport 7001 0xffff flowid 1:4")
    assert lines[5].endswith("u32 match ip sport 17001 0xffff flowid 1:4")


def make_folder(folder: Path) -> Path:
    """Fill a folder as `sentrio up` does, and return it."""
    plan = {"shards": 3, "replicas": 1, "port": 7000}
    (folder / PLAN_NAME).write_text(json.dumps(plan))
    for port in (27000, 27001, 27002):
        (folder / f"sentinel-{port}").mkdir()
    (folder / "7001").mkdir()
    return folder


def test_folder_without_a_cluster_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Refused):
        LocalTarget(tmp_path)


@pytest.fixture
async def nodes(tmp_path: Path, nursery: trio.Nursery) -> AsyncIterator[list[ManagedProcess]]:
    """The nodes of a supervisor that serves the folder's control socket. The test adds them."""
    supervisor = ClusterSupervisor(
        ClusterPlan(3, 1, 7000), HeldFolder(tmp_path), ExitStack(), print
    )
    server = ControlServer(ControlHandlers(supervisor).handlers)

    async def reap() -> None:
        while True:
            supervisor.poll()
            await trio.sleep(0.01)

    with listen(tmp_path) as listener:
        nursery.start_soon(server.accept, trio.socket.from_stdlib_socket(listener))
        nursery.start_soon(reap)
        try:
            yield supervisor.nodes
        finally:
            await stop(supervisor.nodes)


async def test_the_supervisor_signals_its_processes(
    tmp_path: Path, nodes: list[ManagedProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sentrio.cluster.operator.chaos.processes.IS_LINUX", False)
    target = LocalTarget(make_folder(tmp_path))
    assert target.size == ClusterSize(3, 1, 3)
    assert len(target.entries) == 6
    assert [address.port for address in target.sentinels] == [27000, 27001, 27002]
    assert set(KINDS) - set(await target.find_unsupported(KINDS)) == {"kill", "stop"}
    process = start(["sleep", "600"], tmp_path / "7001", Address("127.0.0.1", 7001))
    nodes.append(process)
    for act, is_paused in ((target.begin, True), (target.end, False)):
        await act("stop", Address("127.0.0.1", 7001))
        assert process.is_paused == is_paused
    await target.begin("kill", Address("127.0.0.1", 7001))
    assert process.ended == "killed by SIGKILL"
    with pytest.raises(Failed, match="not running"):
        await target.begin("kill", Address("127.0.0.1", 7001))
    await target.end("kill", Address("127.0.0.1", 7001))
    assert process.is_alive


@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
async def test_full_fault_makes_writes_fail_on_a_large_disk(
    tmp_path: Path, nodes: list[ManagedProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sentrio.cluster.operator.chaos.processes.EXIT_TIMEOUT_SECONDS", 0.0)
    target = LocalTarget(make_folder(tmp_path))
    home = tmp_path / "7001"
    write = """
import time
while True:
    try:
        open("file", "wb", 0).write(b"full")
    except OSError:
        open("refused", "w").close()
    time.sleep(0.01)
"""
    nodes.append(start([sys.executable, "-c", write], home, Address("127.0.0.1", 7001)))
    for _ in range(2):
        with trio.fail_after(scale_timeout(10)):
            while not (home / "file").exists() or not (home / "file").read_text():  # noqa: ASYNC110
                await trio.sleep(0.01)
            await target.begin("full", Address("127.0.0.1", 7001))
            while not (home / "refused").exists():  # noqa: ASYNC110
                await trio.sleep(0.01)
        await target.end("full", Address("127.0.0.1", 7001))
        (home / "refused").unlink()


async def test_clock_fault_shifts_and_restores_the_clock(
    tmp_path: Path, nodes: list[ManagedProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    target = LocalTarget(make_folder(tmp_path))
    assert SHIFT_VARIABLE in (await target.find_unsupported(["clock"]))["clock"]
    monkeypatch.setenv(SHIFT_VARIABLE, "clock")
    assert await target.find_unsupported(["clock"]) == {}
    for port, name in ((7001, "7001"), (27002, "sentinel-27002")):
        nodes.append(start(["sleep", "600"], tmp_path / name, Address("127.0.0.1", port)))
        await target.begin("clock", Address("127.0.0.1", port))
        assert float((tmp_path / name / "clock").read_text()) == 3600
        await target.end("clock", Address("127.0.0.1", port))
        assert not (tmp_path / name / "clock").exists()


def test_ordinary_or_missing_folder_is_not_a_small_disk(tmp_path: Path) -> None:
    assert not is_small_disk(tmp_path)
    assert not is_small_disk(tmp_path / "missing")
