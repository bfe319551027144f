"""The pytest plugin: the fixtures that `docs/how-to/testing.md` describes.

pytest imports this module in every project where Sentrio is installed. So it imports the rest only
when a test uses a fixture.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from sentrio.testing import Cluster, Sentinels, Server
    from sentrio.testing.pool import FixturePool

_PROCESS_MODULE = "sentrio.testing.process"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the choice of the engine and of modules."""
    text = "what runs the data servers of Sentrio's fixtures: sentrio, embedded (in the process of "
    text += "the tests), or the name or path of a redis-server or valkey-server"
    parser.getgroup("sentrio").addoption("--sentrio-engine", metavar="PROGRAM", help=text)
    parser.addini("sentrio_engine", text, default="")
    text = "the modules that Sentrio's shared fixtures load: files, or names of packages"
    parser.addini("sentrio_modules", text, type="args")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the logs of a failed test's servers to its report."""
    report = yield
    if report.failed and _PROCESS_MODULE in sys.modules:
        from sentrio.testing.process import launched, list_logs

        # Shared servers were launched first, and come last.
        report.sections += list_logs(server for server in launched[::-1] if server.is_reported)
    return report


@pytest.fixture(scope="session")
def _sentrio_pool(pytestconfig: pytest.Config) -> Iterator[FixturePool]:
    from sentrio.node.config.modules import resolve_module
    from sentrio.testing.pool import FixturePool
    from sentrio.testing.programs import set_default_engine

    engine = pytestconfig.getoption("sentrio_engine") or pytestconfig.getini("sentrio_engine")
    if engine:
        set_default_engine(engine)
    root = str(pytestconfig.rootpath)
    modules = [resolve_module(each, root) for each in pytestconfig.getini("sentrio_modules")]
    pool = FixturePool({"loadmodule": modules} if modules else None)
    yield pool
    pool.close()


@pytest.fixture
def sentrio_server(_sentrio_pool: FixturePool) -> Iterator[Server]:
    """An empty server (`sentrio.testing.Server`), the same process for all tests."""
    from sentrio.testing import Server

    with _sentrio_pool.acquire(Server) as server:
        yield server


@pytest.fixture
def sentrio_sentinels(_sentrio_pool: FixturePool) -> Iterator[Sentinels]:
    """An empty master with two replicas and three sentinels (`sentrio.testing.Sentinels`)."""
    from sentrio.testing import Sentinels

    with _sentrio_pool.acquire(Sentinels) as sentinels:
        yield sentinels


@pytest.fixture
def sentrio_cluster(_sentrio_pool: FixturePool) -> Iterator[Cluster]:
    """An empty cluster of three masters with a replica each, and three sentinels
    (`sentrio.testing.Cluster`).
    """
    from sentrio.testing import Cluster

    with _sentrio_pool.acquire(Cluster) as cluster:
        yield cluster


@pytest.fixture
def start_sentrio_server(_sentrio_pool: FixturePool) -> Iterator[Callable[..., Server]]:
    """A function that starts a server for this test alone.

    Its arguments are those of `sentrio.testing.Server`: ``directives``, ``password``,
    ``tls``, ``engine``.
    """
    from sentrio.testing import Server

    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Server(**options))


@pytest.fixture
def start_sentrio_sentinels(_sentrio_pool: FixturePool) -> Iterator[Callable[..., Sentinels]]:
    """A function that starts a master, replicas and sentinels for this test alone.

    Its arguments are those of `sentrio.testing.Sentinels`: ``replicas``, ``sentinels`` ...
    """
    from sentrio.testing import Sentinels

    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Sentinels(**options))


@pytest.fixture
def start_sentrio_cluster(_sentrio_pool: FixturePool) -> Iterator[Callable[..., Cluster]]:
    """A function that starts a cluster for this test alone.

    Its arguments are those of `sentrio.testing.Cluster`: ``shards``, ``replicas`` ...
    """
    from sentrio.testing import Cluster

    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Cluster(**options))
