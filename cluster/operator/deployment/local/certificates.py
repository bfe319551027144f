"""The certificates of `sentrio up --tls`, issued by a throwaway CA.

The folder `tls` has the CA certificate (`ca.crt`), and a certificate and key each for servers and
for clients. The CA's key is discarded, so no further certificates can be issued.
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
# The paths are relative to the folder of a node or sentinel.
DIRECTIVES: Final = {
    "tls-cert-file": f"../{FOLDER}/server.crt",
    "tls-key-file": f"../{FOLDER}/server.key",
    "tls-ca-cert-file": f"../{FOLDER}/{AUTHORITY}",
    "tls-auth-clients": "optional",
    "tls-replication": "yes",
}


def prepare(folder: Path) -> None:
    """Create the CA and the certificates, unless they exist. Raises OSError."""
    home = folder / FOLDER
    if (home / AUTHORITY).exists():
        return
    import trustme  # slow to import, and needed only once

    home.mkdir(parents=True, exist_ok=True)
    authority = trustme.CA(organization_name="sentrio up")
    for name in ("server", "client"):
        issued = authority.issue_cert("localhost", "127.0.0.1", "::1", common_name=name)
        key = os.open(home / f"{name}.key", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(key, "wb") as file:
            file.write(issued.private_key_pem.bytes())
        (home / f"{name}.crt").write_bytes(b"".join(p.bytes() for p in issued.cert_chain_pems))
    (home / AUTHORITY).write_bytes(authority.cert_pem.bytes())  # last, to mark completion


def open_local_network(folder: Path, tls: bool) -> Connector:
    """Return the network on which the cluster in ``folder`` can be reached."""
    home = folder.absolute() / FOLDER
    if not tls:
        return SystemNetwork()
    return open_network(
        cacert=str(home / AUTHORITY), cert=str(home / "client.crt"), key=str(home / "client.key")
    )


def describe_options(folder: Path, tls: bool) -> str:
    """Return the TLS options for redis-cli and `sentrio top`, with a leading space."""
    path = folder.absolute() / FOLDER / AUTHORITY
    return f" --tls --cacert {shlex.quote(str(path))}" if tls else ""
