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
    """Register the pytest options that choose the engine and the modules to load."""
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

        # List the newest servers first, so that the shared servers come last.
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
    """An empty server (`sentrio.testing.Server`). All tests share the same process.

    Example::

        def test_greeting(sentrio_server):
            assert sentrio_server.client().set("greeting", "hello")
    """
    from sentrio.testing import Server

    with _sentrio_pool.acquire(Server) as server:
        yield server


@pytest.fixture
def sentrio_sentinels(_sentrio_pool: FixturePool) -> Iterator[Sentinels]:
    """An empty master with two replicas and three sentinels (`sentrio.testing.Sentinels`).

    Example::

        def test_failover(sentrio_sentinels):
            client = sentrio_sentinels.client()
            with sentrio_sentinels.master.killed():
                client.set("greeting", "hello")
    """
    from sentrio.testing import Sentinels

    with _sentrio_pool.acquire(Sentinels) as sentinels:
        yield sentinels


@pytest.fixture
def sentrio_cluster(_sentrio_pool: FixturePool) -> Iterator[Cluster]:
    """An empty cluster (`sentrio.testing.Cluster`) that is reset between tests.

    It has three masters with one replica each, and three sentinels.

    Example::

        def test_failover(sentrio_cluster):
            client = sentrio_cluster.client()
            with sentrio_cluster.master_of("order:1").killed():
                client.set("order:1", "paid")
    """
    from sentrio.testing import Cluster

    with _sentrio_pool.acquire(Cluster) as cluster:
        yield cluster


@pytest.fixture
def start_sentrio_server(_sentrio_pool: FixturePool) -> Iterator[Callable[..., Server]]:
    """A function that starts a server for this test alone.

    The function takes the keyword arguments of `sentrio.testing.Server`, such as ``directives``,
    ``password``, ``tls`` and ``engine``. It raises StartFailed if the server does not start.

    Example::

        def test_eviction(start_sentrio_server):
            server = start_sentrio_server(directives={"maxmemory": "10mb"})
    """
    from sentrio.testing import Server

    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Server(**options))


@pytest.fixture
def start_sentrio_sentinels(_sentrio_pool: FixturePool) -> Iterator[Callable[..., Sentinels]]:
    """A function that starts a master, replicas and sentinels for this test alone.

    The function takes the keyword arguments of `sentrio.testing.Sentinels`, such as ``replicas``
    and ``sentinels``. It raises StartFailed or NotHealthy if the servers do not come up.

    Example::

        def test_one_replica(start_sentrio_sentinels):
            shop = start_sentrio_sentinels(replicas=1)
    """
    from sentrio.testing import Sentinels

    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Sentinels(**options))


@pytest.fixture
def start_sentrio_cluster(_sentrio_pool: FixturePool) -> Iterator[Callable[..., Cluster]]:
    """A function that starts a cluster for this test alone.

    The function takes the keyword arguments of `sentrio.testing.Cluster`, such as ``shards`` and
    ``replicas``. It raises StartFailed or NotHealthy if the cluster does not come up.

    Example::

        def test_five_shards(start_sentrio_cluster):
            cluster = start_sentrio_cluster(shards=5)
    """
    from sentrio.testing import Cluster

    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Cluster(**options))
