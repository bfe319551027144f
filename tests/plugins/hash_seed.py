"""Gives strings the same hashes in each run of pytest's workers.

The hashes decide the order of keys in a table, and with it the course of a simulation that runs
inside a worker. To repeat such a run without workers, set PYTHONHASHSEED=0. Real servers keep
random hashes, so that tests still notice if a replica depends on its master's order.
"""

from __future__ import annotations

import os

import pytest


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes() -> None:
    os.environ.setdefault("PYTHONHASHSEED", "0")


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        os.environ.pop("PYTHONHASHSEED", None)
