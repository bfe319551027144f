"""Injects faults into the processes of `sentrio up`, whose supervisor finds and signals them."""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import trio

from sentrio.cluster.operator.chaos.disk import free_disk, limit_file_size
from sentrio.cluster.operator.chaos.schedule import (
    CLOCK,
    FULL,
    KILL,
    PARTITION,
    SLOW,
    STOP,
    ClusterSize,
)
from sentrio.cluster.operator.chaos.target import run
from sentrio.cluster.operator.model.errors import (
    EXPECTED_ERRORS,
    Failed,
)
from sentrio.cluster.operator.model.local.control import NotRunning, ask
from sentrio.cluster.operator.model.local.folder import (
    list_sentinel_ports,
    node_home,
    require_cluster,
    sentinel_home,
)
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.protocol.ports import BUS_PORT_OFFSET
from sentrio.node.system.clock import SHIFT_VARIABLE

IS_LINUX: Final = sys.platform == "linux"
LINUX_KINDS: Final = (PARTITION, SLOW, FULL)
CHAIN: Final = "SENTRIO-CHAOS"
"""The iptables chain for this program's rules."""
DELAY: Final = ("delay", "150ms", "50ms", "distribution", "normal")
LOSS: Final = ("-m", "statistic", "--mode", "random", "--probability", "0.2")
"""The iptables options that drop a fifth of the packets, to slow a network if the kernel has no
netem. Each loss causes a delay, since TCP retransmits after 200 ms or more.
"""
CLOCK_JUMP_SECONDS: Final = 3600
"""Seconds by which a clock jumps ahead. It jumps back when the fault ends."""
MAX_FILLED_DISK_BYTES: Final = 1 << 30
"""The size of the largest file system that a disk fault actually fills."""
FILL_NAME: Final = "chaos.fill"
BLOCK: Final = bytes(1 << 20)
EXIT_TIMEOUT_SECONDS: Final = 3.0
"""How long to wait, after a disk fault, to see whether the node exits and needs a restart."""
POLL_INTERVAL_SECONDS: Final = 0.1


