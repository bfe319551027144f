"""The scheduling policy of servers and their children."""

from __future__ import annotations

import os

import pytest

from sentrio.node.system import scheduling
from sentrio.node.system.scheduling import Scheduling, take_short_slices


def read_slice() -> int:
    """Return the length of this process's time slices in nanoseconds, or 0 if it is unknown."""
    attributes = scheduling._read()
    return attributes.slice_ns if attributes else 0


def test_server_has_short_slices_except_under_batch_policy() -> None:
    usual = read_slice()
    if not usual or os.sched_getscheduler(0) != os.SCHED_OTHER:
        pytest.skip("this system has no slices of different lengths, or the policy is another one")
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    server = os.fork()
    if not server:
        take_short_slices()
        scheduling = Scheduling()
        seen = []
        for on in (True, False):
            scheduling.set_batch_policy(on)
            seen.append((os.sched_getscheduler(0), read_slice()))
            os.nice(1)  # as an operator might meanwhile
        is_nice = os.getpriority(os.PRIO_PROCESS, 0) == min(nice + 2, 19)
        os._exit(is_nice and seen == [(os.SCHED_BATCH, usual), (os.SCHED_OTHER, 100_000)])
    assert os.waitstatus_to_exitcode(os.waitpid(server, 0)[1]) == 1
