"""A Celery application: `celery --app tests.applications.celery_app worker`."""

from __future__ import annotations

import os
from typing import Any

from celery import Celery  # type: ignore[import-untyped]

from tests.applications import tasks


def make_app(url: str) -> Any:
    """Return the application, with its broker and its results at this address."""
    app = Celery("applications", broker=url, backend=url)
    app.conf.update(
        broker_connection_retry_on_startup=True,
        broker_transport_options={
            "visibility_timeout": tasks.get_redelivery_seconds(),
            "unacked_restore_interval": 0.2,
            "unacked_restore_throttle": 1,
        },
        task_acks_late=True,
        worker_enable_remote_control="NO_REMOTE_CONTROL" not in os.environ,
        worker_prefetch_multiplier=1,
    )
    app.task(name="add")(tasks.add)
    app.task(name="add_all")(tasks.add_all)
    app.task(name="fail_once", autoretry_for=[ValueError], default_retry_delay=0)(tasks.fail_once)
    app.task(name="hang_once")(tasks.hang_once)
    app.task(name="record")(tasks.record)
    return app


if "BROKER" in os.environ:
    app = make_app(os.environ["BROKER"])
