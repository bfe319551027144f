"""Draws `docs/images/top-80.svg` and `docs/images/top-120.svg`: `python -m docgen.screenshots`.

Starts a cluster with `sentrio up`, writes to it, kills a master, and draws what `sentrio top` shows
on terminals of two widths.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from redis import Redis
from redis.exceptions import RedisError

from docgen.recording.client import Writer
from docgen.recording.drawing import draw
from docgen.recording.terminal import Line, Terminal
from sentrio.cluster.operator.model.local.plan import FIRST_PORT, SENTINEL_PORT_OFFSET

FOLDER: Final = Path(__file__).resolve().parents[1] / "docs/images"
SIZES: Final = ((80, 24), (120, 24))
ROUTER_PORT: Final = 6379
SENTINEL_PORT: Final = FIRST_PORT + SENTINEL_PORT_OFFSET
VICTIM: Final = 7002
LIMIT: Final = 120.0


def wait(condition: Callable[[], bool], what: str) -> None:
    """Wait until a condition holds. Ends the program if it does not in time."""
    end = time.monotonic() + LIMIT
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"{what}: not within {LIMIT:.0f} s")
        time.sleep(0.2)


def is_monitored() -> bool:
    """Return whether the last sentinel monitors all shards together with the others."""
    try:
        reply = Redis(port=SENTINEL_PORT + 2, decode_responses=True).sentinel_masters()
    except RedisError:
        return False
    masters = list(reply.values()) if isinstance(reply, dict) else reply
    masters = [master for master in masters if "router" not in master["flags"]]
    return len(masters) == 3 and all(m["num-other-sentinels"] == 2 for m in masters)


def show(terminals: Sequence[Terminal], text: str) -> None:
    """Wait until all terminals show a text. They have to be read all the time, or they stop."""

    def is_shown() -> bool:
        for terminal in terminals:
            terminal.run(0.1)
        return all(text in str(terminal.read()) for terminal in terminals)

    wait(is_shown, f"'{text}' is shown")


def shoot(terminals: Sequence[Terminal]) -> list[list[Line]]:
    """Kill a master while a client writes, and return the screens after the failover."""
    writer = Writer(ROUTER_PORT)
    writer.start()
    try:
        show(terminals, "3 sentinels")
        show(terminals, "Healthy")
        os.kill(int(Redis(port=VICTIM).info("server")["process_id"]), signal.SIGKILL)
        show(terminals, "has taken over. Start it again with")
        show(terminals, "disk only")
        return [terminal.read() for terminal in terminals]
    finally:
        writer.stop()


def main() -> None:
    """Draw both pictures."""
    program = sys.argv[1:] or [sys.executable, "-m", "sentrio"]
    with tempfile.TemporaryDirectory() as folder:
        cluster = subprocess.Popen([*program, "up"], cwd=folder, stdout=subprocess.DEVNULL)
        terminals: list[Terminal] = []
        try:
            wait(is_monitored, "The cluster has started")
            for columns, rows in SIZES:
                command = [*program, "top", str(FIRST_PORT)]
                terminals.append(Terminal(command, Path(folder), columns, rows))
            screens = shoot(terminals)
        finally:
            for terminal in terminals:
                terminal.close()
            cluster.terminate()
            cluster.wait()
    for (columns, _), screen in zip(SIZES, screens, strict=True):
        path = FOLDER / f"top-{columns}.svg"
        path.write_text(draw([(0.0, screen)], "sentrio top", columns, 1.0), encoding="utf-8")
        sys.stdout.write(f"{path}\n")


if __name__ == "__main__":
    main()
