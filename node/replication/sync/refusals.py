"""The errors of a node that cannot confirm a request.

Client libraries look only at an error's first word. `docs/reference/guarantees.md` describes
how they react to each.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.engine.session import Session
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Error

UNCONFIRMED: Final = Error(refusals.NOT_REPLICATED)
TOO_FEW_REPLICAS: Final = Error(
    b"NOSYNCREPLICAS Fewer replicas are in sync than min-sync-replicas demands. Start a replica, "
    b"or lower the setting."
)
NO_SECOND_COPY: Final = Error(
    b"NOSYNCREPLICAS No replica is in sync, and there is no append-only file. Start a replica, or "
    b'set appendonly yes. If this is a cache, start its nodes with appendonly no and save "".'
)


def refuse(session: Session, is_clustered: bool, reason: str) -> Error:
    """Return an error that makes the client look for another master.

    Use it only for requests that have had no effect. Outside a cluster, the connection is closed
    after the error, because most clients ignore the error itself.
    """
    if is_clustered:
        return Error(b"CLUSTERDOWN This master cannot serve its slots: %b" % reason.encode())
    session.closing = True
    return Error(b"READONLY This server cannot act as the master: %b" % reason.encode())
