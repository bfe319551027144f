"""Delays all traffic to 127.0.0.1, in a private network namespace.

Many virtual machines have a kernel without netem. So outgoing packets are routed to a TUN device,
and a relay process hands each of them back to the kernel after half a round trip.
"""

from __future__ import annotations

import ctypes
import fcntl
import multiprocessing
import os
import select
import subprocess
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from sys import byteorder
from typing import Final

import click

from bench.benchmark import SizeOption
from bench.programs import find_program
from sentrio.testing.ports import HOST

NOT_PERMITTED: Final = "A network with delay needs root and /dev/net/tun"
DEVICE: Final = "delay0"
MAX_PACKET_BYTES: Final = 65_535
IDLE_SECONDS: Final = 1.0

# From the headers of Linux.
CLONE_NEWNET: Final = 0x40000000
TUNSETIFF: Final = 0x400454CA
IFF_TUN: Final = 1
IFNAMSIZ: Final = 16
IFREQ_BYTES: Final = 40

# Only packets that return from the relay may reach the table of local addresses first.
_ROUTING: Final = f"""\
link set lo up
link set {DEVICE} mtu {MAX_PACKET_BYTES // 2} txqueuelen 10000 up
route add {HOST} dev {DEVICE} src {HOST} table 100
rule add priority 1 iif {DEVICE} lookup local
rule add priority 2 lookup 100
rule add priority 3 lookup local
rule delete priority 0
"""
# By default, the kernel drops packets with loopback addresses that arrive on another device.
_SETTINGS: Final = {"route_localnet": "1", "accept_local": "1", "rp_filter": "0"}


def round_trip_option(default: float, least: float) -> SizeOption:
    """Return `--round-trip-ms`."""
    text = "The round-trip time between any two processes. A delay needs root."
    kind = click.FloatRange(least, 100)
    return SizeOption("--round-trip-ms", default, default, text, type=kind, metavar="MS")


@contextmanager
def delay_loopback(round_trip_ms: float) -> Iterator[None]:
    """Move this thread and its future children to a network with delay. 0 changes nothing.

    Afterwards, the thread keeps a private loopback without delay, which suits a benchmark's own
    process. Raises RuntimeError.
    """
    with ExitStack() as stack:
        if round_trip_ms:
            device = _create_network()
            stack.callback(os.close, device)
            arguments = device, round_trip_ms / 1000 / 2, os.getpid()
            relay = multiprocessing.get_context("fork").Process(target=_relay, args=arguments)
            relay.start()
            stack.callback(relay.kill)
            stack.callback(_configure, f"link set {DEVICE} down\n")  # which removes its route
        yield


def _create_network() -> int:
    """Enter a new namespace, and return the descriptor at which its packets arrive."""
    if not os.access("/dev/net/tun", os.W_OK) or ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise RuntimeError(f"{NOT_PERMITTED}. Run the benchmark with sudo.")
    device = os.open("/dev/net/tun", os.O_RDWR)
    request = DEVICE.encode().ljust(IFNAMSIZ, b"\0") + IFF_TUN.to_bytes(2, byteorder)
    fcntl.ioctl(device, TUNSETIFF, request.ljust(IFREQ_BYTES, b"\0"))
    for name, value in _SETTINGS.items():
        for path in Path("/proc/sys/net/ipv4/conf").glob(f"*/{name}"):
            path.write_text(value)
    _configure(_ROUTING)
    return device


def _configure(commands: str) -> None:
    subprocess.run([find_program("ip"), "-batch", "-"], input=commands, text=True, check=True)


def _relay(device: int, delay_seconds: float, parent: int) -> None:
    with suppress(PermissionError):
        os.nice(-15)  # a real network does not wait for the servers' cores
    in_flight: deque[tuple[float, bytes]] = deque()
    while in_flight or os.getppid() == parent:
        remaining = in_flight[0][0] - time.perf_counter() if in_flight else IDLE_SECONDS
        if remaining <= 0:
            os.write(device, in_flight.popleft()[1])
        elif select.select([device], [], [], remaining)[0]:
            due = time.perf_counter() + delay_seconds
            in_flight.append((due, os.read(device, MAX_PACKET_BYTES)))
