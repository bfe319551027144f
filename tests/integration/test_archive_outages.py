"""The archiver and `restore --to`, while the object store refuses requests."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.archive.times import format_time, read_clock
from sentrio.testing import ServerProcess, wait_until
from tests.plugins.suites import long
from tests.support.deployments.servers import node_command
from tests.support.operator.archives import Archive, stop
from tests.support.operator.backups import expect
from tests.support.operator.buckets import LOCATION, SLOW_DOWN, running_bucket


@pytest.fixture
def bucket(monkeypatch):
    with running_bucket(monkeypatch) as running:
        yield running


@pytest.fixture
def archive(bucket, tmp_path):
    return Archive(LOCATION, tmp_path / "archiver.log")


@pytest.fixture
def server():
    with ServerProcess(node_command()) as started:
        started.call("SET", "key", "value")
        yield started


def wait_for_error(server, text):
    wait_until(lambda: text in server.info().get("archive_error", ""), f"the report of {text}", 60)


def wait_until_current(server):
    def is_current():
        info = server.info()
        return not info["archive_error"] and 0 <= int(info["archive_age_seconds"]) < 15

    wait_until(is_current, "a current archive", 90)


@pytest.mark.parametrize("seconds", [4, long(32)])
def test_a_restore_outlasts_an_outage(bucket, archive, server, node, seconds):
    with archive.following(server) as archiver:
        archive.wait_for_message(f"{LOCATION} has")
        stop(archiver)
    bucket.fail_for(seconds, "/snapshots/")
    expect(
        archive.restore(node, "latest"),
        0,
        f"Waiting: {LOCATION}: 503 Service Unavailable: SlowDown",
    )
    assert node.call("GET", "key") == "value"


@pytest.mark.long
@pytest.mark.parametrize("error", [(403, "RequestTimeTooSkewed"), SLOW_DOWN], ids=str)
def test_an_unreachable_object_is_not_taken_for_a_damaged_one(bucket, archive, server, node, error):
    with archive.following(server) as archiver:
        archive.wait_for_message(f"{LOCATION} has")
        stop(archiver)
    bucket.fault = lambda request: error if "/snapshots/" in request else None
    with archive.following(server):
        wait_for_error(server, error[1])
        time = archive.wait_for_restore_point()
        assert server.info()["archive_age_seconds"] == "-1"
        bucket.fault = lambda _: None
        wait_until_current(server)
    assert len(archive.snapshots) == 1
    assert "Starting again" not in archive.log.read_text()
    expect(archive.restore(node, time))


def test_the_archiver_waits_for_a_store_that_refuses_everything(bucket, archive, server, node):
    bucket.fault = lambda _: (403, "InvalidAccessKeyId")
    with archive.following(server):
        wait_for_error(server, "InvalidAccessKeyId")
        assert len(archive.log.read_text().splitlines()) == 1
        bucket.fault = lambda _: None
        wait_until_current(server)
        bucket.fault = lambda _: SLOW_DOWN
        wait_for_error(server, "SlowDown")
        during = read_clock()
        bucket.fault = lambda _: None
        archive.wait_for_restore_point()
        wait_until_current(server)
    expect(archive.restore(node, format_time(during)))


@pytest.mark.long
def test_the_retention_works_without_bulk_deletion_and_reports_failures(bucket, archive, server):
    refused = ["POST", "DELETE"]
    bucket.fault = lambda request: (405, "NotAllowed") if request.split()[0] in refused else None
    with archive.following(server, "--retention", "4s"):
        archive.wait_for_restore_point()
        first = archive.snapshots[0]
        wait_for_error(server, "Cannot delete")
        refused.pop()
        wait_until(lambda: first not in archive.snapshots, "the retention", 90, interval=0.5)
        wait_until_current(server)


def test_a_reported_error_adds_no_line_to_info(server):
    server.call("REPLCONF", "archive-age", 0, "archive-error", "bad\r\nrole:slave")
    assert (server.info()["archive_error"], server.info()["role"]) == (
        r"bad\r\nrole:slave",
        "master",
    )
