"""RQ, whose results are streams."""

from __future__ import annotations

import time

import pytest
from redis import Redis
from rq import Queue, Retry
from rq.exceptions import DuplicateJobError
from rq.rate_limit import RateLimit
from rq.registry import StartedJobRegistry

from sentrio.testing import wait_until
from tests.applications import tasks
from tests.applications.catalogue import RQ, uses
from tests.applications.programs import Programs
from tests.applications.target import Target
from tests.applications.workers import await_rq_result, start_rq_worker


@pytest.mark.quick("sentrio")
@uses(
    RQ,
    "runs jobs, repeats one that fails, limits how many run at a time, and refuses a job that "
    "exists (`unique`)",
)
def test_jobs(target: Target, programs: Programs) -> None:
    queue = Queue(connection=Redis(port=target.port))
    one = RateLimit("sums", concurrency=1)
    sums = [queue.enqueue(tasks.add, n, n, rate_limit=one) for n in range(3)]
    assert queue.count == 1
    repeated = queue.enqueue(tasks.fail_once, retry=Retry(max=1), job_id="only", unique=True)
    with pytest.raises(DuplicateJobError):
        queue.enqueue(tasks.fail_once, job_id="only", unique=True)
    start_rq_worker(programs, target)
    assert [await_rq_result(job) for job in sums] == [0, 2, 4]
    wait_until(lambda: repeated.get_status() == "finished", "the second run")
    assert await_rq_result(repeated) == "repeated"


@pytest.mark.long_except("sentrio-router")
@uses(RQ, "runs the job of a killed worker again")
def test_killed_worker(target: Target, programs: Programs) -> None:
    queue = Queue(connection=Redis(port=target.port))
    job = queue.enqueue(tasks.hang_once, retry=Retry(max=1))
    worker = start_rq_worker(programs, target)
    target.wait_for("runs:hang_once", "1")
    worker.kill()
    # RQ does this regularly, when the worker has not reported for a minute.
    StartedJobRegistry(queue=queue).cleanup(timestamp=time.time() + 1000)
    start_rq_worker(programs, target)
    assert await_rq_result(job) == "delivered again"
