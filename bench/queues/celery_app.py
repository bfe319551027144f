"""A Celery application with default settings, whose worker gets its server from ``BROKER``."""

from __future__ import annotations

import os
from typing import Any

from celery import Celery  # type: ignore[import-untyped]

from tests.applications import tasks


def make_app(url: str) -> Any:
    """Return the application, with its broker and its results at this address."""
    app = Celery("queues", broker=url, backend=url)
    app.task(name="add")(tasks.add)
    return app


if "BROKER" in os.environ:
    app = make_app(os.environ["BROKER"])
