"""Applies logged commands to an in-process engine, as from its file or from its master."""

from __future__ import annotations

from sentrio.node.engine.component import find_component
from sentrio.node.keyspace.database import LOADING_DATA
from sentrio.node.persistence.aof_replay import AofReplay
from sentrio.node.protocol.resp import RequestParser
from sentrio.node.replication.executor import StreamExecutor
from sentrio.node.replication.replication import Replication
from tests.support.engine.inprocess import LocalServer


def replay_file(reader: LocalServer, wire: bytes) -> None:
    reader.keyspace.inhibit_expiry(LOADING_DATA, True)
    requests = RequestParser(1 << 30).feed(wire)
    AofReplay(reader.engine).run(requests, [0] * len(requests))


def replay_stream(reader: LocalServer, wire: bytes) -> None:
    find_component(reader.engine.components, Replication).role.set(is_replica=True)
    session = reader.engine.open_session()
    session.from_master = True
    StreamExecutor(reader.engine, session, lambda _: None, lambda: None, lambda _: False).apply(
        wire
    )
    assert not reader.engine.statistics.unexpected
