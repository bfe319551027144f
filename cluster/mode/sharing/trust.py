"""The links on which the shared table travels. Write access to it is enough to create a user."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.anti_entropy import LinkPolicy

if TYPE_CHECKING:
    from sentrio.cluster.machine.state import ClusterLink
    from sentrio.cluster.mode.bus import Bus
    from sentrio.node.engine.engine import Engine

LOOPBACK_ADDRESSES: Final = ("127.0.0.1", "::1")


class Trust(LinkPolicy):
    """Trusts authenticated links, and any peer that could do everything at the client port."""

    def __init__(self, engine: Engine, bus: Bus) -> None:
        self._engine = engine
        self._bus = bus
        self._was_open = False

    @property
    def can_share(self) -> bool:
        """Whether any link can be trusted."""
        return self._bus.authenticator.has_secret or self._has_tls or self._is_open

    @property
    def _has_tls(self) -> bool:
        return self._engine.config.boolean("tls-cluster")

    @property
    def _is_open(self) -> bool:
        default = self._engine.users.default
        return self._was_open or (default.is_open and default.unlimited)

    @contextmanager
    def retain(self) -> Iterator[None]:
        """Keep trusting the present links, so that the first password reaches the other nodes."""
        self._was_open = self._is_open
        try:
            yield
        finally:
            self._was_open = False

    def trusts(self, link: ClusterLink) -> bool:
        if self._bus.is_authenticated(link) or self._has_tls:
            return True
        is_protected = self._engine.config.boolean("protected-mode")
        return self._is_open and (not is_protected or link.peer in LOOPBACK_ADDRESSES)
