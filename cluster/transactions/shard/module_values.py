"""Refuses a value from another shard that this shard's release of a module cannot read."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.transactions.protocol.messages import StepRefused
from sentrio.node.engine.command import Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_MODULES
from sentrio.node.engine.session import Session
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Error, encode_error
from sentrio.node.rdb.module import peek_module_format


def check_readable(engine: Engine, payload: bytes) -> None:
    """Raise StepRefused if a DUMP payload has a module's value that no loaded module can read."""
    name = peek_module_format(payload)
    if name and name not in engine.module_formats:
        raise StepRefused(encode_error(refusals.SHARD_LACKS_FORMAT % name.encode()))


def check_storable(session: Session, argv: list[bytes]) -> None:
    """Raise StepRefused if a RESTORE would fail at the commit, here or on a replica."""
    engine = session.engine
    check_readable(engine, argv[3])
    if engine.guards.has_stage(STAGE_MODULES):
        command = engine.table.find_logged(argv)
        assert type(command) is Command
        refusal = engine.guards.ask(STAGE_MODULES, STAGE_MODULES, session, command, argv)
        if type(refusal) is Error:
            raise StepRefused(encode_error(refusal.text))
