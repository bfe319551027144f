"""What the readers of the command log receive."""

from __future__ import annotations

from sentrio.node.engine.command_log import MESSAGE, CommandLog
from sentrio.node.protocol.resp import encode_request


def wire(*texts: str) -> bytes:
    """Return requests as they are logged."""
    return b"".join(encode_request(text.encode().split()) for text in texts)


def logged(log: CommandLog, *requests: tuple[int, str], atomic: bool = True) -> None:
    log.append([(db, text.encode().split()) for db, text in requests], atomic=atomic)


def test_select_is_logged_when_the_database_changes() -> None:
    log = CommandLog()
    parts: list[bytes] = []
    log.attach(parts.append)
    logged(log, (0, "SET a 1"))
    logged(log, (0, "SET a 2"))
    logged(log, (3, "SET a 3"))
    assert parts == [wire("SELECT 0", "SET a 1"), wire("SET a 2"), wire("SELECT 3", "SET a 3")]


def test_only_atomic_units_are_wrapped_in_multi() -> None:
    log = CommandLog()
    parts: list[bytes] = []
    log.attach(parts.append)
    logged(log, (0, "SET a 1"), (0, "SET b 1"))
    logged(log, (0, "DEL a"), (0, "DEL b"), atomic=False)
    assert parts == [
        wire("SELECT 0", "MULTI", "SET a 1", "SET b 1", "EXEC"),
        wire("DEL a", "DEL b"),
    ]


def test_messages_go_only_to_readers_that_request_them() -> None:
    """Both readers see the right databases. A unit that is left with one change has no MULTI."""
    log = CommandLog()
    file: list[bytes] = []
    replicas: list[bytes] = []
    log.attach(file.append)
    log.attach(replicas.append, messages=True)
    logged(log, (MESSAGE, "PUBLISH c m"))
    logged(log, (MESSAGE, "PUBLISH c m"), (2, "SET a 1"))
    logged(log, (2, "SET a 2"))
    assert file == [wire("SELECT 2", "SET a 1"), wire("SET a 2")]
    assert replicas == [
        wire("PUBLISH c m"),
        wire("MULTI", "PUBLISH c m", "SELECT 2", "SET a 1", "EXEC"),
        wire("SET a 2"),
    ]
    log.detach(replicas.append)
    assert not log.message_readers
    logged(log, (MESSAGE, "PUBLISH c m"))
    assert len(file) == 2


def test_a_reader_may_detach_after_an_exit_has_dropped_it() -> None:
    """A shutdown during a script drops all readers, and a slot export ends after that."""
    log = CommandLog()
    export: list[bytes] = []
    log.attach(export.append)
    log.readers = []
    log.detach(export.append)
    assert not log.readers
