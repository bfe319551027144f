"""Separate hosts for servers: network namespaces behind one switch, whose links can be cut.

Nothing outside the namespaces changes. They need Linux and root: :func:`find_obstacle` reports what
is missing.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from itertools import count, product
from pathlib import Path
from typing import Final

from sentrio.testing import Cluster, ServerProcess
from tests.support.deployments.clusters import OURS, make_cluster

DROP: Final = "drop"
"""Packets are dropped silently, as by a broken network between two hosts."""
RESET: Final = "reset"
"""Connections are refused and reset, as by a firewall that rejects them."""
UNPLUG: Final = "unplug"
"""The host is disconnected from the network: after a while, others find no route to it."""

SUBNET: Final = "10.77.0"
NEW_NETWORK: Final = 0x40000000  # CLONE_NEWNET
OWN_NETWORK: Final = Path("/proc/thread-self/ns/net")

_numbers = count()


def find_obstacle(translation: bool = False) -> str:
    """Return why namespaces cannot be used here, or an empty string if they can.

    ``translation``: addresses are translated between them.
    """
    if sys.platform != "linux" or os.geteuid() != 0:
        return "network namespaces take Linux and root"
    if shutil.which("iptables") is None or shutil.which("ip") is None:
        return "needs iptables and iproute2"
    name = f"sentrio-{os.getpid()}-probe"
    try:
        _run("ip", "netns", "add", name)
    except RuntimeError as error:
        return f"no network namespaces here: {error}"
    try:
        table = "nat" if translation else "filter"
        _run("ip", "netns", "exec", name, "iptables", "-w", "-t", table, "-S")
    except RuntimeError as error:
        return f"no iptables here: {error}"
    finally:
        _run("ip", "netns", "del", name)
    return ""


class Host:
    """One host: a namespace with an address."""

    def __init__(self, name: str, port: str, ip: str) -> None:
        self.name = name
        self.port = port  # on the switch
        self.ip = ip

    def wrap(self, command: Sequence[str]) -> list[str]:
        """Return a command that runs this one on the host, with the same process ID."""
        return ["ip", "netns", "exec", self.name, *command]

    def admit(self, server: ServerProcess) -> None:
        """Let a server run on this host from its next start on, reachable from the other hosts."""
        server.command = self.wrap(server.command)
        server.directives += ["--bind", "0.0.0.0", "--protected-mode", "no"]
        server.ip = self.ip
        server.namespace = self

    def publish(self, port: int, other: Host) -> None:
        """Let clients on this host reach a port of another one as the same port of 127.0.0.1.

        The other host sees this one's address, as a container sees that of its gateway.
        """
        rule = ["OUTPUT", "-d", "127.0.0.1", "-p", "tcp", "--dport", str(port), "-j", "DNAT"]
        self.translate(*rule, "--to-destination", f"{other.ip}:{port}")
        self.translate("POSTROUTING", "-o", "eth0", "-j", "MASQUERADE")
        path = "/proc/sys/net/ipv4/conf/all/route_localnet"
        _run(*self.wrap(["sh", "-c", f"echo 1 > {path}"]))

    def route_through(self, gateway: Host) -> None:
        """Send to other networks through a gateway."""
        _run("ip", "-n", self.name, "route", "add", "default", "via", gateway.ip)

    def translate(self, *rule: str) -> None:
        """Add a rule that translates addresses."""
        _run(*self.wrap(["iptables", "-w", "-t", "nat", "-A", *rule]))

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Let this thread create sockets on the host. They stay there when the context ends."""
        with OWN_NETWORK.open() as here, Path("/run/netns", self.name).open() as there:
            _enter(there.fileno())
            try:
                yield
            finally:
                _enter(here.fileno())


class Outsider(Host):
    """A host in another network, for which a gateway translates addresses."""

    def __init__(self, name: str, ip: str, gateway: Host) -> None:
        super().__init__(name, "", ip)
        self.gateway = gateway
        # The only address that it reaches: the gateway's in the same network.
        self.entrance = f"{ip.rpartition('.')[0]}.1"

    def let_in(self, port: int, host: Host) -> None:
        """Let this host reach a port of another one as the same port of its gateway."""
        rule = ["PREROUTING", "-i", "outside", "-p", "tcp", "--dport", str(port), "-j", "DNAT"]
        self.gateway.translate(*rule, "--to-destination", f"{host.ip}:{port}")


def make_hosted_cluster(hosts: Sequence[Host]) -> Cluster:
    """Return a cluster of our nodes that has not started, each on a host of its own."""
    cluster = make_cluster([OURS] * len(hosts))
    for host, node in zip(hosts, cluster.nodes, strict=True):
        host.admit(node)
    return cluster


