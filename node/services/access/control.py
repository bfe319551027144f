"""Refuses the commands that `protected-control` reserves (:mod:`sentrio.node.acl.control`).

`Engine.call` checks the commands that are marked here. The check therefore also covers calls from
scripts, transactions and modules.
"""

from __future__ import annotations

from sentrio.node.acl.control import is_reserved
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component


class ControlProtection(Component):
    """Refuses the commands that `protected-control` reserves for operators and other servers."""

    def installed(self) -> None:
        for command in self.engine.table.walk():
            command.is_reserved = is_reserved(command)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS
