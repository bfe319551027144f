"""SLOWLOG, COMMANDLOG and LATENCY HISTOGRAM, which a router answers from its own records.

A node still gets each request, to check its arguments and the user's rights.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.planning.broadcasts import ReportMerge
from sentrio.node.engine.command import Command
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import encode

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine

LOG_COMMANDS: Final = (
    *(b"slowlog|get", b"slowlog|len", b"slowlog|reset", b"latency|histogram"),
    *(b"commandlog|get", b"commandlog|len", b"commandlog|reset"),
)


def list_log_merges(engine: Engine) -> dict[bytes, ReportMerge]:
    """Return the functions that replace the nodes' replies, by the name of their command."""
    return dict.fromkeys(LOG_COMMANDS, partial(answer_from_logs, engine))


def answer_from_logs(engine: Engine, argv: list[bytes], parts: list[bytes]) -> bytes:
    """Execute a request that the nodes have accepted, in the protocol of their replies."""
    command = engine.table.find(argv)
    assert type(command) is Command
    reply = command.handler(Session(engine, 0, engine.keyspace.databases[0]), argv)
    return encode(reply, 3 if parts[0].startswith(b"%") else 2)
