"""`sentrio top`: the live view of clusters and of masters with replicas and sentinels."""

from __future__ import annotations

import json
import os
import pty
import signal
import subprocess
import termios
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import trio

from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.cluster.operator.observer.survey import Cause, FailoverEvent, LogEvent, Survey
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import SENTRIO, Cluster, ClusterNode, Sentinels, ServerProcess, scale_timeout
from tests.conftest import require_oracle
from tests.support.deployments.clusters import nodes_running, run_tool, wait_until_up
from tests.support.deployments.sentinels import start_monitored
from tests.support.deployments.servers import node_command
from tests.support.operator.reports import read_json

LIMIT = 60.0
LEAVE_SCREEN = b"\x1b[?1049l"
SHOW_CURSOR = b"\x1b[?25h"


def run_top(*words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run the command without a terminal."""
    return subprocess.run(
        [*SENTRIO, "top", *words],
        capture_output=True,
        text=True,
        env={**os.environ, **variables},
        timeout=scale_timeout(LIMIT),
        check=False,
    )


@pytest.fixture(scope="module", params=["redis", "ours"])
def cluster(request: pytest.FixtureRequest) -> Iterator[list[ClusterNode]]:
    """Three masters with one replica each."""
    command = {"redis": require_oracle, "ours": node_command}[request.param]()
    with nodes_running(command, 6) as nodes:
        outcome = run_tool("create", *(node.endpoint for node in nodes), "--replicas", "1", "--yes")
        assert outcome.code == 0, outcome
        wait_until_up(nodes)
        for node in nodes[3:]:
            node.wait_until_synchronized()
        yield nodes


@pytest.mark.long_except("ours")
def test_state_is_printed_once_without_a_terminal(cluster: Sequence[ClusterNode]) -> None:
    outcome = run_top(str(cluster[5].port), COLUMNS="80")
    assert outcome.returncode == 0, outcome
    lines = outcome.stdout.splitlines()
    assert "cluster  3 masters, 3 replicas" in lines[0]
    assert max(map(len, lines)) <= 80
    assert all(any(node.endpoint in line for line in lines) for node in cluster)
    masters = [line for line in lines if "━" in line]
    assert len(masters) == 3


@pytest.mark.quick("ours")
@pytest.mark.long_except("ours")
def test_json(cluster: Sequence[ClusterNode]) -> None:
    document = read_json("top", cluster[0].endpoint)
    assert document["cluster"] is True
    roles = [node["role"] for node in document["nodes"]]
    assert roles == ["master", "replica"] * 3
    assert document["nodes"][0]["slots"][0][0] == 0
    assert document["nodes"][1]["master"] == document["nodes"][0]["address"]


async def test_a_single_survey_waits_for_a_slow_server(node: ServerProcess) -> None:
    entry = Address(*node.address)
    observer = DeploymentObserver(SystemNetwork(), [entry], Credentials(), scale_timeout(LIMIT))

    async def resume_once_shown_as_silent() -> None:
        await observer.has_surveyed.wait()
        node.resume()

    node.pause()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(resume_once_shown_as_silent)
        survey = await observe_once(observer)
    assert [server.state for server in survey.all()] == ["ok"]


def observe(entry: ServerProcess, act: Any, is_done: Any) -> tuple[Survey, list[LogEvent]]:
    """Observe servers until a condition holds for the survey.

    Call ``act`` with the first survey that has all servers.
    """
    events: list[LogEvent] = []
    pending = [act]

    async def run() -> Survey:
        network = SystemNetwork()
        observer = DeploymentObserver(network, [Address(*entry.address)], Credentials(), 5.0)
        with trio.fail_after(scale_timeout(LIMIT)), trio.CancelScope() as scope:

            def examine(survey: Survey) -> None:
                is_well = all(node.state == "ok" for node in survey.all())
                if pending and is_well and len(survey.nodes) > 2:
                    pending.pop()(survey)
                elif not pending and is_done(survey):
                    scope.cancel()

            await observer.run(examine, events.append)
        return observer.survey

    return trio.run(run), events


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_failover_of_a_cluster_is_measured(cluster: Sequence[ClusterNode], number: int) -> None:
    by_port = {node.port: node for node in cluster}
    victims: list[ClusterNode] = []

    def fail(survey: Survey) -> None:
        victims.append(by_port[survey.masters[-1].address.port])
        os.kill(victims[0].pid, number)

    try:
        entry = next(node for node in cluster if node.view().own.is_master)
        survey, events = observe(entry, fail, lambda survey: survey.failovers)
    finally:
        victims[0].kill()
        victims[0].start()
        wait_until_up(cluster)
        victims[0].wait_until_synchronized()
    (failover,) = survey.failovers
    assert failover.old == victims[0].endpoint
    assert failover.cause is (Cause.EXITED if number == signal.SIGKILL else Cause.UNRESPONSIVE)
    # A cluster waits for its node timeout before it replaces a master.
    assert failover.seconds is not None
    assert 1.0 < failover.seconds < scale_timeout(LIMIT)
    texts = [event.text for event in events]
    state = "down" if number == signal.SIGKILL else "no answer"
    assert any(victims[0].endpoint in text and text.endswith(state) for text in texts), texts


@pytest.fixture(scope="module")
def guarded() -> Iterator[Sentinels]:
    """A master with two replicas and three sentinels."""
    with ExitStack() as stack:
        yield start_monitored(
            stack, ["redis"] * 3, ["redis"] * 3, down_after_ms=1000, failover_timeout_ms=20_000
        )


@pytest.mark.long
def test_sentinels_are_found(guarded: Sentinels) -> None:
    for entry in (guarded.nodes[1], guarded.sentinels[0]):
        document = read_json("top", str(entry.port))
        assert document["cluster"] is False
        found = {(node["role"], node["address"]) for node in document["nodes"]}
        addresses = [f"127.0.0.1:{server.port}" for server in guarded.nodes]
        sentinels = {("sentinel", f"127.0.0.1:{each.port}") for each in guarded.sentinels}
        replicas = {("replica", address) for address in addresses[1:]}
        assert found == {("master", addresses[0]), *replicas, *sentinels}


@pytest.mark.long
def test_sentinels_are_found_from_a_replica_of_a_cluster() -> None:
    with Cluster(shards=1, replicas=1, sentinels=1) as cluster:
        found = read_json("top", str(cluster.replicas[0].port))["nodes"]
        assert sorted(node["role"] for node in found) == ["master", "replica", "sentinel"]


@pytest.mark.long
def test_failover_by_sentinels_is_measured(guarded: Sentinels) -> None:
    master = guarded.nodes[0]

    def is_done(survey: Survey) -> bool:
        return bool(survey.failovers)

    survey, _ = observe(guarded.nodes[1], lambda _: master.kill(), is_done)
    failover: FailoverEvent = survey.failovers[0]
    assert failover.old == f"127.0.0.1:{master.port}"
    assert failover.seconds is not None
    assert failover.seconds >= 1.0


@pytest.mark.long
def test_errors_name_the_remedy(cluster: Sequence[ClusterNode]) -> None:
    closed = run_top("127.0.0.1:1")
    assert (closed.returncode, closed.stderr) == (3, "Error: 127.0.0.1:1: Connection refused\n")
    assert run_top("nowhere").returncode == 2
    with ServerProcess(require_oracle(), "--requirepass", "secret") as locked:
        refused = run_top(str(locked.port))
        assert refused.returncode == 3
        assert "set SENTRIO_AUTH" in refused.stderr
        assert run_top(str(locked.port), SENTRIO_AUTH="secret").returncode == 0


@pytest.mark.long_except("ours-q")
@pytest.mark.parametrize("end", [b"q", b"\x03", signal.SIGTERM])
def test_terminal_is_left_clean(cluster: Sequence[ClusterNode], end: bytes | int) -> None:
    terminal, far_end = pty.openpty()
    before = termios.tcgetattr(far_end)
    process = subprocess.Popen(
        [*SENTRIO, "top", str(cluster[0].port)],
        stdin=far_end,
        stdout=far_end,
        stderr=far_end,
        env={**os.environ, "TERM": "xterm-256color", "COLUMNS": "80", "LINES": "24"},
    )
    output = b""
    try:
        while b"Healthy" not in output:
            output += os.read(terminal, 65536)
        if isinstance(end, bytes):
            os.write(terminal, end)
        else:
            process.send_signal(end)
        while LEAVE_SCREEN not in output or SHOW_CURSOR not in output.split(LEAVE_SCREEN)[-1]:
            output += os.read(terminal, 65536)
        assert process.wait(scale_timeout(LIMIT)) == 0
        assert termios.tcgetattr(far_end) == before
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
        os.close(terminal)
        os.close(far_end)


@pytest.mark.long
def test_a_cluster_of_up_that_is_not_running_is_named(tmp_path: Path) -> None:
    """Another server may have its port by now."""
    folder = tmp_path / "sentrio-cluster"
    folder.mkdir()
    (folder / "up.json").write_text(json.dumps({"shards": 1, "replicas": 0, "port": 7000}))
    done = subprocess.run([*SENTRIO, "top"], cwd=tmp_path, capture_output=True, check=False)
    assert (done.returncode, b"is not running" in done.stderr) == (3, True), done.stderr
