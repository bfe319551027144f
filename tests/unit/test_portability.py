"""Imports on a system other than Linux."""

from __future__ import annotations

import subprocess
import sys

import pytest

from sentrio.testing import scale_timeout

# Remove everything that only Linux has. Libraries are loaded first, since they handle its absence.
PROGRAM = """
import errno, importlib, os, pkgutil, resource, select, signal, socket, sys, tempfile
import click, h11, hiredis, prometheus_client, rich.console, rich.table
import sortedcontainers, trio

GONE = {
    os: ("fdatasync", "memfd_create", "eventfd", "splice", "pipe2", "posix_fadvise", "pidfd_open",
         "sched_getaffinity", "sched_setaffinity", "posix_fallocate"),
    resource: ("RUSAGE_THREAD", "prlimit"),
    signal: ("SIGRTMIN", "SIGRTMAX", "SIGSTKFLT", "SIGPWR", "sigtimedwait", "sigwaitinfo"),
    socket: ("TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_QUICKACK", "SO_PEERCRED", "SOCK_NONBLOCK",
             "SOCK_CLOEXEC", "MSG_NOSIGNAL", "AF_NETLINK", "SO_DOMAIN", "SO_PROTOCOL"),
    select: [name for name in dir(select) if name.lower().startswith("epoll")],
}
for module, names in GONE.items():
    for name in names:
        if hasattr(module, name):
            delattr(module, name)
sys.platform = "darwin"

import sentrio
for found in pkgutil.walk_packages(sentrio.__path__, "sentrio."):
    if found.name != "sentrio.__main__":
        importlib.import_module(found.name)

from sentrio.node.system.files import SYSTEM_FILES
from sentrio.node.system.usage import children_times, process_times, thread_times
with tempfile.TemporaryFile() as file:
    SYSTEM_FILES.fdatasync(file.fileno())
process_times(), children_times(), thread_times()
"""


@pytest.mark.slow
def test_every_module_can_be_imported_on_macos() -> None:
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        capture_output=True,
        text=True,
        check=False,
        timeout=scale_timeout(120),
    )
    assert result.returncode == 0, result.stderr
