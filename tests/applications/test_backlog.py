"""Job queues work off a large backlog through two routers, while the cluster fails and grows.

`SENTRIO_BACKLOG` is the number of jobs. With `SENTRIO_BACKLOG_SECONDS`, the workers stop after that
time, though not before the last fault, and the remaining jobs must all be in the queue.
"""

from __future__ import annotations

import math
import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from redis import Redis

from sentrio.testing import scale_timeout, wait_until
from tests.applications.backlog.deployment import Deployment, start_deployment
from tests.applications.backlog.queues import QUEUES, JobQueue
from tests.applications.programs import Programs

TEST_SECONDS: Final = 10_000
pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(TEST_SECONDS)]

JOBS: Final = int(os.environ.get("SENTRIO_BACKLOG", "200000"))
WORK_SECONDS: Final = float(os.environ.get("SENTRIO_BACKLOG_SECONDS", math.inf))
DELAYED: Final = JOBS // 4
JOB_BYTES: Final = 1000
WORKERS: Final = 100
MIN_DRAIN_SECONDS: Final = 180  # jobs take so long that the backlog outlasts the faults
STALL_SECONDS: Final = 120.0
NAME: Final = re.compile(rb"job-(\d+)")


class Ledger:
    """The file to which each run of a job appends its name. ``runs`` counts them by number."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.runs: Counter[int] = Counter()
        self._offset = 0
        path.touch()

    def update(self) -> int:
        """Read the new lines, assert that none is an error, and return how many jobs have run."""
        with self.path.open("rb") as file:
            file.seek(self._offset)
            *lines, rest = file.read().split(b"\n")
            self._offset = file.tell() - len(rest)
        for line in lines:
            name = NAME.fullmatch(line)
            assert name, f"the application has reported {line!r}"
            self.runs[int(name[1])] += 1
        return len(self.runs)

    def wait_for_jobs(self) -> None:
        """Wait until each worker could have run another job, or until all have run."""
        goal = min(self.update() + WORKERS, JOBS)
        wait_until(lambda: self.update() >= goal, f"job {goal} of {JOBS}", STALL_SECONDS, 0.1)


@pytest.fixture(params=QUEUES)
def queue(request: pytest.FixtureRequest) -> JobQueue:
    return QUEUES[request.param](request)


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with start_deployment(tmp_path / "cluster") as started:
        yield started


def report(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


def check_accounts(queue: JobQueue, db: Any, ledger: Ledger) -> None:
    """Assert that each job has either run once, or is once in the queue."""
    report(f"{ledger.update()} jobs have run, {queue.count_delayed(db)} are still delayed")
    assert [job[:200] for job in queue.read_jobs(db, queue.unsettled)] == []
    found = ledger.runs.copy()
    for job in queue.read_jobs(db, queue.pending):
        (number,) = NAME.findall(job)
        found[int(number)] += 1
    lost = [number for number in range(JOBS) if number not in found]
    duplicated = {number: count for number, count in found.items() if count > 1}
    assert (lost, duplicated) == ([], {})


def test_no_job_is_lost_or_duplicated(
    queue: JobQueue, deployment: Deployment, programs: Programs, tmp_path: Path
) -> None:
    ledger = Ledger(tmp_path / "ledger")
    settings = {
        "LEDGER": ledger.path,
        "JOBS": JOBS,
        "DELAYED": DELAYED,
        "JOB_BYTES": JOB_BYTES,
        "JOB_SECONDS": MIN_DRAIN_SECONDS * WORKERS / JOBS,
        "WORKERS": WORKERS // len(deployment.urls),
        "REDELIVERY_SECONDS": TEST_SECONDS,
        **queue.variables,
    }
    variables = {name: str(value) for name, value in settings.items()}
    with Redis.from_url(deployment.urls[1], socket_timeout=scale_timeout(STALL_SECONDS)) as db:
        report(f"enqueueing {JOBS} jobs")
        producer = programs.start(*queue.fill, REDIS_URL=deployment.urls[0], **variables)
        wait_until(lambda: db.dbsize() or producer.has_ended, "the first job")
        deployment.kill(deployment.list_masters()[0])
        producer.wait(TEST_SECONDS)
        # Only workers move delayed jobs, so the first one finds them all due.
        assert queue.count_delayed(db) == DELAYED

        report("starting the workers")
        deadline = time.monotonic() + WORK_SECONDS
        workers = [
            programs.start(*queue.work, REDIS_URL=url, **variables) for url in deployment.urls
        ]
        for master in deployment.list_masters():
            ledger.wait_for_jobs()
            report(f"killing {master['port']} after {ledger.update()} jobs")
            deployment.kill(master)
        ledger.wait_for_jobs()
        report(f"adding a shard after {ledger.update()} jobs")
        master = deployment.add_shard()
        ledger.wait_for_jobs()
        report(f"killing its master after {ledger.update()} jobs")
        deployment.kill(master)
        report(f"healthy after {ledger.update()} jobs")
        assert ledger.update() < JOBS, "the backlog has not outlasted the faults"
        ledger.wait_for_jobs()
        while ledger.update() < JOBS and time.monotonic() < deadline:
            ledger.wait_for_jobs()

        for worker in workers:
            worker.terminate()
        for worker in workers:
            worker.wait(STALL_SECONDS)
        assert queue.count_delayed(db) < DELAYED
        check_accounts(queue, db, ledger)
