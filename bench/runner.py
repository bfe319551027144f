"""Runs a benchmark in a separate process, so that its failure cannot affect the others."""

from __future__ import annotations

import importlib
import multiprocessing
import signal
import time
import traceback
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any, Final

from bench.programs import Servers
from bench.registry import MODULES
from bench.results import Result, Table
from sentrio.testing import ServerProcess

CLEANUP_SECONDS: Final = 30.0


def run_benchmark(
    result: Result, servers: Servers, timeout: float | None, on_table: Callable[[Table], None]
) -> None:
    """Run the benchmark that ``result`` names, and add its tables, its duration and any error.

    After ``timeout`` seconds, the benchmark is stopped. The tables that it has finished are kept.
    """
    context = multiprocessing.get_context("spawn")
    receiver, sender = context.Pipe(duplex=False)
    arguments = MODULES[result.name], result.options, servers, sender
    process = context.Process(target=_measure, args=arguments)
    began = time.monotonic()
    process.start()
    sender.close()
    try:
        while receiver.poll(timeout and max(0.0, began + timeout - time.monotonic())):
            message = receiver.recv()
            if not isinstance(message, Table):
                result.error = message
                return
            result.tables.append(message)
            on_table(message)
        result.error = f"It did not finish in {timeout:g} s."
        process.terminate()
    except EOFError:
        result.error = "Its process ended unexpectedly."
    finally:
        process.join(CLEANUP_SECONDS)
        process.kill()  # its servers end with it
        result.seconds = round(time.monotonic() - began)


def _measure(module: str, options: dict[str, Any], servers: Servers, sender: Connection) -> None:
    """Send each table, and then None or the text of an error."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # to clean up, and show where it was
    ServerProcess.forks = False  # forks would share memory, and skip most of their start
    try:
        for table in importlib.import_module(module).run.measure(servers, **options):
            sender.send(table)
    except Exception as error:
        traceback.print_exc()
        sender.send(f"{type(error).__name__}: {error}".splitlines()[0])
    else:
        sender.send(None)
