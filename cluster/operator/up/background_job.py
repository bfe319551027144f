"""A program that runs beside a cluster in the foreground. `./run` compiles the core this way."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from typing import Final

import trio

from sentrio.cluster.operator.model.local.control import EventCallback

EXIT_TIMEOUT_SECONDS: Final = 5.0


async def run_background_job(command: Sequence[str], log: EventCallback) -> None:
    """Run a program in a session of its own, and log each line of its standard output.

    The program must exit when its standard input ends. That happens when this call is cancelled,
    and also when this process is killed. The program's failure is not an error.
    """
    try:
        job = await trio.lowlevel.open_process(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
    except OSError as error:
        log(f"The background job cannot start: {error}")
        return
    assert job.stdio is not None
    try:
        rest = b""
        async for chunk in job.stdio:
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                log(line.decode(errors="replace"))
    finally:
        with trio.CancelScope(shield=True), trio.move_on_after(EXIT_TIMEOUT_SECONDS):
            await job.stdio.aclose()
            await job.wait()
