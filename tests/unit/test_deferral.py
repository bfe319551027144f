"""Servers start without the modules that trio seldom needs, and these work when they are used."""

from __future__ import annotations

import subprocess
import sys

from tests.servers import environment

PROGRAM = """
import sys

before = set(sys.modules)  # an editable installation needs some of them
if sys.version_info >= (3, 12):
    before |= {"ast", "inspect"}  # dataclasses calls inspect there, which needs ast

from sentrio.node.system.deferral import DEFERRED, Deferred, import_trio

import_trio()
import trio
import sentrio.programs

async def work():
    await trio.to_thread.run_sync(int)

trio.run(work)
loaded = [
    name for name in DEFERRED if name not in before and type(sys.modules[name]) is not Deferred
]
assert not loaded, loaded

import inspect, ipaddress, tempfile
from inspect import cleandoc

assert str(inspect.signature(lambda a, *, b=1: 0)) == "(a, *, b=1)"
assert cleandoc("  text") == "text"
assert ipaddress.ip_address("::1").version == 6
assert tempfile.gettempdir()
"""


def test_modules_are_loaded_when_they_are_used() -> None:
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, capture_output=True, check=False, text=True, env=environment())
    assert done.returncode == 0, done.stderr
