"""Applications with a plain URL and no hash tag, while the masters behind a router are killed."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from django.core.cache import cache  # type: ignore[import-untyped]
from django.test import Client  # type: ignore[import-untyped]
from redis import Redis
from rq import Queue

from sentrio.testing import Cluster, scale_timeout, wait_until
from tests.applications import tasks
from tests.applications.celery_app import make_app
from tests.applications.django_app import VALUES, use_site
from tests.applications.dramatiq_app import set_broker
from tests.applications.programs import Programs
from tests.applications.target import Target
from tests.support.clients.background import Background

pytestmark = [pytest.mark.long, pytest.mark.timeout(scale_timeout(300))]

KEY_OF_EACH_SHARD: Final = ("a", "b")
MAX_BACKLOG: Final = 3  # jobs that have not run yet
JOBS_PER_STAGE: Final = 5

Submit = Callable[[int], object]


@pytest.fixture(scope="module")
def synchronous_cluster() -> Iterator[Cluster]:
    with Cluster(shards=2) as cluster:
        yield cluster


@pytest.fixture
def routed(synchronous_cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Target:
    """The emptied router. Workers inherit its URL, and are not given up during a failover."""
    target = Target([synchronous_cluster.router])
    target.clear()
    monkeypatch.setenv("BROKER", target.url)
    monkeypatch.setenv("REDELIVERY_SECONDS", "600")
    return target


class Producer(Background):
    """Submits numbered jobs as fast as they are run. Each appends its number to ``runs``."""

    def __init__(self, db: Any, submit: Submit) -> None:
        super().__init__()
        self.count = 0
        self._db = db
        self._submit = submit

    def run(self) -> None:
        while not self.stopping.wait(0.005):
            if self.count - self._db.llen("runs") < MAX_BACKLOG:
                self._submit(self.count)
                self.count += 1

    def wait_for_jobs(self) -> None:
        """Wait until some more jobs have been submitted and run."""
        goal = self.count + JOBS_PER_STAGE
        wait_until(lambda: self.has_failed or self._db.llen("runs") >= goal, "further jobs", 60)


def check_each_job_runs_once(cluster: Cluster, submit: Submit) -> None:
    with cluster.router.client(socket_timeout=scale_timeout(60)) as db:
        with Producer(db, submit) as producer:
            for key in KEY_OF_EACH_SHARD:
                producer.wait_for_jobs()
                with cluster.master_of(key).killed():
                    producer.wait_for_jobs()
        submit(producer.count)  # a repeated job would be ahead of this one
        last = b"%d" % producer.count
        wait_until(lambda: db.lpos("runs", last) is not None, "the last job", 60)
        runs: Any = db.lrange("runs", 0, -1)
        assert sorted(map(int, runs)) == list(range(producer.count + 1))


def start_python(programs: Programs, words: str) -> None:
    programs.start(sys.executable, "-m", *words.split())


def test_celery(synchronous_cluster: Cluster, routed: Target, programs: Programs) -> None:
    words = "celery --app tests.applications.celery_app worker --pool solo --without-mingle"
    # A worker whose subscription is disconnected puts its unacknowledged tasks back.
    programs.start(sys.executable, "-m", *words.split(), "--without-gossip", NO_REMOTE_CONTROL="1")
    check_each_job_runs_once(synchronous_cluster, make_app(routed.url).tasks["record"].delay)


def test_rq(synchronous_cluster: Cluster, routed: Target, programs: Programs) -> None:
    start_python(programs, f"rq.cli worker --url {routed.url}")
    queue = Queue(connection=Redis.from_url(routed.url))
    check_each_job_runs_once(synchronous_cluster, lambda n: queue.enqueue(tasks.record, n))


def test_dramatiq(synchronous_cluster: Cluster, routed: Target, programs: Programs) -> None:
    words = "dramatiq tests.applications.dramatiq_app:set_broker --processes 1 --threads 1"
    start_python(programs, words)
    check_each_job_runs_once(synchronous_cluster, set_broker(routed.url).get_actor("record").send)


def test_bullmq(
    synchronous_cluster: Cluster, routed: Target, programs: Programs, packages: Path
) -> None:
    script = Path(__file__).with_name("bullmq_record.js")
    programs.start("node", os.fspath(script), str(routed.port), NODE_PATH=os.fspath(packages))
    with Redis.from_url(routed.url) as db:
        check_each_job_runs_once(synchronous_cluster, lambda number: db.rpush("todo", number))


def test_django(synchronous_cluster: Cluster, routed: Target) -> None:
    def visit(number: int) -> None:
        assert int(visitor.get("/").content) == cache.incr("visits") == number + 1
        values = dict.fromkeys(VALUES, number)
        cache.set_many(values)
        assert cache.get_many(VALUES) == values
        tasks.record(number)

    with use_site(routed):
        visitor = Client()
        cache.set("visits", 0)
        check_each_job_runs_once(synchronous_cluster, visit)
