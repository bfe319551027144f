"""A sentinel's machine that monitors a cluster, whose catalog and replies the test prescribes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from sentrio.catalog.acceptor import CatalogAcceptor
from sentrio.catalog.messages import CatalogRequest
from sentrio.catalog.topology import NodeEntry, ShardEntry, TopologyDraft
from sentrio.node.config.settings import Statement
from sentrio.node.protocol.resp import Reply
from sentrio.node.protocol.slots import parse_slots
from sentrio.node.protocol.words import split_words
from sentrio.sentinel.config_file import ConfigReader, StateFormatter
from sentrio.sentinel.monitor.driver import InstanceRequest
from sentrio.sentinel.monitor.machine import SentinelMachine
from sentrio.sentinel.monitor.state import InstanceLink, Master, MonitoredCluster, SentinelState
from sentrio.sentinel.monitor.timing import Timings
from tests.unit.sentinel.monitor.stage import IP, ME, Stage, master_info, replica_info, run_id
from tests.unit.sentinel.monitor.sync_stage import store_record, sync_info

CATALOG = "c" * 40
FIRST, SECOND = "1" * 40, "2" * 40
NAME = f"shop/{FIRST[:12]}"
SEED = 7000
CONFIG = [
    f"sentinel myid {ME}",
    f"sentinel monitor-cluster shop {IP} {SEED} 2",
    "sentinel down-after-milliseconds shop 1000",
]


class ClusterStage(Stage):
    """Monitors ``shop``, which is not formed yet. A node's ID is the `run_id` of its first port."""

    def __init__(self) -> None:
        self.cluster_info: Reply = b"cluster_kind:managed\r\ncluster_catalog_id:\r\n"
        super().__init__(peers=0)
        self.up = {SEED}
        self.restart(CONFIG)

    def restart(self, lines: list[str]) -> None:
        """Replace the sentinel by one with this config file."""
        statements = []
        for number, line in enumerate(lines):
            words = tuple(word.decode() for word in split_words(line.encode()) or ())
            statements.append(Statement("sentinel", words[1:], "file", number, line))
        state = SentinelState("")
        ConfigReader(state, lambda host: host, self.now).read(statements)
        self.machine = SentinelMachine(state, Timings(), self, self.machine.context.random)
        self.machine.begin(self.now)
        self.run(0)

    def read_file(self) -> list[str]:
        """Return the lines that the sentinel would save."""
        lines = StateFormatter().format(self.machine.state)
        return [text.decode() for _, text, force in lines if force]

    @property
    def cluster(self) -> MonitoredCluster:
        return self.machine.state.clusters["shop"]

    @property
    def first(self) -> Master:
        return self.machine.state.masters[NAME]

    def list_ports(self) -> list[list[int]]:
        """Return the monitored ports of each shard, the master's first."""
        return [
            [master.address.port, *sorted(each.address.port for each in master.replicas.values())]
            for master in self.cluster.masters()
        ]

    @contextmanager
    def change(self, catalog: str = CATALOG) -> Iterator[TopologyDraft]:
        """Let a node tell the sentinel that the changes to the draft have been decided."""
        acceptor = self.machine.state.catalogs.setdefault(catalog, CatalogAcceptor())
        draft = TopologyDraft(acceptor.topology)
        yield draft
        batch = acceptor.catalog.draft(draft.list_changes(), ("voter",))
        request = CatalogRequest(catalog, "", batch)
        acceptor.handle(request)
        self.machine.process_catalog_request(request, True, self.now)
        self.run(0)

    def add_shard(self, draft: TopologyDraft, shard: str, slots: str, *ports: int) -> None:
        """Start a master and its replicas, and enter them in the draft."""
        self.up.update(ports)
        for port in ports:
            draft.add_node(run_id(port), NodeEntry(IP, port, 0, 0, "", "", "", shard, "", 0))
        draft.shards[shard] = ShardEntry(run_id(ports[0]), 1, 1, 1, 0)
        draft.assign(parse_slots(slots), shard)
        self.record(shard, 1, *ports)

    def record(self, shard: str, epoch: int, master: int, *replicas: int) -> None:
        """Promote a node in its shard's record."""
        self.infos[master] = master_info(master) + sync_info("serving", epoch, epoch, shard=shard)
        for port in replicas:
            status = sync_info("replica", epoch, epoch, shard=shard)
            self.infos[port] = replica_info(port, master) + status
        store_record(self, shard, epoch, epoch, master, *replicas)

    def form(self) -> None:
        """Create the cluster with two shards."""
        self.cluster_info = f"cluster_kind:managed\r\ncluster_catalog_id:{CATALOG}\r\n".encode()
        with self.change() as draft:
            self.add_shard(draft, SECOND, "8001-16383", 7010, 7011)
            self.add_shard(draft, FIRST, "0-8000", SEED, 7001, 7002)

    def promote(self, master: int, *replicas: int) -> None:
        """Promote a node of the first shard, in the record and in the catalog."""
        self.record(FIRST, 3, master, *replicas)
        with self.change() as draft:
            draft.shards[FIRST] = ShardEntry(run_id(master), 3, 3, 3, draft.shards[FIRST].slots)

    def greet(self, peer: int, master: int = SEED, epoch: int = 1) -> None:
        """Let another sentinel send a hello for the first shard."""
        self.up.add(peer)
        text = f"{IP},{peer},{run_id(peer)},0,{NAME},{IP},{master},{epoch}"
        self.machine.process_hello(text.encode(), self.now)
        self.run(0)

    def crash_master(self, shard: str) -> None:
        """Kill a shard's master, so that its replicas lose their links."""
        self.master = self.cluster.shards[shard]
        for replica in self.master.replicas.values():
            port = replica.address.port
            self.infos[port] = self.infos[port].replace("link_status:up", "link_status:down")
        self.kill(self.master.address.port)

    def lead(self) -> None:
        """Kill the first master, and win the election before down-after-milliseconds has passed."""
        self.crash_master(FIRST)
        self.run(10)
        self.agree()
        self.run_until("+try-failover", 700)
        self.agree(self.machine.state.current_epoch)

    def send(self, link: InstanceLink, request: InstanceRequest) -> None:
        super().send(link, request)
        if list(request.argv) == [b"CLUSTER", b"INFO"]:
            self._answers[-1] = (link, request, self.cluster_info)

    def list_receivers(self, text: str) -> list[int]:
        """Return the port of each request with this text."""
        return [port for port, sent in self.sent if sent == text]
