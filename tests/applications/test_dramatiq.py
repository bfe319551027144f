"""Dramatiq, whose broker is one script."""

from __future__ import annotations

import sys

import pytest

from sentrio.testing import scale_timeout
from tests.applications.catalogue import DRAMATIQ, uses
from tests.applications.dramatiq_app import set_broker
from tests.applications.programs import Program, Programs
from tests.applications.target import Target

LIMIT = round(scale_timeout(30_000))


def start_worker(programs: Programs, target: Target) -> Program:
    """Start a worker with one thread."""
    words = "-m dramatiq tests.applications.dramatiq_app:set_broker --processes 1 --threads 1"
    return programs.start(sys.executable, *words.split(), BROKER=target.url)


@uses(DRAMATIQ, "runs actors, and repeats one that fails after a delay")
def test_messages(target: Target, programs: Programs) -> None:
    start_worker(programs, target)
    broker = set_broker(target.url)
    sums = [broker.get_actor("add").send(n, n) for n in range(10)]
    repeated = broker.get_actor("fail_once").send()
    assert [message.get_result(block=True, timeout=LIMIT) for message in sums] == [*range(0, 20, 2)]
    assert repeated.get_result(block=True, timeout=LIMIT) == "repeated"


@pytest.mark.long_except("sentrio-router")
@uses(DRAMATIQ, "delivers the message of a killed worker again")
def test_killed_worker(target: Target, programs: Programs) -> None:
    worker = start_worker(programs, target)
    message = set_broker(target.url).get_actor("hang_once").send()
    target.wait_for("runs:hang_once", "1")
    worker.kill()
    start_worker(programs, target)
    assert message.get_result(block=True, timeout=LIMIT) == "delivered again"
