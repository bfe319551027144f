"""Keeps a second process from using a node's append-only file.

Two nodes would both append to it, and a rewrite by either would drop the other's writes.
"""

from __future__ import annotations

import os

from sentrio.node.config import Config
from sentrio.node.disk.errors import explain
from sentrio.node.disk.files import Files
from sentrio.node.server.process import CannotStart
from sentrio.node.system.log import Log


def lock_log(config: Config, files: Files, log: Log) -> None:
    """Lock the log's directory until the process ends, if there is a log. Raises CannotStart."""
    if not config.boolean("appendonly"):
        return
    path = os.path.join(config.text("dir"), config.text("appenddirname"))  # noqa: PTH118
    try:
        files.make_folder(path)
        files.lock(files.open(path))
    except BlockingIOError:
        raise CannotStart(
            f"Another running node keeps its append-only file in {path}. Give each node a folder "
            "of its own with --dir."
        ) from None
    except OSError as error:
        # Some network file systems cannot lock a directory. Loading reports any other fault.
        log.warning(f"Can't lock {path}: {explain(error)}. Start no other node in that folder.")
