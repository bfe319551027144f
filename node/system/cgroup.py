"""The memory limit of the process's control group, as containers and systemd set it."""

from __future__ import annotations

import contextlib
from pathlib import Path, PurePosixPath


def find_memory_limit(root: Path = Path("/")) -> int | None:
    """Return the lowest limit in bytes of this process's cgroup and its ancestors, or None.

    Both versions of cgroups are read. Version 1 reports "no limit" as a number near 2**63. In a
    container, the cgroup's own files are often at the root of the mount, so the root is searched
    too.
    """
    try:
        lines = (root / "proc/self/cgroup").read_text(errors="surrogateescape").splitlines()
    except OSError:
        return None
    limits = []
    for line in lines:
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers:
            mount, name = root / "sys/fs/cgroup", "memory.max"
        elif "memory" in controllers.split(","):
            mount, name = root / "sys/fs/cgroup/memory", "memory.limit_in_bytes"
        else:
            continue
        group = PurePosixPath(path.lstrip("/"))
        for folder in (group, *group.parents):
            with contextlib.suppress(OSError, ValueError):  # missing, or "max"
                limits.append(int((mount / folder / name).read_bytes()))
    return min(limits, default=None)
