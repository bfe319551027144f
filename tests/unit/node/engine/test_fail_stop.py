"""After an unexpected exception, either the log agrees with the data, or the server stops."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Final

import pytest

from sentrio.node.engine.command import Command, Group, key
from sentrio.node.engine.component import Component
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply
from sentrio.node.replication.executor import StreamExecutor
from sentrio.node.system.assertions import on_fatal
from sentrio.node.types.set.value import Set
from tests.support.clients.wire import Error
from tests.support.engine.inprocess import (
    LocalServer,
    check_account,
    follow_log,
    read_log,
    run_transaction,
)

pytestmark = pytest.mark.provokes_bug

GROUP: Final = Group("generic")


def run_unreported(ctx: Session, argv: list[bytes]) -> None:
    """Run a command's handler, and take back its report of the change."""
    keyspace = ctx.engine.keyspace
    dirty = keyspace.dirty
    ctx.engine.table.commands[argv[0]].handler(ctx, argv)
    keyspace.dirty, keyspace.pending = dirty, False


@GROUP.command(
    "halfway", -3, "write", keys=[key("RW update", 2)], since="1.0.0", summary="Fails late."
)
def fail_halfway(ctx: Session, argv: list[bytes]) -> Reply:
    run_unreported(ctx, argv[1:])
    raise MemoryError


@GROUP.command("emptying", 2, "write", keys=[key("RW update")], since="1.0.0", summary="Corrupts.")
def leave_empty_set(ctx: Session, argv: list[bytes]) -> Reply:
    members = ctx.db.find_for_write(argv[1])
    assert isinstance(members, Set)
    members.remove(b"member")
    raise MemoryError


@GROUP.command("keyless", -1, "write", since="1.0.0", summary="Runs a command, if any, and fails.")
def fail_without_keys(ctx: Session, argv: list[bytes]) -> Reply:
    if argv[1:]:
        ctx.engine.table.commands[argv[1]].handler(ctx, argv[1:])
    raise ZeroDivisionError


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer() as server:
        server.engine.table.install(GROUP)
        yield server


@pytest.fixture
def exits() -> Iterator[list[str]]:
    """Collect the reasons for which a process would have exited."""
    reasons: list[str] = []
    on_fatal.append(reasons.append)
    yield reasons
    on_fatal.remove(reasons.append)


def replay(log: list[list[bytes]]) -> object:
    with LocalServer() as replica:
        client = replica.connect()
        for argv in log:
            client(*argv)
        return client("LRANGE", "k", 0, -1), client("PTTL", "k")


@pytest.mark.parametrize("is_queued", [False, True], ids=["alone", "in-transaction"])
@pytest.mark.parametrize("words", [["rpush", "k", "b"], ["del", "k"], ["persist", "k"]], ids=str)
def test_a_handler_that_fails_halfway_has_its_keys_logged(
    server: LocalServer, exits: list[str], words: list[str], is_queued: bool
) -> None:
    log, client = follow_log(server), server.connect()
    client("RPUSH", "k", "a")
    client("PEXPIRE", "k", 5000)
    if is_queued:
        (reply,) = run_transaction(client, ["HALFWAY", *words])
    else:
        reply = client("HALFWAY", *words)
    assert isinstance(reply, Error)
    state = client("LRANGE", "k", 0, -1), client("PTTL", "k")
    assert state != ([b"a"], 5000)
    check_account(server.keyspace.databases[0])
    assert replay(read_log(log)) == state, "the replica differs from its master"
    assert not exits


def test_a_handler_that_has_changed_nothing_only_gets_an_error(
    server: LocalServer, exits: list[str]
) -> None:
    log, client = follow_log(server), server.connect()
    assert isinstance(client("KEYLESS"), Error)
    server.engine.check_logged()
    assert (read_log(log), exits) == ([], [])


@pytest.mark.parametrize("words", [["KEYLESS", "del", "k"], ["EMPTYING", "k"]], ids=str)
def test_a_change_that_cannot_be_logged_stops_the_server(
    server: LocalServer, exits: list[str], words: list[str]
) -> None:
    follow_log(server)
    client = server.connect()
    client("SADD", "k", "member")
    with pytest.raises(Exception):  # noqa: B017, PT011 - whatever has prevented the logging
        client(*words)
    assert exits == ["a command has failed halfway, and its changes cannot be logged"]


@pytest.mark.parametrize(
    "requests",
    [
        [["SET", "k", "v"]],
        [["MULTI"], ["SET", "k", "v"], ["EXEC"]],
        [["EVAL", "pcall(redis.call, 'SET', 'k', 'v')", "0"]],
    ],
    ids=["command", "transaction", "script"],
)
def test_a_failing_reader_of_the_log_stops_the_server(
    server: LocalServer, exits: list[str], requests: list[list[str]]
) -> None:
    def fail(wire: bytes) -> None:
        raise MemoryError

    follow_log(server)
    server.engine.command_log.attach(fail)
    client = server.connect()
    for words in requests[:-1]:
        client(*words)
    with pytest.raises((MemoryError, AssertionError)):
        client(*requests[-1])
    assert exits == ["a change could not be logged"]


class FaultyTick(Component):
    """Periodic work that runs a request's handler, and fails before logging its change."""

    def tick(self, now_ns: int) -> None:
        self.engine.table.commands[b"set"].handler(self.engine.open_session(), [b"set", b"k", b"v"])
        raise ZeroDivisionError


def test_periodic_work_that_leaves_a_change_unlogged_stops_the_server(
    server: LocalServer, exits: list[str]
) -> None:
    follow_log(server)
    with pytest.raises(AssertionError):
        server.server._tick((FaultyTick(server.engine),))
    assert exits == ["a change could not be logged"]


@pytest.mark.parametrize("is_in_handler", [False, True], ids=["observer", "handler"])
def test_a_replica_that_fails_within_its_stream_stops(
    server: LocalServer, exits: list[str], is_in_handler: bool
) -> None:
    def fail(session: Session, command: Command, argv: list[bytes]) -> None:
        raise ZeroDivisionError

    session = server.engine.open_session()
    session.from_master = True
    executor = StreamExecutor(server.engine, session, sys.exit, lambda: None, lambda _: False)
    stream = b"*3\r\n$7\r\nHALFWAY\r\n$4\r\nincr\r\n$1\r\nk\r\n"
    if not is_in_handler:
        server.engine.observers.commands.append(fail)
        stream = b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n"
    with pytest.raises(Exception):  # noqa: B017, PT011 - the cause differs
        executor.apply(stream)
    assert len(exits) == 1, "the replica goes on, and its offset does not match its data"