class LocalTarget:
    """Injects faults into the cluster that `sentrio up` runs in ``folder``.

    Raises Refused if the folder has no cluster.
    """

    def __init__(self, folder: Path) -> None:
        plan = require_cluster(folder)
        self.entries: Sequence[Address] = plan.addresses
        ports = list_sentinel_ports(folder)
        self.sentinels: Sequence[Address] = [Address(LOOPBACK, port) for port in ports]
        self.size = ClusterSize(plan.shards, plan.replicas, len(ports))
        self._homes = {address.port: node_home(folder, address) for address in self.entries} | {
            address.port: sentinel_home(folder, address) for address in self.sentinels
        }
        self._folder = folder
        self._full: dict[int, int] = {}  # by port, the PIDs whose disk writes are made to fail
        self._partitioned: set[int] = set()
        self._slow: set[int] = set()
        self._is_lossy = False
        self._clock_file = ""  # from which each process reads a clock offset, in its own folder
        self._has_chain = False

    async def find_router(self) -> Address | None:
        """Return the router's address, or None if no router is running. Raises ToolError."""
        router = (await ask(self._folder, "processes"))["router"]
        return Address(router["host"], router["port"]) if router and not router["ended"] else None

    async def find_unsupported(self, kinds: Sequence[str]) -> dict[str, str]:
        found = {kind: "needs Linux" for kind in kinds if kind in LINUX_KINDS and not IS_LINUX}
        with contextlib.suppress(NotRunning):  # A dry run needs no running cluster.
            self._clock_file = (await ask(self._folder, "processes")).get("clock_shift_file") or ""
        if CLOCK in kinds and not self._clock_file:
            found[CLOCK] = (
                f"needs {SHIFT_VARIABLE}=clock in the environment in which `sentrio up` is started"
            )
        for kind, attempt in ((PARTITION, self._try_partition), (SLOW, self._try_slow)):
            if kind in kinds and kind not in found:
                try:
                    if os.geteuid() != 0:
                        raise Failed("needs root")
                    await attempt()
                except Failed as error:
                    found[kind] = str(error)
        return found

    async def _try_partition(self) -> None:
        require_program("iptables")
        await run(["iptables", "-w", "-n", "-L", "INPUT"])

    async def _try_slow(self) -> None:
        """Check that packets can be delayed, and fall back to packet loss if they cannot.

        Raises Failed if neither works. The error says why packets cannot be delayed.
        """
        try:
            require_program("tc")
            if "noqueue" not in await run(["tc", "qdisc", "show", "dev", "lo"]):
                raise Failed("the loopback device already has a queueing discipline")
            try:
                for words in slow_commands([1]):
                    await run(words)
            finally:
                with contextlib.suppress(Failed):
                    await run(DELETE_QDISC)
        except Failed as error:
            self._is_lossy = True
            self._slow.add(1)
            try:
                await self._set_chain()
            except Failed:
                raise error from None
            finally:
                self._slow.discard(1)
                await self.close()

    async def begin(self, kind: str, server: Address) -> None:
        port = server.port
        pid = await self._find_pid(port)
        if pid is None:
            raise Failed("the process is not running")
        if kind == KILL:
            await ask(self._folder, "kill", str(port))
            # The supervisor would not restart a process that is still dying.
            await self._await_exit(port, pid)
        elif kind == STOP:
            await ask(self._folder, "pause", str(port))
        elif kind == PARTITION:
            self._partitioned.add(port)
            await self._set_chain()
        elif kind == SLOW:
            self._slow.add(port)
            await self._set_slow()
        elif kind == CLOCK and self._clock_file:
            (self._homes[port] / self._clock_file).write_text(f"{CLOCK_JUMP_SECONDS}\n")
        elif kind == FULL and port in {address.port for address in self.entries}:
            await self._fill_disk(port, pid)
        else:
            raise Failed(f"the fault {kind} is not possible here")

    async def end(self, kind: str, server: Address) -> None:
        port = server.port
        if kind == KILL:
            await ask(self._folder, "start", str(port))
        elif kind == STOP:
            await ask(self._folder, "resume", str(port))
        elif kind == PARTITION:
            self._partitioned.discard(port)
            await self._set_chain()
        elif kind == SLOW:
            self._slow.discard(port)
            await self._set_slow()
        elif kind == CLOCK:
            (self._homes[port] / self._clock_file).unlink(missing_ok=True)
        elif kind == FULL:
            (self._homes[port] / FILL_NAME).unlink(missing_ok=True)
            free_disk(self._full.pop(port, 0))
            await self._restart_if_exited(port)

    async def close(self) -> None:
        if self._has_chain:
            for words in DELETE_CHAIN:
                with contextlib.suppress(*EXPECTED_ERRORS):
                    await run(words)
            self._has_chain = False

    async def _fill_disk(self, port: int, pid: int) -> None:
        """Fill the node's file system if it is small, or else make only the node's writes fail."""
        if is_small_disk(self._homes[port]):
            await trio.to_thread.run_sync(fill, self._homes[port] / FILL_NAME)
        else:
            limit_file_size(pid, full=True)
            self._full[port] = pid

    async def _restart_if_exited(self, port: int) -> None:
        """Restart the node if it exits, now or shortly, because it could not save its data."""
        with trio.move_on_after(EXIT_TIMEOUT_SECONDS):
            if pid := await self._find_pid(port):
                await self._await_exit(port, pid)
            await ask(self._folder, "start", str(port))

    async def _await_exit(self, port: int, pid: int) -> None:
        while await self._find_pid(port) == pid:  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL_SECONDS)

    async def _find_pid(self, port: int) -> int | None:
        """Return the PID of a node or sentinel, or None if it is not running. Raises ToolError."""
        found = await ask(self._folder, "processes")
        processes = (*found["nodes"], *found["sentinels"])
        return next((each["process_id"] for each in processes if each["port"] == port), None)

    async def _set_chain(self) -> None:
        if not self._has_chain:
            self._has_chain = True
            # Remove any rules left over from an earlier run that was killed.
            for words in DELETE_CHAIN:
                with contextlib.suppress(Failed):
                    await run(words)
            for words in CREATE_CHAIN:
                await run(words)
        lossy = self._all_ports(self._slow) if self._is_lossy else []
        for words in partition_commands(self._all_ports(self._partitioned), lossy):
            await run(words)

    async def _set_slow(self) -> None:
        if self._is_lossy:
            await self._set_chain()
            return
        with contextlib.suppress(Failed):
            await run(DELETE_QDISC)
        for words in slow_commands(self._all_ports(self._slow)):
            await run(words)

    def _all_ports(self, ports: Iterable[int]) -> list[int]:
        """Return ``ports``, plus the cluster bus port of each node among them."""
        nodes = {address.port for address in self.entries}
        return sorted({*ports, *(port + BUS_PORT_OFFSET for port in ports if port in nodes)})


