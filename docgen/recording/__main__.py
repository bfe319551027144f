"""The scenario: a cluster that works, a master that is killed, a cluster that works again."""

from __future__ import annotations

import os
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from redis import Redis

from docgen.recording.client import Writer
from docgen.recording.drawing import Frame, draw
from docgen.recording.terminal import Line, Terminal

TARGET: Final = Path(__file__).resolve().parents[2] / "docs/images/failover.svg"
TITLE: Final = "sentrio up: a master is killed, and its replica takes over"
COLUMNS: Final = 100
ROWS: Final = 24
ROUTER_PORT: Final = 6379
VICTIM: Final = 7002
BEFORE: Final = 4.0  # seconds that are shown before the kill, and after it
AFTER: Final = 7.0
HOLD: Final = 5.0
START_SECONDS: Final = 120.0


class Recording:
    """The frames of a run. ``notes`` are shown below the terminal."""

    def __init__(self, terminal: Terminal) -> None:
        self.frames: list[Frame] = []
        self.notes: list[Line] = []
        self._terminal = terminal
        self._begin = time.monotonic()

    def record(self, seconds: float, writer: Writer) -> None:
        """Take a frame whenever the screen has changed."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            if self._terminal.run(0.2):
                self.take(describe(writer))

    def take(self, status: str, *, is_last: bool = False) -> None:
        """Take a frame, if the terminal has changed since the last one."""
        screen = self._terminal.read()
        screen += [()] * (ROWS - len(screen))
        lines = [*screen, (), *self.notes, ((status, "blue"),)]
        if is_last or not self.frames or self.frames[-1][1][:-1] != lines[:-1]:
            self.frames.append((time.monotonic() - self._begin, lines))


def describe(writer: Writer) -> str:
    """Return a summary of the client's writes."""
    return (
        f"client: {writer.acknowledged:,} writes acknowledged, "
        f"longest wait {writer.longest_wait:.2f} s"
    )


def wait_for_cluster(terminal: Terminal) -> None:
    """Wait until all nodes, replicas and sentinels work."""
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end:
        terminal.run(0.5)
        title = "".join(text for line in terminal.read()[:1] for text, _ in line)
        if "3 sentinels" in title and "Healthy" in title:
            return
    sys.exit(f"The cluster did not start within {START_SECONDS:.0f} s.")


def main() -> None:
    """Record a run, and write the picture."""
    command = sys.argv[1:] or [sys.executable, "-m", "sentrio"]
    with tempfile.TemporaryDirectory() as folder:
        terminal = Terminal([*command, "up"], Path(folder), COLUMNS, ROWS)
        try:
            wait_for_cluster(terminal)
            writer = Writer(ROUTER_PORT)
            writer.start()
            terminal.run(2.0)
            recording = Recording(terminal)
            recording.notes = [(("$ ", "default"),)]
            recording.record(BEFORE, writer)
            process = int(Redis(port=VICTIM).info("server")["process_id"])
            order = f"$ kill -9 {process}    # the master on port {VICTIM}"
            recording.notes = [((order, "bold"),)]
            recording.take(describe(writer))
            os.kill(process, signal.SIGKILL)
            recording.record(AFTER, writer)
            writer.stop()
            recording.take(f"{describe(writer)}, {writer.count_lost()} lost", is_last=True)
        finally:
            terminal.close()
    TARGET.write_text(draw(recording.frames, TITLE, COLUMNS, HOLD), encoding="utf-8")
    sys.stdout.write(f"{TARGET}: {len(recording.frames)} frames, {describe(writer)}\n")


if __name__ == "__main__":
    main()
