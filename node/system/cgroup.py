"""The limits of the process's control group, as containers and systemd set them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path, PurePosixPath


def find_memory_limit(root: Path = Path("/")) -> int | None:
    """Return the lowest limit in bytes of this process's cgroup and its ancestors, or None.

    Version 1 of cgroups reports "no limit" as a number near 2**63.
    """
    found = _read_limits(root, "memory", ["memory.limit_in_bytes"])
    return min((numbers[0] for numbers in found), default=None)


def find_cpu_limit(root: Path = Path("/")) -> float | None:
    """Return the lowest quota in cores of this process's cgroup and its ancestors, or None."""
    found = _read_limits(root, "cpu", ["cpu.cfs_quota_us", "cpu.cfs_period_us"])
    return min((quota / period for quota, period in found if quota > 0), default=None)


def _read_limits(root: Path, controller: str, old_names: list[str]) -> Iterator[list[int]]:
    """Yield the numbers in each cgroup's `<controller>.max`, or in ``old_names`` for version 1.

    In a container, the cgroup's own files are often at the root of the mount, so the root is
    searched too.
    """
    try:
        lines = (root / "proc/self/cgroup").read_text(errors="surrogateescape").splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers:
            mount, names = root / "sys/fs/cgroup", [f"{controller}.max"]
        elif controller in controllers.split(","):
            mount, names = root / "sys/fs/cgroup" / controller, old_names
        else:
            continue
        group = PurePosixPath(path.lstrip("/"))
        for folder in (group, *group.parents):
            with contextlib.suppress(OSError, ValueError):  # missing, or "max"
                text = b" ".join((mount / folder / name).read_bytes() for name in names)
                yield [int(word) for word in text.split(b" ")]
