"""Runs `sentrio migrate`, and reads whole deployments for comparison."""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from sentrio.node.client.info import count_keys
from sentrio.testing import ServerProcess, scale_timeout, wait_until
from sentrio.testing.programs import SENTRIO
from tests.wire import Reply, log_in

LIMIT: Final = 90.0
READERS: Final = {
    b"string": [b"GET"],
    b"list": [b"LRANGE", b"0", b"-1"],
    b"set": [b"SMEMBERS"],
    b"hash": [b"HGETALL"],
    b"zset": [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
    b"stream": [b"XRANGE", b"-", b"+"],
}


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

    def finish(self, line: str = "", code: int = 0) -> dict[str, Any]:
        """Send a last line, check the exit code, and return the JSON document."""
        output, _ = self.process.communicate(line.encode(), scale_timeout(LIMIT))
        assert self.process.returncode == code, self.output
        document: dict[str, Any] = json.loads(output)
        return document


def read_data(masters: Iterable[ServerProcess]) -> dict[tuple[int, bytes], object]:
    """Return the type, deadline and value of every key, by database and name."""
    data: dict[tuple[int, bytes], object] = {}
    for master in masters:
        with log_in(master) as client:
            for database in count_keys(master.info("keyspace")):
                client("SELECT", database)
                keys: Any = client("KEYS", "*")
                kinds: Any = client.pipeline([[b"TYPE", key] for key in keys])
                for key, kind in zip(keys, kinds, strict=True):
                    name, *words = READERS[kind.text]
                    deadline, value = client.pipeline([[b"PEXPIRETIME", key], [name, key, *words]])
                    data[database, key] = kind.text, deadline, _normalize(kind.text, value)
    return data


def _normalize(kind: bytes, value: Reply) -> object:
    items: Any = value
    if kind == b"hash":
        return dict(zip(items[::2], items[1::2], strict=True))
    if kind == b"zset":
        return items[::2], [float(score) for score in items[1::2]]
    return set(items) if kind == b"set" else value
