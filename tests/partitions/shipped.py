"""Three hosts as `sentrio deploy` configures them, or with Redis Cluster in the same places.

The hosts run the commands of the generated units, with the generated config files. Each of the two
hosts for clients runs the generated load balancer, through which its clients reach the routers.
"""

from __future__ import annotations

import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

import trio

from sentrio.cluster.operator.chaos.deployment import ClusterDeployment
from sentrio.cluster.operator.chaos.health import POLL_INTERVAL_SECONDS
from sentrio.cluster.operator.chaos.master_client import MasterClient, RouterClient
from sentrio.cluster.operator.chaos.schedule import KILL, STOP
from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from sentrio.testing import SENTRIO, ServerProcess
from tests.partitions.power import VolatileDisk
from tests.partitions.shapes import REJECT, HostMap
from tests.partitions.systems import (
    BLACKOUT,
    DOWN_AFTER_MS,
    HOSTS,
    LOST_HOST,
    POWER_CUT,
    SIZES,
    System,
)
from tests.support.machines.hosts import DROP, RESET, UNPLUG, Host, Network

NODE_PORTS = (7000, 7001)
ROUTER_PORT = 6379
SENTINEL_PORT = 26379
BALANCER = Address("127.0.0.1", ROUTER_PORT)
SERVICES = ("sentinel", *(f"node-{port}" for port in NODE_PORTS), "router", "form")
PEER_CONFIG = f"""\
protected-mode no
appendonly yes
cluster-enabled yes
cluster-node-timeout {DOWN_AFTER_MS}
cluster-require-full-coverage no
cluster-allow-replica-migration no
repl-diskless-sync-delay 0
"""


class Service(ServerProcess):
    """A program on a host, with exactly this command line."""

    def __init__(self, host: Host, name: str, words: Sequence[str]) -> None:
        super().__init__(host.wrap(words), name=f"{host.ip}-{name}")

    def build_command(self) -> list[str]:
        return self.command


class Machine:
    """A host's disk and services. ``installed`` has what `sentrio deploy` wrote for it."""

    def __init__(self, system: System, host: Host, installed: Path) -> None:
        self.host = host
        self._system = system
        self._installed = installed
        self._root = installed.with_name(f"disk-{host.ip}")
        self._disk = VolatileDisk(self._root)
        self._has_started_forming = False
        names = [name for name in SERVICES if system.is_ours or name not in ("sentinel", "router")]
        self.services = {name: Service(host, name, self._read_command(name)) for name in names}
        for service in self.services.values():
            service.variables |= self._disk.variables
        if system.is_ours:
            self.services["form"].variables |= read_variables(self._read("form.env"))
        self.install()

    def _read(self, name: str) -> str:
        text = (self._installed / name).read_text()
        for folder in ("/etc/sentrio", "/var/lib/sentrio"):
            text = text.replace(folder, f"{self._root}{folder}")
        return text

    def _read_command(self, name: str) -> list[str]:
        _, *words = shlex.split(
            read_variables(self._read(f"systemd/sentrio-{name}.service"))["ExecStart"]
        )
        if name == "form":
            return [*SENTRIO, *words]
        program, config = words[:2]  # the rest concerns modules and systemd
        return [*SENTRIO, program, config] if self._system.is_ours else [*self._system.node, config]

    def install(self) -> None:
        """Put the config files on an empty disk."""
        shutil.rmtree(self._root, ignore_errors=True)
        (self._root / "etc/sentrio").mkdir(parents=True)
        for name, service in self.services.items():
            folder = self._root / "var/lib/sentrio" / name
            folder.mkdir(parents=True)
            if name == "form":
                continue
            own = f"dir {folder}\nbind {self.host.ip}\nport {name.removeprefix('node-')}\n"
            config = self._read(f"{name}.conf") if self._system.is_ours else own + PEER_CONFIG
            Path(service.command[-1]).write_text(config)

    def boot(self) -> None:
        """Start the servers. :meth:`supervise` starts `sentrio cluster form` after them."""
        self._has_started_forming = False
        for name, service in self.services.items():
            if name != "form":
                service.launch()

    def signal_all(self, number: int) -> None:
        for service in self.services.values():
            service.send_signal(number, to_children=True)

    def halt(self) -> None:
        """Kill all processes, and drop what they have not synced."""
        self.signal_all(signal.SIGKILL)
        for service in self.services.values():
            if service.pid:
                service.wait_for_exit()
        self._disk.lose_unsynced()

    async def supervise(self, pool: NodePool) -> bool:
        """Run `sentrio cluster form` as its unit does. Return whether it has succeeded."""
        form = self.services["form"]
        if not self._has_started_forming or form.exit_code:
            for port in NODE_PORTS:
                await pool.call(Address(self.host.ip, port), "INFO", "server")
            self._has_started_forming = True
            form.launch()
        return form.exit_code == 0


def read_variables(text: str) -> dict[str, str]:
    """Return the assignments in a unit or an environment file."""
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line and line[0] != "#")


