"""Injects faults into the containers of the compose file, using the `docker` command."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.chaos import schedule
from sentrio.cluster.operator.chaos.processes import (
    CLOCK_JUMP_SECONDS,
    DELAY,
    FILL_NAME,
    MAX_FILLED_DISK_BYTES,
)
from sentrio.cluster.operator.chaos.schedule import CLOCK, FULL, PARTITION, SLOW, ClusterSize
from sentrio.cluster.operator.chaos.target import run
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.system.clock import SHIFT_VARIABLE

PS_FORMAT: Final = '{{.Label "com.docker.compose.service"}}\t{{.Names}}\t{{.Ports}}\t{{.Networks}}'
_PUBLISHED: Final = re.compile(r":(\d+)->\d+/tcp")


@dataclass(frozen=True, slots=True)
class Container:
    """The container of a server. ``port`` is its published client port."""

    service: str
    name: str
    port: int
    networks: tuple[str, ...]

    @property
    def is_sentinel(self) -> bool:
        """Whether the container runs a sentinel."""
        return self.service.startswith("sentinel")


def list_command(project: str) -> list[str]:
    """Return the command that lists a compose project's containers. "" selects all projects."""
    label = f"com.docker.compose.project{f'={project}' if project else ''}"
    return ["docker", "ps", "--no-trunc", "--filter", f"label={label}", "--format", PS_FORMAT]


def parse_containers(text: str, services: str = r"(node|sentinel)-\d+") -> list[Container]:
    """Parse the output of `docker ps` into the containers of matching services, sorted by port.

    Containers without a published port are skipped. The lowest published port is the client port.
    """
    found = []
    for line in text.splitlines():
        service, name, ports, networks = line.split("\t")
        published = [int(port) for port in _PUBLISHED.findall(ports)]
        if published and re.fullmatch(services, service):
            names = tuple(part for part in networks.split(",") if part)
            found.append(Container(service, name, min(published), names))
    return sorted(found, key=lambda container: container.port)


def begin_commands(kind: str, container: Container) -> list[list[str]]:
    """Return the commands that begin a fault. Raises Failed if the kind is not possible."""
    name = container.name
    match kind:
        case schedule.KILL:
            return [["docker", "kill", "--signal", "KILL", name]]
        case schedule.STOP:
            return [["docker", "pause", name]]
        case schedule.PARTITION:
            return [["docker", "network", "disconnect", net, name] for net in container.networks]
        case schedule.SLOW:
            return [_exec_as_root(name, "qdisc", "add", "dev", "eth0", "root", "netem", *DELAY)]
        case schedule.FULL:
            script = f"dd if=/dev/zero of=/data/{FILL_NAME} bs=1M; true"
            return [["docker", "exec", name, "sh", "-c", script]]
        case schedule.CLOCK:
            script = f'echo {CLOCK_JUMP_SECONDS} > "${SHIFT_VARIABLE}"'
            return [["docker", "exec", name, "sh", "-c", script]]
    raise Failed(f"the fault {kind} is not possible here")


def end_commands(kind: str, container: Container) -> list[list[str]]:
    """Return the commands that end a fault."""
    name = container.name
    match kind:
        case schedule.KILL:
            return [["docker", "start", name]]
        case schedule.STOP:
            return [["docker", "unpause", name]]
        case schedule.PARTITION:
            # Disconnecting removed the alias by which other containers find this one.
            alias = ["--alias", container.service]
            return [["docker", "network", "connect", *alias, n, name] for n in container.networks]
        case schedule.SLOW:
            return [_exec_as_root(name, "qdisc", "del", "dev", "eth0", "root")]
        case schedule.FULL:
            return [["docker", "exec", name, "rm", "-f", f"/data/{FILL_NAME}"]]
        case schedule.CLOCK:
            return [["docker", "exec", name, "sh", "-c", f'rm -f "${SHIFT_VARIABLE}"']]
    return []


def _exec_as_root(name: str, *words: str) -> list[str]:
    return ["docker", "exec", "--privileged", "--user", "0", name, "tc", *words]


def parse_disk(text: str) -> int:
    """Return a file system's size in bytes, given the output of `df -kP`. Raises Failed."""
    words = text.splitlines()[-1].split() if text else []
    if len(words) < 6 or not words[1].isdigit():
        raise Failed("Cannot read the size of the disk from the output of df")
    return int(words[1]) * 1024


def count_topology(containers: Sequence[Container]) -> ClusterSize:
    """Return the cluster's size. In the compose files, each master has one replica."""
    sentinels = sum(container.is_sentinel for container in containers)
    return ClusterSize((len(containers) - sentinels) // 2, 1, sentinels)


class ComposeTarget:
    """The cluster of a compose project. Call :meth:`find` first."""

    def __init__(self, project: str) -> None:
        self._project = project
        self._containers: dict[int, Container] = {}
        self.size = ClusterSize(0, 0, 0)
        self.entries: Sequence[Address] = []
        self.sentinels: Sequence[Address] = []
        self.router: Address | None = None

    async def find(self) -> None:
        """Find the project's containers. Raises Failed, Refused."""
        listing = await run(list_command(self._project))
        found = parse_containers(listing)
        nodes = [container for container in found if not container.is_sentinel]
        if not nodes:
            raise Refused(
                "No running compose cluster was found. Start one with `docker-compose up -d`, or "
                "check --project."
            )
        if len({container.port for container in found}) < len(found):
            raise Refused("There are several compose clusters. Choose one with --project.")
        self._containers = {container.port: container for container in found}
        self.entries = [Address(LOOPBACK, container.port) for container in nodes]
        self.sentinels = [Address(LOOPBACK, c.port) for c in found if c.is_sentinel]
        self.size = count_topology(found)
        for router in parse_containers(listing, "router"):
            # An unrelated project may also have a service of this name.
            if set(router.networks) & set(nodes[0].networks):
                self.router = Address(LOOPBACK, router.port)

    async def find_unsupported(self, kinds: Sequence[str]) -> dict[str, str]:
        found = {}
        nodes = [c for c in self._containers.values() if not c.is_sentinel]
        if CLOCK in kinds:
            for container in self._containers.values():
                try:
                    await run(["docker", "exec", container.name, "printenv", SHIFT_VARIABLE])
                except Failed:
                    found[CLOCK] = "needs CLOCK_SHIFT=/data/clock in .env"
                    break
        if PARTITION in kinds and any(not c.networks for c in self._containers.values()):
            found[PARTITION] = "some containers are not connected to a network"
        if SLOW in kinds:
            for container in self._containers.values():
                try:
                    await run(["docker", "exec", container.name, "sh", "-c", "command -v tc"])
                except Failed:
                    found[SLOW] = f"needs tc (iproute2), which {container.name} does not have"
                    break
        if FULL in kinds:
            for container in nodes:
                words = ["docker", "exec", container.name, "df", "-kP", "/data"]
                if parse_disk(await run(words)) > MAX_FILLED_DISK_BYTES:
                    found[FULL] = f"the volume /data of {container.name} is larger than 1 GiB"
                    break
        return found

    async def begin(self, kind: str, server: Address) -> None:
        for words in begin_commands(kind, self._find(server.port)):
            await run(words)

    async def end(self, kind: str, server: Address) -> None:
        for words in end_commands(kind, self._find(server.port)):
            await run(words)

    async def close(self) -> None:
        return None

    def _find(self, port: int) -> Container:
        if port not in self._containers:
            raise Failed(f"no container publishes the port {port}")
        return self._containers[port]
