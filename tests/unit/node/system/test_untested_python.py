"""Code that relies on the internals of CPython or lupa turns itself off on an untested version."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from sentrio.node.system.compilation import USE_C
from sentrio.node.system.heap import CAN_MOVE

PROBE = """
import ssl, sys

actual = sys.version_info
if sys.argv[1] == "untested":
    sys.version_info = (3, 99, 0, "final", 0)
import sentrio.node.system.version
sys.version_info = actual

from sentrio.node.keyspace.defragmenter import register_layouts
from sentrio.node.native import heap
from sentrio.node.structures.packer import CAN_PACK
from sentrio.node.system import tls
from sentrio.node.system.heap import install_allocator

if install_allocator():
    print("allocator")
register_layouts([])
if heap.layouts:
    print("layouts")
if CAN_PACK:
    print("packing")
try:
    tls.configure_session_cache(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), True, 10, 10)
    print("openssl")
except tls.TlsConfigError:
    pass
"""


def list_active_tricks(version: str) -> list[str]:
    command = [sys.executable, "-P", "-c", PROBE, version]
    variables = os.environ | {"PYTHONMALLOC": "default"}  # the sanitizers choose another allocator
    return subprocess.check_output(command, text=True, env=variables).split()


@pytest.mark.slow
@pytest.mark.skipif(not CAN_MOVE, reason="the tricks are off already")
def test_tricks_are_off_on_an_untested_python() -> None:
    assert list_active_tricks("tested") == ["allocator", "layouts", "packing", "openssl"]
    assert list_active_tricks("untested") == []


def test_scripts_run_if_lupa_hides_the_functions_of_lua() -> None:
    probe = """
from lupa import lua51

lua51.__file__ = "a library without Lua"
from sentrio.node.lua.sandbox import Sandbox

sandbox = Sandbox()
sandbox.seal({})
print(sandbox.is_compiled, sandbox.compile(b"return cjson.encode({1, 2})", b"@probe")())
"""
    command = [sys.executable, "-P", "-c", probe]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["False", "b'[1,2]'"]
    assert ("lupa hides its Lua" in done.stderr) == USE_C
