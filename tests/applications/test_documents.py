"""Libraries that need JSON and search, on one node and behind a router across a killed master."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from sentrio.testing import Cluster, RouterProcess, scale_timeout, wait_until
from tests.applications.catalogue import LANGCHAIN, LANGGRAPH, REDIS_OM, REDISVL, uses
from tests.applications.packages import ISOLATED
from tests.applications.programs import Programs
from tests.applications.target import Target

# The first test installs the libraries, which takes too long for CI.
pytestmark = [pytest.mark.long, pytest.mark.timeout(scale_timeout(600))]

Run = Callable[[str], None]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shared_router(cluster: Cluster) -> RouterProcess:
    """In this file, the fixture ``target`` routes to a cluster that survives a failure."""
    return cluster.router


@pytest.fixture
def run(
    request: pytest.FixtureRequest, isolated_python: Path, target: Target, programs: Programs
) -> Run:
    """Return a function that runs a program for some rounds, and asserts that it succeeds."""
    server = target.servers[0]

    def run_program(name: str) -> None:
        program = programs.start(str(isolated_python), str(ISOLATED / name), target.url)

        def count_rounds() -> int:
            return int(server.call("GET", "rounds") or 0)

        def wait_for_rounds() -> None:
            goal = count_rounds() + 3
            wait_until(lambda: program.has_ended or count_rounds() >= goal, "three rounds", 90)

        wait_for_rounds()
        if isinstance(server, RouterProcess):
            with request.getfixturevalue("cluster").master_of(name).killed():
                wait_for_rounds()
        server.call("SET", "stop", 1)
        program.wait(60)

    return run_program


@uses(REDISVL, "answers similar prompts from its semantic cache, with and without a filter")
def test_redisvl(run: Run) -> None:
    run("use_redisvl.py")


@uses(
    LANGGRAPH, "resumes an interrupted graph from a checkpoint, and searches its store by meaning"
)
def test_langgraph(run: Run) -> None:
    run("use_langgraph.py")


@uses(LANGCHAIN, "finds similar documents in a vector store, and keeps a chat history")
def test_langchain(run: Run) -> None:
    run("use_langchain.py")


@uses(REDIS_OM, "saves, queries, sorts and updates JSON and hash models")
def test_redis_om(run: Run) -> None:
    run("use_redis_om.py")
