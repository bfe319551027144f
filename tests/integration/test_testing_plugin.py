"""The pytest plugin, in the projects of others."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable

import psutil
import pytest

from sentrio.testing import wait_until
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.plugins.suites import long
from tests.support.deployments.servers import PACKAGES

PLUGIN = "sentrio.testing.plugin"
LIMIT = 100.0

RunProject = Callable[..., pytest.RunResult]


@pytest.fixture
def run_project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> RunProject:
    """Return a function that runs the tests of a new project, which contains only them."""
    for name, value in dict(os.environ).items():
        monkeypatch.setenv(name, value)

    def run(tests: str, *arguments: str) -> pytest.RunResult:
        pytester.makepyfile(tests)
        # An installed package has told pytest of its plugin.
        load = ["-p", PLUGIN] if PACKAGES is None else []
        return pytester.runpytest_subprocess(*load, *arguments, timeout=LIMIT)

    return run


@pytest.mark.long
def test_fixtures_work_without_configuration(run_project: RunProject) -> None:
    run_project(
        """
        class Shop:
            def __init__(self, client):
                self.client = client

            def order(self, name):
                self.client.set(name, "paid")

        def test_checkout_survives_a_failover(sentrio_cluster):
            shop = Shop(sentrio_cluster.client())
            with sentrio_cluster.master_of("order:1").killed():
                shop.order("order:1")
            assert sentrio_cluster.client().get("order:1") == b"paid"
        """
    ).assert_outcomes(passed=1)


@pytest.mark.long
def test_each_test_gets_empty_servers(run_project: RunProject) -> None:
    run_project(
        """
        import pytest

        @pytest.fixture(params=["server", "sentinels", "cluster"])
        def shared(request):
            return request.getfixturevalue(f"sentrio_{request.param}")

        pids = {}

        @pytest.mark.parametrize("time", range(3))
        def test_it(shared, time):
            client = shared.client()
            assert client.dbsize() == 0
            client.set("key", "value")
            pids.setdefault(type(shared), set()).add(shared.nodes[0].pid)

        def test_the_processes_are_the_same():
            assert [len(each) for each in pids.values()] == [1, 1, 1]
        """
    ).assert_outcomes(passed=10)


@pytest.mark.long
def test_broken_fixtures_are_repaired_for_the_next_test(run_project: RunProject) -> None:
    run_project(
        """
        import shutil

        def test_one(sentrio_server):
            sentrio_server.client().shutdown()

        def test_two(sentrio_server):
            sentrio_server.client().set("key", "value")
            sentrio_server.killed().begin()
            # The server cannot start with this.
            for path in sentrio_server.nodes[0].folder.glob("appendonlydir/*.manifest"):
                path.write_text("broken")

        def test_three(sentrio_server):
            assert sentrio_server.client().dbsize() == 0
            sentrio_server.paused().begin()

        def test_four(sentrio_server):
            assert sentrio_server.client().dbsize() == 0
            sentrio_server.cut_off().begin()

        def test_five(sentrio_server):
            assert sentrio_server.client().dbsize() == 0
        """
    ).assert_outcomes(passed=5)


@pytest.mark.long
def test_factories_start_what_a_test_needs(run_project: RunProject) -> None:
    run_project(
        """
        def test_server(start_sentrio_server):
            server = start_sentrio_server(directives={"maxmemory": "10mb"}, password="secret")
            assert server.client().config_get("maxmemory") == {"maxmemory": str(10 << 20)}

        def test_sentinels(start_sentrio_sentinels):
            shop = start_sentrio_sentinels(replicas=1, sentinels=1, password="secret")
            assert len(shop.replicas) == len(shop.sentinels) == 1
            assert shop.client().ping()

        def test_cluster(start_sentrio_cluster):
            cluster = start_sentrio_cluster(shards=2, replicas=0, sentinels=0, password="secret")
            assert len(cluster.masters) == len(cluster.nodes) == 2
            assert cluster.client().ping()
        """
    ).assert_outcomes(passed=3)


@pytest.mark.long
def test_a_failed_test_shows_the_logs_of_its_servers(run_project: RunProject) -> None:
    result = run_project(
        """
        def test_before(sentrio_server):
            sentrio_server.client().execute_command("DEBUG", "LOG", "earlier words")

        def test_it(sentrio_server, start_sentrio_cluster):
            cluster = start_sentrio_cluster(shards=1, replicas=1, sentinels=1)
            for number, node in enumerate(cluster.nodes):
                node.client().execute_command("DEBUG", "LOG", f"words {number}")
            cluster.nodes[1].killed().begin()
            assert False
        """
    )
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(
        [
            "*log of node-2 on port *, which ended with -9*",
            "*words 1*",
            "*log of node-1 on port *, which runs*",
            "*words 0*",
        ]
    )
    result.stdout.no_fnmatch_line("*earlier words*")


@pytest.mark.long
def test_three_workers_have_servers_of_their_own(run_project: RunProject) -> None:
    run_project(
        """
        import pytest

        @pytest.mark.parametrize("number", range(12))
        def test_it(sentrio_server, start_sentrio_cluster, number):
            client = sentrio_server.client()
            for _ in range(100):
                client.incr("number")
            assert client.get("number") == b"100"
            if number < 3:
                cluster = start_sentrio_cluster(shards=1, replicas=1, sentinels=0)
                assert cluster.client().dbsize() == 0
        """,
        *("-n", "3", "--dist=load"),
    ).assert_outcomes(passed=12)


@pytest.mark.long
@pytest.mark.parametrize(
    "end",
    [
        "os.kill(os.getpid(), signal.SIGKILL)",
        # A fork of the tests has the same connection to the fork server.
        "os.fork() and os.kill(os.getpid(), signal.SIGKILL); time.sleep(5)",
        "os._exit(0)",
        "pass",
    ],
    ids=["killed", "killed after a fork", "ended", "done"],
)
def test_no_process_is_left(run_project: RunProject, pytester: pytest.Pytester, end: str) -> None:
    run_project(
        f"""
        import os, signal, time
        from pathlib import Path
        from sentrio.testing.launcher import get_launcher

        def test_it(sentrio_server, start_sentrio_sentinels):
            shop = start_sentrio_sentinels(replicas=1, sentinels=1)
            nodes = [*sentrio_server.nodes, *shop.nodes, *shop.sentinels]
            launcher = get_launcher()
            folders = [str(launcher.folder), str(Path(launcher.proxy.address).parent)]
            pids = [launcher.pid, launcher.proxy.pid, *(node.pid for node in nodes)]
            Path("pids").write_text(" ".join(map(str, pids)))
            Path("folders").write_text(" ".join(folders))
            nodes[0].paused().begin()  # a stopped process must end, too
            {end}
        """
    )
    pids = [int(word) for word in (pytester.path / "pids").read_text().split()]
    assert len(pids) == 6
    folders = (pytester.path / "folders").read_text().split()
    wait_until(lambda: not any(map(psutil.pid_exists, pids)), "the end of all servers")
    wait_until(lambda: not any(map(os.path.exists, folders)), "the removal of their folders")


@pytest.mark.long
@pytest.mark.parametrize("find", [require_oracle, long(require_newest), require_valkey])
def test_real_engines(run_project: RunProject, find: Callable[[], list[str]]) -> None:
    """The same test runs with our node (above) and with real ones."""
    run_project(
        """
        import pytest
        from redis.exceptions import ResponseError

        def test_server(sentrio_server):
            assert "Sentrio" not in sentrio_server.log
            client = sentrio_server.client()
            with sentrio_server.full_disk():
                with pytest.raises(ResponseError, match="MISCONF"):
                    while True:
                        client.set("key", "value")
            client.set("key", "value")

        def test_cluster(sentrio_cluster):
            client = sentrio_cluster.client()
            with sentrio_cluster.master_of("order:1").killed():
                client.set("order:1", "paid")
            assert client.get("order:1") == b"paid"
        """,
        *("--sentrio-engine", find()[0]),
    ).assert_outcomes(passed=2)


@pytest.mark.long
def test_the_engine_in_the_configuration_file(
    run_project: RunProject, pytester: pytest.Pytester
) -> None:
    pytester.makeini("[pytest]\nsentrio_engine = embedded")
    run_project(
        """
        import os

        def test_it(sentrio_server):
            assert sentrio_server.pid == os.getpid()
        """
    ).assert_outcomes(passed=1)


def test_plugin_imports_no_server_or_client_modules() -> None:
    """The plugin imports neither the program nor a client library."""
    program = f"""
import sys, pytest
before = set(sys.modules)
import {PLUGIN}
print(*sorted(set(sys.modules) - before))
"""
    done = subprocess.run(
        [sys.executable, "-c", program],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert done.stdout.split() == ["sentrio", "sentrio.testing", PLUGIN]
