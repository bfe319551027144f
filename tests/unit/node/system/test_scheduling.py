"""The scheduling policy of servers and their children."""

from __future__ import annotations

import os

import pytest

from sentrio.node.system import scheduling
from sentrio.node.system.scheduling import take_batch_policy, take_short_slices


def read_slice() -> int:
    """Return the length of this process's time slices in nanoseconds, or 0 if it is unknown."""
    attributes = scheduling._read()
    return attributes.slice_ns if attributes else 0


def test_server_has_short_slices_and_its_child_has_the_batch_policy() -> None:
    usual = read_slice()
    if not usual or os.sched_getscheduler(0) != os.SCHED_OTHER:
        pytest.skip("this system has no slices of different lengths, or the policy is another one")
    server = os.fork()
    if not server:
        seen = []
        # The last call finds a policy other than the default, as after chrt, and must keep it.
        for change in (take_short_slices, take_batch_policy, take_short_slices):
            change()
            seen.append((os.sched_getscheduler(0), read_slice()))
        os._exit(seen == [(os.SCHED_OTHER, 1_000_000), *[(os.SCHED_BATCH, usual)] * 2])
    assert os.waitstatus_to_exitcode(os.waitpid(server, 0)[1]) == 1
