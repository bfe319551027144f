"""Refuses the commands that are reserved for the cluster secret (:mod:`sentrio.node.acl.control`).

`Engine.call` checks the commands that are marked here. The check therefore also covers calls from
scripts, transactions and modules.
"""

from __future__ import annotations

from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component


class ControlProtection(Component):
    """Refuses the commands that are reserved for operators and other servers."""

    def installed(self) -> None:
        self.engine.table.reserve_control_commands()

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS
