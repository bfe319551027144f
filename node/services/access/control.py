"""Refuses the commands that `protected-control` reserves (:mod:`sentrio.node.acl.control`).

The check wraps the handler of each reserved command. It therefore also covers calls from scripts,
transactions and modules, and adds no cost to other commands.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET, is_reserved
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.redaction import REDACTED
from sentrio.node.protocol.resp import Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session


class ControlProtection(Component):
    """Refuses the commands that `protected-control` reserves for operators and other servers."""

    def installed(self) -> None:
        for command in self.engine.table.walk():
            if is_reserved(command):
                command.handler = partial(self._execute, command.name, command.handler)

    def _execute(
        self,
        name: bytes,
        handler: Callable[[Session, list[bytes]], Reply],
        ctx: Session,
        argv: list[bytes],
    ) -> Reply:
        if ctx.is_application:
            if name == b"migrate":
                # Redact the password here, because the handler that would do so does not run.
                argv[6:] = [REDACTED] * len(argv[6:])
            raise ReplyError(NEEDS_CLUSTER_SECRET % (b"The command '%b'" % name))
        return handler(ctx, argv)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS
