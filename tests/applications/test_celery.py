"""Celery, with its broker and its results on one server."""

from __future__ import annotations

import pytest
from celery import chord, group  # type: ignore[import-untyped]

from sentrio.testing import scale_timeout
from tests.applications.catalogue import CELERY, uses
from tests.applications.celery_app import make_app
from tests.applications.programs import Programs
from tests.applications.target import Target
from tests.applications.workers import start_celery_worker

LIMIT = scale_timeout(30)


@pytest.mark.long_except("sentrio-router")
@uses(CELERY, "runs tasks, repeats one that fails, and joins the results of a group (`chord`)")
def test_tasks(target: Target, programs: Programs) -> None:
    start_celery_worker(programs, target)
    app = make_app(target.url)
    add, add_all = app.tasks["add"], app.tasks["add_all"]
    assert add.delay(2, 3).get(timeout=LIMIT) == 5
    assert app.tasks["fail_once"].delay().get(timeout=LIMIT) == "repeated"
    sums = group(add.s(n, n) for n in range(10))
    assert chord(sums, add_all.s()).delay().get(timeout=LIMIT) == 90
    [reply] = app.control.ping(timeout=LIMIT, limit=1)
    assert list(reply.values()) == [{"ok": "pong"}]


@pytest.mark.long_except("sentrio-router")
@uses(CELERY, "delivers the task of a killed worker again (`acks_late`)")
def test_killed_worker(target: Target, programs: Programs) -> None:
    worker = start_celery_worker(programs, target)
    result = make_app(target.url).tasks["hang_once"].delay()
    target.wait_for("runs:hang_once", "1")
    worker.kill()
    start_celery_worker(programs, target)
    assert result.get(timeout=LIMIT) == "delivered again"
