"""The kernel's scheduling policy for this server.

On a machine with more busy processes than cores, a server waits for a core before it can answer.
Linux lets the running process finish its time slice of a few milliseconds first, unless the waking
process has asked for shorter slices (Linux 6.12 and later). Servers ask for the shortest, 0.1 ms.
They get the same share of processor time, but in shorter slices, and sooner after a request.

A host that runs masters and replicas side by side may have fewer cores than servers. The kernel
favours processes that have just woken. So a replica that receives data from its master would
preempt a working master or client, although no client waits for the replication stream. The policy
``SCHED_BATCH`` (see sched(7)) prevents that: the replica gets the same share of processor time, but
does not preempt other processes.

The same holds for a child that writes a snapshot while its parent serves clients.
"""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from typing import Any, Final, NamedTuple

# The numbers of the system calls sched_setattr and sched_getattr, which glibc wraps only since
# 2.41. On other architectures, the scheduling policy is left unchanged.
_NUMBERS: Final = {"x86_64": (314, 315), "aarch64": (274, 275), "riscv64": (274, 275)}
_IS_KNOWN: Final = sys.platform == "linux" and sys.maxsize > 2**32
_SET, _GET = _NUMBERS.get(os.uname().machine, (0, 0)) if _IS_KNOWN else (0, 0)
_LIBC: Final[Any] = ctypes.CDLL(None) if _SET else None
_ORDINARY: Final = 0  # SCHED_OTHER
_BATCH: Final = 3  # SCHED_BATCH
_SHORT_NS: Final = 100_000  # the minimum that Linux allows


class _Attributes(NamedTuple):
    """The kernel's structure ``sched_attr``."""

    size: int
    policy: int
    flags: int
    nice: int
    priority: int
    slice_ns: int  # 0: the system's default
    deadline: int
    period: int


_FORMAT: Final = struct.Struct("=IIQiIQQQ")


class Scheduling:
    """The scheduling policy of the calling thread, which is the one that executes requests.

    Threads and child processes inherit the policy that is set when they start, and keep it. A
    policy that the operator has chosen (chrt) is not changed. ``has_batch_policy`` is true while
    this object has set ``SCHED_BATCH``.
    """

    __slots__ = ("has_batch_policy", "_is_permitted", "_slice_ns")

    def __init__(self) -> None:
        self.has_batch_policy = False
        self._is_permitted = True
        self._slice_ns = 0  # the length of time slices under the ordinary policy

    def set_batch_policy(self, on: bool) -> None:
        """Switch to ``SCHED_BATCH``, or back to the ordinary policy, if permitted."""
        if on == self.has_batch_policy or not self._is_permitted:
            return
        before, after = (_ORDINARY, _BATCH) if on else (_BATCH, _ORDINARY)
        now = _read()
        if now is None or now.policy != before:
            self._is_permitted = False
        else:
            # SCHED_BATCH uses the system's default slice length.
            slice_ns = 0 if on else self._slice_ns
            self._is_permitted = _write(now._replace(policy=after, slice_ns=slice_ns))
            self._slice_ns = now.slice_ns
        self.has_batch_policy = on and self._is_permitted


def take_short_slices() -> None:
    """Request short time slices, so that Linux runs the calling thread soon after it wakes."""
    attributes = _read()
    if attributes is not None and attributes.policy == _ORDINARY:
        _write(attributes._replace(slice_ns=_SHORT_NS))


def _read() -> _Attributes | None:
    """Return the calling thread's attributes, or None if they are unavailable."""
    if _LIBC is None:
        return None
    buffer = ctypes.create_string_buffer(_FORMAT.size)
    if _LIBC.syscall(_GET, 0, buffer, _FORMAT.size, 0):
        return None
    return _Attributes(*_FORMAT.unpack(buffer.raw))


def _write(attributes: _Attributes) -> bool:
    """Change the calling thread's attributes. Return False if the system refuses."""
    return not _LIBC.syscall(_SET, 0, _FORMAT.pack(*attributes), 0)