CREATE_CHAIN: Final = (
    ["iptables", "-w", "-N", CHAIN],
    ["iptables", "-w", "-I", "INPUT", "-i", "lo", "-p", "tcp", "-j", CHAIN],
)
DELETE_CHAIN: Final = (
    ["iptables", "-w", "-D", "INPUT", "-i", "lo", "-p", "tcp", "-j", CHAIN],
    ["iptables", "-w", "-F", CHAIN],
    ["iptables", "-w", "-X", CHAIN],
)
DELETE_QDISC: Final = ["tc", "qdisc", "del", "dev", "lo", "root"]


def partition_commands(ports: Sequence[int], lossy: Sequence[int] = ()) -> list[list[str]]:
    """Return the commands that drop all packets of ``ports``, and some packets of ``lossy`` ports.

    Earlier rules of the chain are removed. The chain must exist.
    """
    commands = [["iptables", "-w", "-F", CHAIN]]
    for port in (*ports, *lossy):
        chance = LOSS if port in lossy else ()
        for side in ("--dport", "--sport"):
            rule = ["-p", "tcp", side, str(port), *chance, "-j", "DROP"]
            commands.append(["iptables", "-w", "-A", CHAIN, *rule])
    return commands


def slow_commands(ports: Sequence[int]) -> list[list[str]]:
    """Return the `tc` commands that delay packets on these ports.

    The loopback device must not have a queueing discipline yet.
    """
    if not ports:
        return []
    device = ["dev", "lo"]
    # Packets go to the first band of the `prio` qdisc by default. The filters below send the
    # packets of ``ports`` to the fourth band, which delays them.
    everything = ["bands", "4", "priomap", *["0"] * 16]
    commands = [
        ["tc", "qdisc", "add", *device, "root", "handle", "1:", "prio", *everything],
        ["tc", "qdisc", "add", *device, "parent", "1:4", "handle", "40:", "netem", *DELAY],
    ]
    for port in ports:
        for side in ("dport", "sport"):
            match = ["u32", "match", "ip", side, str(port), "0xffff", "flowid", "1:4"]
            commands.append(
                ["tc", "filter", "add", *device, "parent", "1:", "protocol", "ip", *match]
            )
    return commands


def require_program(name: str) -> None:
    """Raise Failed if the program is not installed."""
    if shutil.which(name) is None:
        raise Failed(f"needs {name}, which is not installed")


def is_small_disk(folder: Path) -> bool:
    """Return whether the folder is a mount point of a file system that is small enough to fill."""
    if not folder.is_mount():
        return False
    state = os.statvfs(folder)
    return state.f_frsize * state.f_blocks <= MAX_FILLED_DISK_BYTES


def fill(path: Path) -> None:
    """Write a file until the file system is full."""
    with contextlib.suppress(OSError), path.open("wb", buffering=0) as file:
        for size in (len(BLOCK), 4096, 1):
            with contextlib.suppress(OSError):
                while file.write(BLOCK[:size]):
                    pass
