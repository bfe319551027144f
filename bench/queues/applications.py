"""Runs jobs with each queue library, and returns how many are completed per second."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from redis import Redis
from rq import Queue

from bench.queues import celery_app, dramatiq_app
from sentrio.testing import wait_until
from tests.applications import tasks
from tests.applications.packages import install_packages
from tests.applications.programs import Programs
from tests.support.checkout.installation import ROOT

TIMEOUT_SECONDS: Final = 300.0
WARM_UP_JOBS: Final = 20  # at a time
FAST_JOBS_FACTOR: Final = 5  # BullMQ and Sidekiq are so fast that their runs would be too short


def _format_url(port: int) -> str:
    return f"redis://127.0.0.1:{port}/0"


def _measure_rate(complete: Callable[[int], None], jobs: int, warm_up: float) -> float:
    complete(1)  # waits for the worker to start
    began = time.perf_counter()
    while time.perf_counter() - began < warm_up:
        complete(WARM_UP_JOBS)
    began = time.perf_counter()
    complete(jobs)
    return jobs / (time.perf_counter() - began)


def install_bullmq() -> Path:
    """Return the folder `node_modules`. Only the first call needs the network."""
    return install_packages(ROOT / ".pytest_cache" / "d" / "applications")


def run_bullmq(queue: str, port: int, jobs: int, warm_up: float, programs: Programs) -> float:
    jobs *= FAST_JOBS_FACTOR
    packages = install_bullmq()
    words = [os.fspath(Path(__file__).with_name("bullmq.js")), str(port), queue, str(jobs)]
    words.append(str(warm_up))
    program = programs.start("node", *words, NODE_PATH=os.fspath(packages))
    program.wait(TIMEOUT_SECONDS)
    return jobs / float(program.output.split()[-1])


def run_celery(port: int, jobs: int, warm_up: float, programs: Programs) -> float:
    words = f"-m celery --app {celery_app.__name__} worker --pool solo --without-mingle"
    programs.start(sys.executable, *words.split(), BROKER=_format_url(port))

    def complete(count: int) -> None:
        results = [app.tasks["add"].delay(number, 1) for number in range(count)]
        if [each.get(timeout=TIMEOUT_SECONDS) for each in results] != [*range(1, count + 1)]:
            raise RuntimeError("Celery has returned wrong results")

    with celery_app.make_app(_format_url(port)) as app:
        return _measure_rate(complete, jobs, warm_up)


def run_dramatiq(port: int, jobs: int, warm_up: float, programs: Programs) -> float:
    words = f"-m dramatiq {dramatiq_app.__name__}:set_broker --processes 1"
    programs.start(sys.executable, *words.split(), BROKER=_format_url(port))
    broker = dramatiq_app.set_broker(_format_url(port))

    def complete(count: int) -> None:
        for number in range(count):
            broker.get_actor("ignore").send(number)
        broker.join("default", interval=10, timeout=int(TIMEOUT_SECONDS * 1000))

    return _measure_rate(complete, jobs, warm_up)


def run_rq(port: int, jobs: int, warm_up: float, programs: Programs) -> float:
    # The default worker forks for each job, which would hide what the server takes.
    words = f"-m rq.cli worker --quiet --worker-class rq.SimpleWorker --url {_format_url(port)}"
    programs.start(sys.executable, *words.split())
    queue = Queue(connection=Redis(port=port))

    def complete(count: int) -> None:
        finished = partial(queue.finished_job_registry.get_job_count, cleanup=False)
        expected = finished() + count
        for number in range(count):
            queue.enqueue(tasks.add, number, 1)
        wait_until(lambda: finished() == expected, "all jobs", timeout=TIMEOUT_SECONDS)

    return _measure_rate(complete, jobs, warm_up)


def run_sidekiq(port: int, jobs: int, warm_up: float, programs: Programs) -> float:
    jobs *= FAST_JOBS_FACTOR
    script = os.fspath(Path(__file__).with_name("sidekiq_app.rb"))
    programs.start("sidekiq", "--require", script, REDIS_URL=_format_url(port))
    producer = programs.start("ruby", script, str(jobs), str(warm_up), REDIS_URL=_format_url(port))
    producer.wait(TIMEOUT_SECONDS)
    return jobs / float(producer.output.split()[-1])


APPLICATIONS: Final[dict[str, Callable[[int, int, float, Programs], float]]] = {
    "BullMQ": partial(run_bullmq, "numbers"),
    "BullMQ with a hash tag": partial(run_bullmq, "{numbers}"),
    "Celery": run_celery,
    "Dramatiq": run_dramatiq,
    "RQ": run_rq,
    "Sidekiq": run_sidekiq,
}
"""Each takes a server's port, the jobs, the seconds of warm-up, and a place for its programs."""
