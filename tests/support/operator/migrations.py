"""Runs `sentrio migrate`, and reads whole deployments for comparison."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

from sentrio.node.client.info import count_keys
from sentrio.testing import ServerProcess, scale_timeout, wait_until
from sentrio.testing.programs import SENTRIO
from tests.support.clients.wire import Client, log_in

LIMIT: Final = 90.0
READERS: Final = {
    b"string": "GET KEY",
    b"list": "LRANGE KEY 0 -1",
    b"set": "SMEMBERS KEY",
    b"hash": "HGETALL KEY",
    b"zset": "ZRANGE KEY 0 -1 WITHSCORES",
    b"stream": "XINFO STREAM KEY FULL COUNT 0",
    b"ReJSON-RL": "JSON.GET KEY",
    **dict.fromkeys((b"MBbloom--", b"MBbloomCF", b"CMSk-TYPE", b"trietype0"), "DUMP KEY"),
    b"TSDB-TYPE": "TS.RANGE KEY - +",
}
MAX_FIELD_DEADLINE_MS: Final = (1 << 46) - 1  # Only Valkey accepts later ones.
QUICK_SYNC: Final = ("--repl-diskless-sync-delay", "0", "--save", "")
IN_SYNC: Final = "Type `cutover`"


class Contents(NamedTuple):
    """A key. The value of a hash maps each field to its text and its deadline."""

    kind: bytes
    deadline: int
    value: Any


class Migration:
    """A running `sentrio migrate --yes --json`, which the end of a with block kills."""

    def __init__(self, journal: Path, source: str, target: str, *options: str) -> None:
        self._log = Path(tempfile.mkstemp(dir=journal)[1])
        self._position = 0
        words = ["migrate", source, target, "--yes", "--json", "--journal", str(journal)]
        words += ["--timeout", str(scale_timeout(5)), "--max-pause", str(LIMIT), *options]
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [*SENTRIO, *words],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )

    def __enter__(self) -> Migration:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        with self.process:
            self.process.kill()
        if error:
            error.add_note(self.output)

    @property
    def output(self) -> str:
        """All that the command has said."""
        return self._log.read_text()

    def expect(self, text: str) -> None:
        """Wait until the command says this, after what was expected before."""

        def has_answered() -> bool:
            return self.process.poll() is not None or text in self.output[self._position :]

        wait_until(has_answered, f"the words '{text}'", LIMIT)
        self._position = self.output.index(text, self._position) + len(text)

    def type(self, line: str) -> None:
        """Send a line to the command's input."""
        assert self.process.stdin
        self.process.stdin.write(line.encode() + b"\n")
        self.process.stdin.flush()

    def cut_over(self) -> None:
        """Ask for the cutover, and wait until the clients may move."""
        self.type("cutover")
        self.expect("then type `done`")

    def lift_fence(self) -> None:
        """Run the commands that were printed for opening the source again."""
        for command in re.findall(r"^  (redis-cli .*)", self.output, re.MULTILINE):
            assert subprocess.check_output(command.split(), timeout=LIMIT) == b"OK\n"

    def finish(self, line: str = "", code: int = 0) -> dict[str, Any]:
        """Send a last line, check the exit code, and return the JSON document."""
        output, _ = self.process.communicate(line.encode(), scale_timeout(LIMIT))
        assert self.process.returncode == code, self.output
        document: dict[str, Any] = json.loads(output)
        return document


def read_data(masters: Iterable[ServerProcess]) -> dict[tuple[int, bytes], Contents]:
    """Return every key, by database and name."""
    data: dict[tuple[int, bytes], Contents] = {}
    for master in masters:
        with log_in(master) as client:
            for database in count_keys(master.info("keyspace")):
                client("SELECT", database)
                keys: Any = client("KEYS", "*")
                kinds: Any = client.pipeline([[b"TYPE", key] for key in keys])
                for key, kind in zip(keys, kinds, strict=True):
                    if contents := _read_key(client, key, kind.text):
                        data[database, key] = contents
    return data


def assert_equal_data(
    original: dict[tuple[int, bytes], Contents], copy: dict[tuple[int, bytes], Contents]
) -> None:
    """Compare two results of :func:`read_data`, apart from what has expired by now."""
    now = time.time() * 1000
    original, copy = _drop_expired(original, now), _drop_expired(copy, now)
    names = {name for name in copy | original if copy.get(name) != original.get(name)}
    assert not names, {name: (original.get(name), copy.get(name)) for name in names}


def _drop_expired(
    data: dict[tuple[int, bytes], Contents], now_ms: float
) -> dict[tuple[int, bytes], Contents]:
    """Return what is left of the result of :func:`read_data` at a later Unix time."""
    left = {}
    for name, (kind, deadline, value) in data.items():
        if kind == b"hash":
            value = {field: pair for field, pair in value.items() if not 0 <= pair[1] <= now_ms}
        if value != {} and not 0 <= deadline <= now_ms:
            left[name] = Contents(kind, deadline, value)
    return left


def _read_key(client: Client, key: bytes, kind: bytes) -> Contents | None:
    """Return None if the key has expired meanwhile."""
    if kind == b"none":
        return None
    value: Any = client(*(key if word == "KEY" else word for word in READERS[kind].split()))
    if kind == b"hash":
        fields = value[::2]
        reply = client("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
        deadlines: Any = reply if isinstance(reply, list) else [-1] * len(fields)
        deadlines = [min(deadline, MAX_FIELD_DEADLINE_MS) for deadline in deadlines]
        triples = zip(fields, value[1::2], deadlines, strict=True)
        value = {field: (text, deadline) for field, text, deadline in triples if deadline != -2}
    elif kind == b"zset":
        value = value[::2], [float(score) for score in value[1::2]]
    elif kind == b"set":
        value = set(value)
    elif kind == b"ReJSON-RL" and value:
        value = [json.loads(value)]
    elif kind == b"stream" and isinstance(value, list):
        value = _describe_stream(value)
    deadline: Any = client("PEXPIRETIME", key)
    return None if deadline == -2 else Contents(kind, deadline, value)


def _describe_stream(reply: list[Any]) -> object:
    """Return the entries and groups in the reply to XINFO STREAM FULL.

    Idle consumers and counts of deliveries are left out: a source does not replicate all of them.
    """

    def pair(words: list[Any]) -> dict[bytes, Any]:
        return dict(zip(words[::2], words[1::2], strict=True))

    stream = pair(reply)
    groups = {
        group[b"name"]: (
            group[b"last-delivered-id"],
            [(entry, consumer) for entry, consumer, *_ in group[b"pending"]],
        )
        for group in map(pair, stream[b"groups"])
    }
    return stream[b"entries"], stream[b"last-generated-id"], groups
