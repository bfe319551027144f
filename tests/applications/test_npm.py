"""Libraries for Node.js. What they do is in the scripts beside this file."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.testing import free_port
from tests.applications.catalogue import BULLMQ, IOREDIS, REDLOCK, uses
from tests.applications.programs import RunScript, RunScriptOn
from tests.applications.target import Target
from tests.conftest import StartServer
from tests.support.deployments.clusters import make_cluster
from tests.support.deployments.servers import node_command
from tests.support.machines.certificates import Certificates


@pytest.mark.long_except("sentrio-router", "sentrio-cluster")
@uses(
    BULLMQ,
    "runs jobs, some with a delay, repeats one that fails, and runs the stalled job of a killed "
    "worker again",
)
def test_bullmq(run_script: RunScript) -> None:
    run_script("bullmq.js")


@uses(IOREDIS, "calls scripts as commands (`defineCommand`), also in pipelines and transactions")
def test_ioredis(run_script: RunScript) -> None:
    run_script("ioredis.js")


@uses(IOREDIS, "keeps a cache right with the messages of `CLIENT TRACKING`")
def test_caching(run_script: RunScript) -> None:
    run_script("caching.js")


@uses(REDLOCK, "lets clients into a lock one at a time, extends it, and loses it after its timeout")
def test_redlock(run_script: RunScript) -> None:
    run_script("redlock.js")


def test_ioredis_over_tls(
    run_script_on: RunScriptOn, start_node: StartServer, tmp_path: Path
) -> None:
    certificates = Certificates(tmp_path / "certificates")
    port = free_port()
    target = Target([start_node(*certificates.directives(port))], port)
    run_script_on(target, "ioredis.js", CERTIFICATES=str(certificates.folder))


@pytest.mark.long
def test_ioredis_in_a_cluster_over_tls(run_script_on: RunScriptOn, tmp_path: Path) -> None:
    certificates = Certificates(tmp_path / "certificates")
    ports = [free_port() for _ in range(3)]
    with make_cluster(()) as cluster:
        for port in ports:
            cluster.add(node_command(), *certificates.directives(port), "--tls-cluster", "yes")
        target = Target(cluster.form(len(ports)).nodes, ports[0])
        run_script_on(target, "ioredis.js", CERTIFICATES=str(certificates.folder))
