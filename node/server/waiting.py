"""Lets a task wait for a suspended script to end (:mod:`sentrio.node.engine.suspension`)."""

from __future__ import annotations

import trio

from sentrio.node.engine.engine import Engine


async def wait_for_script(engine: Engine) -> None:
    """Return when no script is suspended, at once if none is.

    The caller may then use the data until its next checkpoint.
    """
    while engine.suspension.is_active:  # another script may begin before this task runs
        ended = trio.Event()
        engine.suspension.defer_if_active(ended.set)
        await ended.wait()
        # A role change may also have been waiting for the script to end, and may have cancelled
        # this task after `ended` was set.
        await trio.lowlevel.checkpoint_if_cancelled()
