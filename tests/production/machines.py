"""Hosts that boot systemd: containers of systemd-nspawn, each on a disk that is a folder.

They share this machine's `/usr`, read-only. Nothing outside their folders and cgroups changes.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final

import psutil

import sentrio
from sentrio.node.system.bug_log import record_bug
from sentrio.testing import wait_until
from tests import hosts

SYSTEMD: Final = "/lib/systemd/systemd"
SYSTEM_PYTHON: Final = Path("/usr/bin/python3")
PACKAGE_FOLDERS: Final = {
    "/usr/local/lib/product": Path(sentrio.__file__).parent.parent,
    "/usr/local/lib/dependencies": Path(sysconfig.get_path("purelib")),
}
"""Where the hosts see the code under test. The units hide `/tmp` and home directories."""
COPIED: Final = (
    *("alternatives", "group", "ld.so.cache", "login.defs", "nsswitch.conf", "os-release"),
    *("passwd", "python3", SYSTEM_PYTHON.resolve().name),
)
"""The parts of this machine's `/etc` that a host needs."""
HIERARCHIES: Final = ("/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd")
"""Where systemd may keep track of processes, with either version of cgroups."""
PATH: Final = "/usr/local/bin:/usr/sbin:/usr/bin"
BOOT_TIMEOUT_SECONDS: Final = 60.0
BUG_REPORT: Final = re.compile("Unexpected error|Fatal Python error|SENTRIO BUG REPORT")


def find_obstacle() -> str:
    """Return why there can be no such hosts here, or an empty string."""
    if obstacle := hosts.find_obstacle():
        return obstacle
    if not any(os.access(Path(each, "cgroup.procs"), os.W_OK) for each in HIERARCHIES):
        return "the hosts need cgroups of their own"
    if SYSTEM_PYTHON.resolve().name != f"python3.{sys.version_info.minor}":
        return f"the hosts run {SYSTEM_PYTHON}, which is another version of Python"
    return ""


class Machine:
    """A host that can be booted and destroyed. ``folder`` has its disk and its console's output."""

    def __init__(self, host: hosts.Host, folder: Path) -> None:
        self.host = host
        self.disk = folder / host.ip
        self._pid_file = folder / f"{host.ip}.pid"
        self._console = folder / f"{host.ip}.log"
        self._cgroups = [
            Path(h, host.name) for h in HIERARCHIES if Path(h, "cgroup.procs").exists()
        ]
        self._container: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        """Start the host on an empty disk, and wait until it is up."""
        self._format_disk()
        for cgroup in self._cgroups:
            cgroup.mkdir()
        join = "".join(f"echo $$ >{cgroup}/cgroup.procs; " for cgroup in self._cgroups)
        command = [
            *("env", "SYSTEMD_NSPAWN_API_VFS_WRITABLE=network"),  # for the host's own sysctls
            *("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--console=pipe"),
            *("--link-journal=no", "--resolv-conf=off", "--timezone=off"),
            "--capability=CAP_NET_ADMIN",  # for keepalived
            f"--machine={self.host.name}",
            f"--directory={self.disk}",
            f"--network-namespace-path=/run/netns/{self.host.name}",
            "--bind-ro=/usr",
            f"--bind={self.disk}/local:/usr/local",
            *(f"--bind-ro={source}:{target}" for target, source in PACKAGE_FOLDERS.items()),
            *(SYSTEMD, "--unit=multi-user.target"),
        ]
        with self._console.open("wb") as console:
            self._container = container = subprocess.Popen(
                ["sh", "-c", f'{join}exec "$@"', "sh", *command],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )

        def is_up() -> bool:
            assert container.poll() is None, self._console.read_text()
            for child in psutil.Process(container.pid).children():
                with contextlib.suppress(psutil.Error):
                    if child.name() == "systemd":
                        self._pid_file.write_text(str(child.pid))
                        return self.run("systemctl is-active multi-user.target").strip() == "active"
            return False

        wait_until(is_up, f"the boot of {self.host.ip}", BOOT_TIMEOUT_SECONDS)

    def _format_disk(self) -> None:
        for name in ("etc/systemd/system", "opt", "root", "usr/lib", "local/bin", "var/lib"):
            (self.disk / name).mkdir(parents=True)
        self.disk.chmod(0o755)
        for name in ("bin", "lib", "lib64", "sbin"):
            (self.disk / name).symlink_to(f"usr/{name}")
        copied = [path for name in COPIED if (path := Path("/etc", name)).exists()]
        subprocess.run(["cp", "-a", *copied, self.disk / "etc"], check=True)
        shutil.copy("/usr/lib/os-release", self.disk / "usr/lib")
        (self.disk / "etc/machine-id").write_text(f"{os.urandom(16).hex()}\n")
        write_script(self.disk / "local/bin/sudo", 'exec "$@"')

    def run(self, command: str) -> str:
        """Run a shell command on the host, and return its output."""
        words = ["sh", "-c", self.format_ssh(self._pid_file.parent), "ssh", self.host.ip, command]
        return subprocess.run(words, capture_output=True, text=True, check=False).stdout

    @staticmethod
    def format_ssh(folder: Path) -> str:
        """Return a script that stands in for `ssh HOST COMMAND`, for the hosts in ``folder``."""
        return (
            f'pid=$(cat {folder}/$1.pid) && shift && exec nsenter --target "$pid" --all '
            f'env -i -C /root HOME=/root PATH={PATH} sh -c "$*"'
        )

    def destroy(self) -> None:
        """Kill all of the host's processes at once, and delete its disk."""
        if self._container is not None:
            # The units cannot reach the test's bug log, so their reports are copied to it.
            journal = self.run("journalctl -o cat -u 'sentrio-*'")
            if found := BUG_REPORT.search(journal):
                record_bug(f"On {self.host.ip}: {journal[found.start() :]}")
            with contextlib.suppress(psutil.NoSuchProcess):
                for child in psutil.Process(self._container.pid).children():
                    child.send_signal(signal.SIGKILL)
            self._container.wait(BOOT_TIMEOUT_SECONDS)
            self._container = None
        for cgroup in self._cgroups:
            for folder, _, _ in os.walk(cgroup, topdown=False):
                Path(folder).rmdir()
        shutil.rmtree(self.disk, ignore_errors=True)
        self._pid_file.unlink(missing_ok=True)
        # The network outlives the container, and would keep an address that keepalived has added.
        flush = ["ip", "address", "flush", "dev", "eth0"]
        restore = ["ip", "address", "add", f"{self.host.ip}/24", "dev", "eth0"]
        for command in (flush, restore):
            subprocess.run(self.host.wrap(command), check=True)


def write_script(path: Path, text: str) -> None:
    """Write an executable shell script."""
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
