"""Says at a sentinel's start if protected mode locks out the servers that it works with."""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from sentrio.node.config.logins import find_secret
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component

if TYPE_CHECKING:
    from sentrio.sentinel.driver import SentinelDriver


class LockoutWarning(Component):
    """Logs the warning. It must be installed after the components that define the users."""

    def __init__(self, driver: SentinelDriver) -> None:
        super().__init__(driver.engine)
        self._state = driver.state

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def installed(self) -> None:
        engine = self.engine
        is_closed = engine.config.boolean("protected-mode") and not find_secret(engine.config)
        if is_closed and engine.users.default.needs_no_password and (host := self._find_remote()):
            engine.log.warning(
                "WARNING: Protected mode is on and no password is set, so this sentinel refuses "
                f"all connections from other machines, although it works with {host}. Sentinels "
                "there cannot get its vote, and a failover may lack its quorum. Give all sentinels "
                "the same `requirepass`, after giving it to the nodes as `sync-sentinel-pass`. "
                "Or on a trusted network, set `protected-mode no`."
            )

    def _find_remote(self) -> str:
        """Return the host of another sentinel, or else of a server, that is not at loopback."""
        masters, clusters = self._state.masters.values(), self._state.clusters.values()
        addresses = [
            *(peer.address for master in masters for peer in master.peers.values()),
            *(each.address for master in masters for each in (master, *master.replicas.values())),
            *(cluster.address for cluster in clusters),
        ]
        remote = (each for each in addresses if not (each.ip and ip_address(each.ip).is_loopback))
        return next((each.host for each in remote), "")
