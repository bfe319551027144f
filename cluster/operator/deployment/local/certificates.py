"""The certificates of `sentrio up --tls`, made by a small authority of its own.

The folder `tls` has the authority's certificate (`ca.crt`), and certificates with keys for servers
and for clients. The authority's own key is not kept, so it cannot issue further ones.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Final

from sentrio.cluster.operator.deployment.encryption import open_network
from sentrio.node.system.network import Connector, SystemNetwork

FOLDER: Final = "tls"
AUTHORITY: Final = "ca.crt"
# As the nodes and sentinels see them, each from its own folder.
DIRECTIVES: Final = {
    "tls-cert-file": f"../{FOLDER}/server.crt",
    "tls-key-file": f"../{FOLDER}/server.key",
    "tls-ca-cert-file": f"../{FOLDER}/{AUTHORITY}",
    "tls-auth-clients": "optional",
    "tls-replication": "yes",
}


def prepare(folder: Path) -> None:
    """Make the authority and the certificates, unless they exist. Raises OSError."""
    home = folder / FOLDER
    if (home / AUTHORITY).exists():
        return
    import trustme  # takes long, and is needed only once

    home.mkdir(parents=True, exist_ok=True)
    authority = trustme.CA(organization_name="sentrio up")
    for name in ("server", "client"):
        issued = authority.issue_cert("localhost", "127.0.0.1", "::1", common_name=name)
        key = os.open(home / f"{name}.key", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(key, "wb") as file:
            file.write(issued.private_key_pem.bytes())
        (home / f"{name}.crt").write_bytes(b"".join(p.bytes() for p in issued.cert_chain_pems))
    (home / AUTHORITY).write_bytes(authority.cert_pem.bytes())  # last: now all are complete


def open_local_network(folder: Path, tls: bool) -> Connector:
    """Return the network on which the cluster in ``folder`` can be reached."""
    home = folder.absolute() / FOLDER
    if not tls:
        return SystemNetwork()
    return open_network(
        cacert=str(home / AUTHORITY), cert=str(home / "client.crt"), key=str(home / "client.key")
    )


def describe_options(folder: Path, tls: bool) -> str:
    """Return the options with which redis-cli and `sentrio top` connect, after a blank."""
    path = folder.absolute() / FOLDER / AUTHORITY
    return f" --tls --cacert {shlex.quote(str(path))}" if tls else ""
