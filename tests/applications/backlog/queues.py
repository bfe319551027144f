"""How to start each application, and where it keeps the jobs that have not run."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any, Final

import pytest

from tests.applications.packages import ISOLATED, install_isolated

FOLDER: Final = Path(__file__).parent
PAGE: Final = 1000


@dataclass(frozen=True)
class JobQueue:
    """An application's commands, and its keys."""

    fill: Sequence[str]
    work: Sequence[str]
    pending: Sequence[str]
    """The lists and sorted sets that have an element for each job that will run."""
    unsettled: Sequence[str]
    """Those for jobs that are running or have failed. They are empty once the workers have left."""
    count_delayed: Callable[[Any], int]
    """Takes a client, and counts the delayed jobs that no worker has moved to the queue yet."""
    load: Callable[[Any, bytes], object] | None = None
    """Requests an element's job on a pipeline, unless the element is the job itself."""
    variables: Mapping[str, str] = field(default_factory=dict)

    def read_jobs(self, db: Any, keys: Sequence[str]) -> Iterator[bytes]:
        """Yield the stored form of the jobs in these keys."""
        for key in keys:
            read = db.lrange if db.type(key) == b"list" else db.zrange
            for first in count(0, PAGE):
                if not (elements := read(key, first, first + PAGE - 1)):
                    break
                if self.load is not None:
                    pipeline = db.pipeline(transaction=False)
                    for element in elements:
                        self.load(pipeline, element)
                    elements = pipeline.execute()
                yield from elements


def _prepare_bullmq(request: pytest.FixtureRequest) -> JobQueue:
    program = ["node", os.fspath(FOLDER / "bullmq.js")]
    return JobQueue(
        fill=[*program, "fill"],
        work=[*program, "work"],
        pending=[f"bull:backlog:{name}" for name in ("wait", "delayed", "waiting-children")],
        unsettled=["bull:backlog:active", "bull:backlog:failed"],
        count_delayed=lambda db: db.zcard("bull:backlog:delayed"),
        load=lambda pipeline, job_id: pipeline.hget(b"bull:backlog:" + job_id, "data"),
        variables={"NODE_PATH": os.fspath(request.getfixturevalue("packages"))},
    )


def _prepare_laravel(_request: pytest.FixtureRequest) -> JobQueue:
    probe = ["php", "-r", 'require "Illuminate/autoload.php"; new Redis();']
    if (
        not shutil.which("php")
        or subprocess.run(probe, capture_output=True, check=False).returncode
    ):
        pytest.skip("needs Laravel (Debian: apt-get install php-laravel-framework php-redis)")
    program = ["php", os.fspath(FOLDER / "laravel.php")]
    return JobQueue(
        fill=[*program, "fill"],
        work=[*program, "work"],
        pending=["queues:default", "queues:default:delayed"],
        unsettled=["queues:default:reserved"],
        count_delayed=lambda db: db.zcard("queues:default:delayed"),
    )


def _prepare_saq(request: pytest.FixtureRequest) -> JobQueue:
    cache = request.config.cache.mkdir("applications")
    python = install_isolated(cache, ISOLATED / "requirements-saq.txt")
    program = [os.fspath(python), os.fspath(ISOLATED / "use_saq.py")]
    return JobQueue(
        fill=[*program, "fill"],
        work=[*program, "work"],
        pending=["saq:default:queued"],
        unsettled=["saq:default:active"],
        count_delayed=lambda db: db.zcount("saq:default:incomplete", 1, "+inf"),
        load=lambda pipeline, key: pipeline.get(key),
    )


def _prepare_sidekiq(_request: pytest.FixtureRequest) -> JobQueue:
    if not shutil.which("sidekiq"):
        pytest.skip("needs Sidekiq (Debian: apt-get install ruby-sidekiq)")
    script = os.fspath(FOLDER / "sidekiq_app.rb")
    return JobQueue(
        fill=["ruby", script],
        work=["sidekiq", "--require", script],
        pending=["queue:default", "schedule"],
        unsettled=["retry", "dead"],
        count_delayed=lambda db: db.zcard("schedule"),
    )


QUEUES: Final = {
    "bullmq": _prepare_bullmq,
    "laravel": _prepare_laravel,
    "saq": _prepare_saq,
    "sidekiq": _prepare_sidekiq,
}
"""Each installs what its application needs, or skips the test."""
