"""The promotion of a replica outside of a cluster. For cluster shards, see :mod:`.takeover`."""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor.state import InstanceAddress, Master, ReplicaInstance

if TYPE_CHECKING:
    from sentrio.sentinel.monitor.machine import SentinelMachine


class Promotion:
    """Uses SLAVEOF to promote replicas, and to point other replicas to a master."""

    def __init__(self, machine: SentinelMachine) -> None:
        self._machine = machine

    def begin(self, replica: ReplicaInstance) -> None:
        """Promote a replica. This is repeated every second until it reports its new role."""
        if replica.sync is None:
            self._configure(replica, [b"NO", b"ONE"])
        else:
            self.propose(replica)

    def propose(self, server: Master | ReplicaInstance) -> None:
        """Ask a node with synchronous replication to propose itself as the master.

        The node becomes the master once a majority of the sentinels has accepted its proposal.
        """
        # Send SLAVEOF in a transaction. Otherwise the node would not reply until the outcome is
        # known, which would also hold up PING and INFO.
        self._transact(server, [[self._machine.command(server, "SLAVEOF"), b"NO", b"ONE"]])

    def is_done(self, replica: ReplicaInstance) -> bool:
        """Return whether the promotion is complete, given that INFO just reported role:master."""
        return replica.sync is None or replica.sync.is_recorded_master

    def is_settled(self, master: Master, left: list[ReplicaInstance]) -> bool:
        """Return whether the failover is complete.

        ``left`` are the replicas that are up and not known to follow the new master.
        """
        promoted = master.promoted
        assert promoted is not None
        # Ending the failover closes the links. That would drop the old master's demotion and the
        # new master's CONFIG REWRITE if these requests are still waiting for the state to be saved.
        # A hello to the new master is queued behind those requests, so `promoted.link.pending`
        # stays above 0 until they have been sent.
        is_unconfirmed = master.awaits_replies and promoted.link.pending > 0
        return not left and not is_unconfirmed

    def point(self, replica: Master | ReplicaInstance, master: InstanceAddress) -> None:
        """Make a replica, or a master that has been replaced, follow the master at that address."""
        machine = self._machine
        target = [machine.state.announced_host(master).encode(), b"%d" % master.port]
        if replica.sync is None:
            self._configure(replica, target)
            return
        # Only pub/sub clients need CLIENT KILL. A node with synchronous replication disconnects its
        # normal clients itself, after sending their pending replies.
        requests = [[machine.command(replica, "SLAVEOF"), *target]]
        if replica.role_reported == "master":
            requests.append([machine.command(replica, "CLIENT"), b"KILL", b"TYPE", b"pubsub"])
        self._transact(replica, requests)
        machine.records.persist_roles_soon(
            replica.master if isinstance(replica, ReplicaInstance) else replica
        )

    def _configure(self, replica: Master | ReplicaInstance, target: list[bytes]) -> None:
        """Send SLAVEOF and CONFIG REWRITE, and disconnect the clients, as Redis does.

        The clients then ask the sentinels for the master again. (``sentinelSendSlaveOf``.)
        """
        machine = self._machine
        kill = [machine.command(replica, "CLIENT"), b"KILL", b"TYPE"]
        requests = [
            [machine.command(replica, "SLAVEOF"), *target],
            [machine.command(replica, "CONFIG"), b"REWRITE"],
            [*kill, b"normal"],
            [*kill, b"pubsub"],
        ]
        self._transact(replica, requests)

    def _transact(self, replica: Master | ReplicaInstance, requests: list[list[bytes]]) -> None:
        """Send requests in a MULTI/EXEC transaction, followed by INFO to learn the result."""
        machine = self._machine
        is_urgent = replica.sync is not None
        send = partial(machine.request, replica, is_urgent=is_urgent)

        def on_reply(reply: Reply) -> None:
            # Redis 7.0 refuses to queue commands while it is out of memory, and would stay a
            # master. In that case, resend the requests without a transaction.
            is_full = isinstance(reply, Error) and reply.text.startswith(b"OOM")
            if is_full and replica in replica.link.users:
                for argv in requests:
                    send(argv)

        send([machine.command(replica, "MULTI")])
        for argv in requests:
            send(argv, on_reply if argv is requests[0] else None)
        send([machine.command(replica, "EXEC")])
        machine.monitoring.request_info(replica, behind=not is_urgent, even_if_pending=True)
