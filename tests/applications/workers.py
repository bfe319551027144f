"""Starts the workers of job queues, and waits for their results."""

from __future__ import annotations

import sys

from rq.job import Job

from sentrio.testing import scale_timeout
from tests.applications.programs import Program, Programs
from tests.applications.target import Target


def start_celery_worker(programs: Programs, target: Target) -> Program:
    """Start a worker that runs one task at a time."""
    words = "-m celery --app tests.applications.celery_app worker --pool solo --without-mingle"
    return programs.start(sys.executable, *words.split(), BROKER=target.url)


def start_rq_worker(programs: Programs, target: Target) -> Program:
    """Start a worker for the default queue."""
    words = ["-m", "rq.cli", "worker", "--url", target.url]
    return programs.start(sys.executable, *words, BROKER=target.url)


def await_rq_result(job: Job) -> object:
    """Wait until the job succeeds, and return its result."""
    result = job.latest_result(timeout=round(scale_timeout(30)))
    assert result is not None
    assert result.type == result.Type.SUCCESSFUL, result.exc_string
    return result.return_value
