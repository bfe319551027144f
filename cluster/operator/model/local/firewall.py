"""Lets iptables tell the processes of `sentrio up` apart, although they share one address.

Ports identify only the connections that a process accepts. So each process also gets its own
supplementary group, which iptables can match for all sockets of the process. This needs root.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import os
from typing import Final

FIRST_GROUP: Final = 1_400_000_000
"""The base for group IDs, far above the IDs that systems assign. A process's group ID is this
number plus its port.
"""


def join_group(port: int) -> None:
    """Add this process to the supplementary group for ``port``, if it has the privilege."""
    with contextlib.suppress(OSError):
        os.setgroups([*os.getgroups(), FIRST_GROUP + port])


def has_group() -> bool:
    """Return whether :func:`join_group` has worked for this process.

    If it has, it has also worked for the other processes of `sentrio up`.
    """
    return any(FIRST_GROUP <= group < FIRST_GROUP + (1 << 16) for group in os.getgroups())


def make_drop_rule(port: int, seconds: float) -> list[str]:
    """Return an iptables rule that drops all packets sent by the process on ``port``.

    The rule expires after ``seconds``, even if nobody deletes it.
    """
    end = dt.datetime.now(dt.UTC) + dt.timedelta(seconds=seconds)
    owner = ["-m", "owner", "--gid-owner", str(FIRST_GROUP + port), "--suppl-groups"]
    expiry = ["-m", "time", "--datestop", f"{end:%Y-%m-%dT%H:%M:%S}"]
    return ["OUTPUT", "-o", "lo", *owner, *expiry, "-j", "DROP"]