class ShippedTarget:
    """The `ChaosTarget` of three hosts. Except for KILL, a fault hits its server's whole host."""

    def __init__(self, system: System, network: Network) -> None:
        self.size = SIZES[HOSTS]
        self._network = network
        *hosts, near, far = network.hosts
        self.map = HostMap([hosts], [], near, far)
        self._folder = Path(tempfile.mkdtemp(prefix="sentrio-hosts-"))
        plan = self._folder / "plan"
        words = [*(host.ip for host in hosts), "--address", near.ip, "--dir", str(plan)]
        subprocess.run(
            [*SENTRIO, "deploy", *words, "--no-tls", "--yes"], check=True, capture_output=True
        )
        self.machines = {host.ip: Machine(system, host, plan / host.ip) for host in hosts}
        self.entries = [Address(host.ip, port) for port in NODE_PORTS for host in hosts]
        self.sentinels, self.routers, self._balancers = [], [], []
        self.credentials = Credentials()
        if system.is_ours:
            self.sentinels = [Address(host.ip, SENTINEL_PORT) for host in hosts]
            self.routers = [Address(host.ip, ROUTER_PORT) for host in hosts]
            secret = read_variables((plan / hosts[0].ip / "form.env").read_text())["SENTRIO_SECRET"]
            self.credentials = Credentials(secret=secret)
            config = plan / hosts[0].ip / "haproxy.cfg"
            config.write_text(config.read_text().replace(near.ip, BALANCER.host))
            words = ["haproxy", "-f", str(config)]
            self._balancers = [Service(host, "balancer", words) for host in (near, far)]

    @property
    def servers(self) -> list[ServerProcess]:
        own = [each for machine in self.machines.values() for each in machine.services.values()]
        return [*own, *self._balancers]

    def make_deployment(self, pool: NodePool, _: object) -> ShippedDeployment:
        return ShippedDeployment(pool, self)

    def start(self) -> None:
        for machine in self.machines.values():
            machine.boot()
        for balancer in self._balancers:
            balancer.launch()

    def stop(self) -> None:
        for server in self.servers:
            server.send_signal(signal.SIGKILL, to_children=True)
            server.stop()
        shutil.rmtree(self._folder)

    async def find_unsupported(self, kinds: Sequence[str]) -> dict[str, str]:
        return {}

    async def begin(self, kind: str, server: Address) -> None:
        await trio.to_thread.run_sync(self._begin, kind, server)

    async def end(self, kind: str, server: Address) -> None:
        await trio.to_thread.run_sync(self._end, kind, server)

    async def close(self) -> None:
        return None

    def _list_victims(self, kind: str, server: Address) -> list[Machine]:
        return [*self.machines.values()] if kind == BLACKOUT else [self.machines[server.host]]

    def _begin(self, kind: str, server: Address) -> None:
        machines = self._list_victims(kind, server)
        hosts = [machine.host for machine in machines]
        if kind == KILL:
            machines[0].services[f"node-{server.port}"].kill()
        elif kind == STOP:
            machines[0].signal_all(signal.SIGSTOP)
        elif kind in (POWER_CUT, LOST_HOST, BLACKOUT):
            # A host without power closes no connection, so its peers learn nothing.
            for machine in machines:
                machine.signal_all(signal.SIGSTOP)
            self._network.cut(hosts, UNPLUG)
            for machine in machines:
                machine.halt()
        else:
            links = self.map.list_blocked(kind, hosts)
            self._network.block(links, RESET if kind == REJECT else DROP)

    def _end(self, kind: str, server: Address) -> None:
        machines = self._list_victims(kind, server)
        if kind == KILL:
            machines[0].services[f"node-{server.port}"].launch()
        elif kind == STOP:
            machines[0].signal_all(signal.SIGCONT)
        else:
            self._network.heal()
            if kind == LOST_HOST:
                machines[0].install()
            if kind in (POWER_CUT, LOST_HOST, BLACKOUT):
                for machine in machines:
                    machine.boot()


class ShippedDeployment(ClusterDeployment):
    """A cluster whose clients use the routers, if it has any."""

    def __init__(self, pool: NodePool, target: ShippedTarget) -> None:
        super().__init__(pool, target)
        self._pool = pool
        self._shipped = target

    async def await_healthy(self, limit: float) -> None:
        deadline = trio.current_time() + limit
        while problem := await self._find_problem():
            if trio.current_time() > deadline:
                raise Failed(f"the hosts were not ready within {limit:g} s: {problem}")
            await trio.sleep(POLL_INTERVAL_SECONDS)
        await super().await_healthy(limit)
        if not self._shipped.routers and await self._spread_masters():
            await self.await_healthy(limit)

    async def _find_problem(self) -> str:
        try:
            machines = self._shipped.machines.values()
            if not all([await machine.supervise(self._pool) for machine in machines]):
                return "`sentrio cluster form` has not succeeded"
            for router in self._shipped.routers:
                await self._pool.call(router, "DBSIZE")
        except (ErrorReply, Unreachable) as error:
            return str(error)
        return ""

    async def _spread_masters(self) -> bool:
        """Promote a replica on a host without a master, and return whether there was one.

        Redis Cluster cannot fail over if a host takes two of its three masters with it.
        """
        topology = self._topology
        hosts = [master.address.host for master in topology.masters()]
        for master in topology.masters():
            for replica in topology.replicas_of(master.id):
                if hosts.count(master.address.host) > 1 and replica.address.host not in hosts:
                    await self._pool.call(replica.address, "CLUSTER", "FAILOVER")
                    await trio.sleep(POLL_INTERVAL_SECONDS)
                    return True
        return False

    def make_client(self, pool: NodePool) -> MasterClient:
        direct = super().make_client(pool)
        return RouterClient(pool, direct.tags, BALANCER) if self._shipped.routers else direct
