"""A sentinel's machine beside nodes with synchronous replication, as the test prescribes them."""

from __future__ import annotations

from sentrio.node.consensus.votes import Vote
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record
from tests.unit.sentinel.monitor.stage import IP, MASTER, Stage, master_info, replica_info

SHARD = "mymaster"
DOWN_AFTER_MS = 5_000


def sync_info(
    state: str, epoch: int = 2, master_epoch: int = 1, *, is_member: bool = True, shard: str = SHARD
) -> str:
    """Return the lines of INFO about synchronous replication."""
    if state == "loading":
        return "sync_replication:yes\r\nsync_state:loading\r\n"
    fields = {
        "replication": "yes",
        "state": state,
        "guarantee": "replicas" if epoch else "none",
        "shard": shard,
        "epoch": epoch,
        "master_epoch": master_epoch,
        "member": int(is_member),
    }
    return "".join(f"sync_{name}:{value}\r\n" for name, value in fields.items())


def store_record(stage: Stage, shard: str, epoch: int, master_epoch: int, *ports: int) -> None:
    """Let a node tell the sentinel of a record with these members."""
    members = tuple(InSyncMember(f"n{port}", f"r{port}", f"{IP}:{port}") for port in ports)
    record = Record(shard, epoch, master_epoch, members, ("voter",))
    stage.machine.state.acceptor.votes[shard] = Vote(record)
    stage.machine.process_vote(shard, stage.now)
    stage.run(0)


class SyncStage(Stage):
    """Monitors a master whose replicas are all in sync since epoch 2."""

    def __init__(self, *replicas: int) -> None:
        super().__init__(*replicas)
        self.master.options.down_after = DOWN_AFTER_MS
        self.master.options.failover_timeout = 180_000
        self.infos[MASTER] += sync_info("serving")
        for port in replicas:
            self.set_replica(port)
        store_record(self, SHARD, 2, 1, MASTER, *replicas)
        self.run(2000)
        self.events.clear()
        self.sent.clear()

    def set_replica(
        self,
        port: int,
        master: int = MASTER,
        *,
        epoch: int = 2,
        is_member: bool = True,
        offset: int = 10,
        down: int = -1,
    ) -> None:
        """Prescribe the INFO of a replica; ``down`` as in `replica_info`."""
        text = replica_info(port, master, offset=offset, priority=100 * is_member, down=down)
        self.infos[port] = text + sync_info("replica", epoch, is_member=is_member)

    def set_master(self, port: int, state: str, epoch: int = 2, master_epoch: int = 1) -> None:
        """Prescribe the INFO of a node in the role of a master."""
        status = sync_info(state, epoch, master_epoch, is_member=state != "deposed")
        self.infos[port] = master_info(port) + status

    def promote(self, port: int, epoch: int, *others: int) -> None:
        """Let a node become the master, and tell the sentinel."""
        self.set_master(port, "serving", epoch, epoch)
        store_record(self, SHARD, epoch, epoch, port, *others)

    def crash_master(self) -> None:
        """Kill the master, so that its replicas lose their links."""
        for port, text in self.infos.items():
            self.infos[port] = text.replace("master_link_status:up", "master_link_status:down")
        self.kill(self.master.address.port)

    def win_election(self, limit: int = 700) -> None:
        """Let another sentinel report the master down, and all vote for this one."""
        self.run(10)
        if "+try-failover" not in self.names_of_events():
            self.verdict(2001, 1)
        self.run_until("+try-failover", limit)
        self.agree(self.machine.state.current_epoch)

    def take_commands(self, port: int) -> list[str]:
        """Return `take_sent`, without the requests that begin a connection or a transaction."""
        ignored = ("~", "CLIENT SETNAME", "MULTI", "EXEC")
        return [text for text in self.take_sent(port) if not text.startswith(ignored)]
