"""Ends the server when an unexpected exception may have left its data and its log apart.

The rule: **a server survives an exception only if all its changes are logged.** Code that logs, or
that makes a change which cannot be left half done, calls :meth:`FailStop.stop` when it fails. Code
that swallows an exception first calls ``Engine.check_logged``.

A server that stops exits as for a fatal assertion, so no reply of that batch leaves, and no
shutdown is recorded.

The exception is raised in                       The server
-----------------------------------------------  ---------------------------------------------------
A command's handler                              Logs the present value of each key that the command
                                                 may write, as RESTORE or DEL, and replies `NOREPLY`
                                                 (`node/engine/failed_commands.py`). A module's
                                                 command logs its values itself

The same, if a value cannot be saved and         Exits
loaded, or if the keys do not show all changes,
as with FLUSHALL, SWAPDB, MOVE and COPY

The rest of a request, such as an observer or    Logs the command, and closes the connection. A
the encoding of the reply                        router's request is recorded as executed

Periodic work                                    Goes on, unless a change is unlogged, a transaction
                                                 is open, or memory has run out

Logging, serving blocked clients, a commit or a  Exits
rollback

A barrier, such as the write of the append-only  Exits
file, or any task

A replica's execution of its stream              Exits. If a handler fails for another reason than
                                                 memory, `propagation-error-behavior` applies

A dying master names the request to its router.
"""

# Compiled by mypyc.
from __future__ import annotations

import contextlib
from collections.abc import Callable

from sentrio.node.system.assertions import fatal


class FailStop:
    """Ends the process before another reply leaves.

    A server inside a test's process cannot exit. There :meth:`stop` returns, and the caller lets
    its exception propagate. Nothing may then swallow an exception, so ``Server.run`` raises it.
    """

    __slots__ = ("reason", "is_check_due", "on_stop")

    def __init__(self) -> None:
        self.reason = ""  # why the server has stopped, or "" while it runs
        self.is_check_due = False  # the next replies must wait for ``Engine.check_logged``
        self.on_stop: list[Callable[[], None]] = []  # called while the exception is being handled

    def stop(self, reason: str) -> None:
        """End the process, without writing buffered changes or sending replies."""
        if self.reason:
            return
        self.reason = reason
        self.is_check_due = True
        for notify in self.on_stop:
            with contextlib.suppress(Exception):  # memory may be exhausted
                notify()
        fatal(reason)

    def raise_if_stopped(self) -> None:
        """Raise AssertionError if :meth:`stop` has been called."""
        if self.reason:
            raise AssertionError(self.reason)