class Network:
    """Hosts behind one switch. :meth:`close` removes them."""

    def __init__(self, size: int, subnet: str = SUBNET) -> None:
        prefix = f"sentrio-{os.getpid()}-{next(_numbers)}"
        self._switch = f"{prefix}-switch"
        self.hosts: list[Host] = []
        self._cut: list[Host] = []
        self._filtering: set[Host] = set()  # the hosts with rules of `block`
        _run("ip", "netns", "add", self._switch)
        try:
            self._on_switch("link", "add", "bridge", "type", "bridge")
            self._on_switch("link", "set", "bridge", "up")
            for at in range(size):
                self._plug(Host(f"{prefix}-{at}", f"port{at}", f"{subnet}.{at + 1}"))
        except BaseException:
            self.close()
            raise

    def _plug(self, host: Host) -> None:
        self._add(host)
        peer = ("type", "veth", "peer", "name", "eth0", "netns", host.name)
        self._on_switch("link", "add", host.port, *peer)
        self._on_switch("link", "set", host.port, "master", "bridge", "up")
        _run("ip", "-n", host.name, "address", "add", f"{host.ip}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            _run("ip", "-n", host.name, "link", "set", device, "up")

    def _add(self, host: Host) -> None:
        _run("ip", "netns", "add", host.name)
        self.hosts.append(host)

    def add_outsider(self, gateway: Host, ip: str, hidden: bool) -> Outsider:
        """Add a host that is connected to one of the others alone, its gateway.

        If it is ``hidden``, the other hosts see the gateway's address in place of its own, as with
        the published ports of containers.
        """
        outsider = Outsider(f"{gateway.name}-out", ip, gateway)
        self._add(outsider)
        peer = ("type", "veth", "peer", "name", "eth0", "netns", outsider.name)
        _run("ip", "-n", gateway.name, "link", "add", "outside", *peer)
        for host, device, address in (
            (gateway, "outside", outsider.entrance),
            (outsider, "eth0", ip),
        ):
            _run("ip", "-n", host.name, "address", "add", f"{address}/24", "dev", device)
            _run("ip", "-n", host.name, "link", "set", device, "up")
        _run(*gateway.wrap(["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]))
        if hidden:
            gateway.translate("POSTROUTING", "-o", "eth0", "-j", "MASQUERADE")
        else:
            for host in self.hosts:
                if host is not gateway and not isinstance(host, Outsider):
                    _run("ip", "-n", host.name, "route", "add", f"{ip}/32", "via", gateway.ip)
        return outsider

    def _on_switch(self, *words: str) -> None:
        _run("ip", "-n", self._switch, *words)

    def __enter__(self) -> Network:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Remove the hosts. Processes on them must have ended."""
        for name in (*(host.name for host in self.hosts), self._switch):
            _run("ip", "netns", "del", name)
        self.hosts.clear()

    def cut(self, side: Sequence[Host], way: str = DROP) -> None:
        """Cut these hosts off from the others until :meth:`heal`."""
        self._cut = list(side)
        if way == UNPLUG:
            for host in side:
                self._on_switch("link", "set", host.port, "down")
            return
        others = [host for host in self.hosts if host not in side]
        links = [*product(side, others), *product(others, side)]
        self.block(links, way)

    def block(self, links: Collection[tuple[Host, Host]], way: str = DROP) -> None:
        """Stop the packets from each sender to its receiver, in place of those stopped so far.

        ``way`` is DROP or RESET.
        """
        rules: dict[Host, list[str]] = {host: [] for host in self._filtering}
        for sender, receiver in links:
            if way == RESET:
                rule = f"-A OUTPUT -p tcp -d {receiver.ip} -j REJECT --reject-with tcp-reset"
                rules.setdefault(sender, []).append(rule)
            else:
                rules.setdefault(receiver, []).append(f"-A INPUT -p tcp -s {sender.ip} -j DROP")
        for host, lines in rules.items():
            table = "\n".join(["*filter", *lines, "COMMIT", ""])
            _run(*host.wrap(["iptables-restore", "-w"]), given=table)
        self._filtering = {host for host, lines in rules.items() if lines}

    def heal(self) -> None:
        """Reconnect all hosts."""
        for host in self._cut:
            self._on_switch("link", "set", host.port, "up")
        for host in self.hosts:
            _run(*host.wrap(["iptables", "-w", "-F"]))
        self._cut = []


def _enter(namespace: int) -> None:
    """Move this thread to another network namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(namespace, NEW_NETWORK) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _run(*words: str, given: str = "") -> None:
    """Run a command with some input; raise RuntimeError with its error output if it fails."""
    done = subprocess.run(
        words, input=given, capture_output=True, text=True, timeout=30, check=False
    )
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip() or done.returncode}")
