"""Refuses the folder of a plain cluster, which earlier versions of `sentrio up` could make."""

from __future__ import annotations

import contextlib
import shlex
from pathlib import Path

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.local.plan import DATABASES


def check_kind(folder: Path) -> None:
    """Raise Refused, with the way to move the data, if the folder has a cluster without a catalog.

    The nodes would refuse too, but only after other files of the folder have changed.
    """
    files = {}
    for path in sorted(folder.glob("[0-9]*/nodes.conf")):
        with contextlib.suppress(OSError):  # the node reports a file that cannot be read
            files[path.parent.name] = path.read_bytes()
    has_slots = any(b"connected 0" in content for content in files.values())
    if not has_slots or any(b" catalog " in content for content in files.values()):
        return
    appendonly = "yes" if any(folder.glob("*/appendonlydir")) else "no"
    raise Refused(
        f"{folder} has a cluster without synchronous replication, and `sentrio up` now runs only "
        "managed clusters. Nothing was changed. To move the data to a new folder, run the "
        "commands below. Add any modules to `node`, and your options, such as a password, "
        "to `up`.\n"
        f"  for port in {' '.join(files)}; do sentrio node --port $port --bind 127.0.0.1 "
        f"--dir {shlex.quote(str(folder))}/$port --cluster-enabled yes "
        f"--cluster-databases {DATABASES} --appendonly {appendonly} --daemonize yes; done\n"
        f"  sentrio status {min(files)} --wait 600\n"
        f"  sentrio cluster backup {min(files)} plain-backup\n"
        f"  for port in {' '.join(files)}; do sentrio cli -p $port SHUTDOWN 2>/dev/null; done\n"
        "  sentrio up --wait --dir managed-cluster\n"
        "  sentrio cluster restore --dir managed-cluster plain-backup"
    )
