"""RQ, whose results are streams."""

from __future__ import annotations

import sys
import time

import pytest
from redis import Redis
from rq import Queue, Retry
from rq.exceptions import DuplicateJobError
from rq.job import Job
from rq.rate_limit import RateLimit
from rq.registry import StartedJobRegistry

from sentrio.testing import scale_timeout, wait_until
from tests.applications import tasks
from tests.applications.catalogue import RQ, uses
from tests.applications.programs import Program, Programs
from tests.applications.target import Target

LIMIT = round(scale_timeout(30))


def start_worker(programs: Programs, target: Target) -> Program:
    """Start a worker for the default queue."""
    words = ["-m", "rq.cli", "worker", "--url", target.url]
    return programs.start(sys.executable, *words, BROKER=target.url)


def await_result(job: Job) -> object:
    """Wait until the job succeeds, and return its result."""
    result = job.latest_result(timeout=LIMIT)
    assert result is not None
    assert result.type == result.Type.SUCCESSFUL, result.exc_string
    return result.return_value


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
    start_worker(programs, target)
    assert [await_result(job) for job in sums] == [0, 2, 4]
    wait_until(lambda: repeated.get_status() == "finished", "the second run")
    assert await_result(repeated) == "repeated"


@pytest.mark.long_except("sentrio-router")
@uses(RQ, "runs the job of a killed worker again")
def test_killed_worker(target: Target, programs: Programs) -> None:
    queue = Queue(connection=Redis(port=target.port))
    job = queue.enqueue(tasks.hang_once, retry=Retry(max=1))
    worker = start_worker(programs, target)
    target.wait_for("runs:hang_once", "1")
    worker.kill()
    # RQ does this regularly, when the worker has not reported for a minute.
    StartedJobRegistry(queue=queue).cleanup(timestamp=time.time() + 1000)
    start_worker(programs, target)
    assert await_result(job) == "delivered again"
