"""A slow read whose result is for the server itself, not for a client."""

from __future__ import annotations

from collections.abc import Callable

from sentrio.node.engine.command import Command
from sentrio.node.engine.engine import Engine
from sentrio.node.protocol.resp import CRLF, Error
from sentrio.node.services.slow_reads.child import ReadChild
from sentrio.node.services.slow_reads.relay import CHILD_DIED, take_report


class Computation:
    """Collects the reply of a slow read's child, a bulk string, for the server's own use.

    ``memory`` is the child's memory in bytes, as last measured. ``on_end`` is called once, with the
    string or an error, and must close the child.
    """

    def __init__(
        self,
        engine: Engine,
        command: Command,
        child: ReadChild,
        on_end: Callable[[Computation, bytes | Error], None],
    ) -> None:
        self.child = child
        self.memory = 0
        self._engine = engine
        self._command = command
        self._on_end = on_end
        self._chunks: list[bytes] = []
        self._has_ended = False
        child.watch(self._pump)

    def fail(self, error: Error) -> None:
        """End the read with an error, unless it has already ended."""
        self._end(error)

    def _pump(self) -> None:
        try:
            chunk = self.child.read()
        except BlockingIOError:
            return
        if chunk:
            self._chunks.append(chunk)
            return
        report = take_report(self._engine, self._command, self.child)
        if report is None:
            self._end(CHILD_DIED)
        elif report.error:
            self._end(Error(report.error))
        else:
            self._command.nanoseconds += report.duration_ns
            wire = b"".join(self._chunks)
            self._end(wire[wire.index(CRLF) + len(CRLF) : -len(CRLF)])

    def _end(self, result: bytes | Error) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._chunks = []
            self._on_end(self, result)
