"""Gives the fsyncs of unchanged programs a fixed duration, whatever the machine's disk is."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory
from typing import Final
from unittest.mock import patch

import click

from bench.benchmark import SizeOption
from bench.programs import find_program

_SOURCE: Final = b"""
#include <unistd.h>
int fsync(int descriptor) { return usleep(MICROSECONDS); }
int fdatasync(int descriptor) { return usleep(MICROSECONDS); }
"""


def fsync_option(default: float) -> SizeOption:
    """Return `--fsync-ms`."""
    text = "Replace each fsync by a sleep of this length. 0 uses the real disk."
    kind = click.FloatRange(0, 500)
    return SizeOption("--fsync-ms", default, default, text, type=kind, metavar="MS")


@contextmanager
def delay_fsyncs(milliseconds: float) -> Iterator[None]:
    """Make programs that start in this block sleep instead of syncing. 0 changes nothing."""
    if not milliseconds:
        yield
        return
    with TemporaryDirectory() as folder:
        library = f"{folder}/slow_disk.so"
        options = ["-shared", "-fPIC", f"-DMICROSECONDS={round(milliseconds * 1000)}", "-xc"]
        subprocess.run(
            [find_program("cc"), *options, "-o", library, "-"], input=_SOURCE, check=True
        )
        with patch.dict(os.environ, LD_PRELOAD=library):
            yield
