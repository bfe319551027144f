"""What a console is told at its start."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import Connector


@dataclass(frozen=True, slots=True)
class Settings:
    """The options of `sentrio console`.

    The observer uses ``credentials``, and so does everyone unless ``needs_login``. ``timeout`` is
    in seconds. ``host_names`` are those by which browsers may address the console, besides
    `localhost` and IP addresses. ``up_folder`` is that of the `sentrio up` for the playground.
    """

    network: Connector
    credentials: Credentials
    timeout: float
    address: Address
    needs_login: bool = False
    is_read_only: bool = False
    host_names: Sequence[str] = ()
    certificate: tuple[Path, Path] | None = None  # and its key
    backup_folder: Path | None = None
    up_folder: Path | None = None

    @property
    def url(self) -> str:
        """The console's address for a browser."""
        return f"http{'s' if self.certificate else ''}://{self.address}/"
