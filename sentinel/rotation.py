"""Applies a rotation of the cluster secret to a sentinel's outgoing logins."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.services.access.rotation import DEFAULT_NAMES, SecretRotation

if TYPE_CHECKING:
    from sentrio.node.config.credentials import CredentialChange
    from sentrio.node.server.server import Server
    from sentrio.sentinel.driver import SentinelDriver
    from sentrio.sentinel.monitor.state import MonitorOptions


class SentinelRotation(SecretRotation):
    """The rotation at a sentinel, which also updates `auth-pass` and `sentinel-pass`.

    Open connections to servers and other sentinels are kept, since they stay authenticated.
    """

    def __init__(self, server: Server, driver: SentinelDriver) -> None:
        super().__init__(server)
        self._driver = driver

    def _list_options(self) -> list[MonitorOptions]:
        state = self._driver.state
        options = [master.options for master in state.masters.values()]
        options += [cluster.options for cluster in state.clusters.values()]
        return [each for each in options if each.auth_user in DEFAULT_NAMES]

    def shows_values(self) -> bool:
        # CREDENTIALS must not reveal the cluster secret here. A sentinel's clients may
        # need no password, or a different password than the nodes' clients.
        return False

    def renew_logins(self, change: CredentialChange) -> None:
        state, config = self._driver.state, self.engine.config
        self._driver.read_credentials()

        def renew(value: str) -> str:
            # A password that was also the secret stays as it is.
            return value if value == config.text("requirepass") else change.renew(value)

        for options in self._list_options():
            options.auth_pass = renew(options.auth_pass)
        if state.sentinel_user in DEFAULT_NAMES:
            state.sentinel_pass = renew(state.sentinel_pass)
        self._driver.machine.context.unsaved = True
