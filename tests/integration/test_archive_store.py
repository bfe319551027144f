"""An archive in a real object store, which is also down or slow."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psutil
import pytest

from sentrio.cluster.operator.archive.spool import MAX_WAITING_SEGMENTS, SEGMENT_BYTES
from sentrio.cluster.operator.archive.times import format_time, read_clock
from sentrio.testing import ServerProcess, scale_timeout, wait_until
from sentrio.testing.programs import SENTRIO
from sentrio.testing.proxy import ProxiedPort, Proxy
from tests.conftest import require_fetched
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.deployments.servers import node_command
from tests.support.operator.archives import Archive, stop
from tests.support.operator.backups import expect
from tests.tools import seaweed

pytestmark = pytest.mark.long

MEGABYTE: Final = 1 << 20
MAX_GROWTH_BYTES: Final = 80 * MEGABYTE


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    require_fetched(seaweed.fetch_program())
    with seaweed.running_store(tmp_path_factory.mktemp("store")) as found:
        yield found


@pytest.fixture
def archive(port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Archive:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", seaweed.ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", seaweed.SECRET_KEY)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{port}")
    return Archive(f"s3://{seaweed.BUCKET}/{tmp_path.name}", tmp_path / "archiver.log")


@pytest.fixture
def link(port: int) -> Iterator[ProxiedPort]:
    """The archiver's way to the store."""
    with ProxiedPort(port) as proxied:
        yield proxied


def read_age(server: ServerProcess) -> int:
    return int(server.info().get("archive_age_seconds", -1))


def test_large_snapshots_and_the_retention(archive: Archive, node: ServerProcess) -> None:
    value = os.urandom(10 * MEGABYTE).hex()
    with ServerProcess(node_command(), "--rdbcompression", "no") as server:
        server.call("SET", "large", value)
        with archive.following(server, "--retention", "10s") as archiver:
            archive.wait_for_restore_point()
            first = archive.snapshots[0]
            wait_until(lambda: first not in archive.snapshots, "the retention", 120, interval=0.5)
            stop(archiver)
    expect(archive.restore(node, format_time(archive.ranges[0][0])))
    assert node.call("GET", "large") == value


def test_wrong_keys_are_reported(
    archive: Archive, node: ServerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    expect(archive.restore(node, "latest"), 1, f"Cannot list log in {archive.location}")


@pytest.mark.parametrize("fault", ["hold", "refuse"])
def test_an_outage_stalls_nothing_and_leaves_no_gap(
    archive: Archive, link: ProxiedPort, node: ServerProcess, fault: str
) -> None:
    endpoint = f"http://127.0.0.1:{link.port}"
    with make_managed_cluster(2) as cluster:
        router = cluster.form(2).router
        with archive.following(cluster[0], AWS_ENDPOINT_URL=endpoint) as archiver:
            archive.wait_for_restore_point()
            process = psutil.Process(archiver.pid)
            before = process.memory_info().rss
            getattr(link, fault)()
            for number in range(300):
                router.call("SET", number % 10, f"{number:0{MEGABYTE}}")
            written = read_clock()
            wait_until(lambda: read_age(cluster[0]) >= 15, "the archive to fall behind", 60)
            assert process.memory_info().rss - before < MAX_GROWTH_BYTES
            assert all(int(each.info()["mem_clients_slaves"]) < MEGABYTE for each in cluster.nodes)
            assert archive.ranges[-1][1] < written
            wait_until(lambda: read_clock() > written + 14_000, "a long outage", 60)
            healed = read_clock()
            link.heal()
            archive.wait_for_restore_point()
            ranges = archive.ranges
            wait_until(lambda: read_age(cluster[0]) < 15, "the archive to catch up")
    assert len(archive.snapshots) == 2
    # A busy machine may delay single restore points, but the outage has lasted for ten seconds
    # more.
    time = next(max(first, written + 4000) for first, last in ranges if last >= written + 4000)
    assert time < healed
    expect(archive.restore(node, format_time(time)))
    assert [int(node.call("GET", key)[-3:]) for key in range(10)] == list(range(290, 300))


@pytest.mark.timeout(scale_timeout(600))
def test_a_slow_store_stalls_nothing_and_gets_everything(
    archive: Archive, port: int, node: ServerProcess
) -> None:
    """A request takes four seconds, and a connection carries at most 4 MB per second."""
    with Proxy() as proxy, make_managed_cluster(2) as cluster:
        router = cluster.form(2).router
        endpoint = f"http://127.0.0.1:{proxy.add('store', [port])[0]}"
        with archive.following(cluster[0], AWS_ENDPOINT_URL=endpoint) as archiver:
            archive.wait_for_restore_point()
            process = psutil.Process(archiver.pid)
            before = process.memory_info().rss
            proxy.slow(["store"], 2000)
            stored = len(archive.list_names("log"))
            for number in range(300):
                router.call("SET", number % 10, f"{number:0{MEGABYTE}}")
                router.call("RPUSH", "order", number)
            written = read_clock()

            def is_behind_but_storing() -> bool:
                assert process.memory_info().rss - before < MAX_GROWTH_BYTES
                return len(archive.list_names("log")) >= stored + 3 and read_age(cluster[0]) >= 15

            def are_buffers_empty() -> bool:
                fields = (each.info()["mem_total_replication_buffers"] for each in cluster.nodes)
                return all(int(size) < 20 * MEGABYTE for size in fields)

            wait_until(is_behind_but_storing, "slow uploads", 120, interval=0.2)
            wait_until(are_buffers_empty, "the masters to have sent everything")
            words = [*SENTRIO, "status", cluster[0].endpoint, "--json"]
            status = subprocess.run(words, capture_output=True, check=False)
            assert json.loads(status.stdout)["archive_age"] >= 15
            assert archive.ranges[-1][1] < written
            proxy.heal()
            time = archive.wait_for_restore_point()
            wait_until(lambda: read_age(cluster[0]) < 15, "the archive to catch up")
    assert len(archive.snapshots) == 2
    expect(archive.restore(node, time))
    assert node.call("LRANGE", "order", 0, -1) == [str(number) for number in range(300)]
    assert all(node.call("GET", key) == f"{290 + key:0{MEGABYTE}}" for key in range(10))


def test_a_long_outage_leaves_a_gap(
    archive: Archive, link: ProxiedPort, node: ServerProcess
) -> None:
    endpoint = f"http://127.0.0.1:{link.port}"
    value = "x" * SEGMENT_BYTES
    with (
        ServerProcess(node_command()) as server,
        archive.following(server, AWS_ENDPOINT_URL=endpoint) as archiver,
    ):
        archive.wait_for_restore_point()
        process = psutil.Process(archiver.pid)
        before = process.memory_info().rss
        link.refuse()
        for _ in range(MAX_WAITING_SEGMENTS + 10):
            server.call("SET", "key", value)
            # The archiver must keep up, or the master would drop it before its spool is full.
            wait_until(lambda: int(server.info()["mem_total_replication_buffers"]) < 50 * MEGABYTE)
        lost = read_clock()
        wait_until(lambda: "Discarding" in archive.log.read_text(), "a full spool", 60)
        assert process.memory_info().rss - before < MAX_GROWTH_BYTES
        server.call("SET", "key", "last")
        link.heal()
        time = archive.wait_for_restore_point()
    expect(archive.restore(node, format_time(lost)), 4, "does not cover")
    expect(archive.restore(node, time))
    assert node.call("GET", "key") == "last"
