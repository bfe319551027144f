"""A pytest plugin that gives each `RouterProcess` several workers: `--router-workers N`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from sentrio.testing import RouterProcess, ServerProcess


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--router-workers", default="", metavar="N", help="start the tests' routers with N workers"
    )


def pytest_configure(config: pytest.Config) -> None:
    count = config.getoption("router_workers")
    create = RouterProcess.__init__

    def create_with_workers(
        router: RouterProcess, nodes: Iterable[ServerProcess], *directives: str, **options: Any
    ) -> None:
        create(router, nodes, "--router-workers", count, *directives, **options)

    if count:
        patch = pytest.MonkeyPatch()
        patch.setattr(RouterProcess, "__init__", create_with_workers)
        config.add_cleanup(patch.undo)
