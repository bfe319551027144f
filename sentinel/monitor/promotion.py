"""Changes the roles of servers outside of a cluster. For cluster shards, see :mod:`.takeover`."""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.state import InstanceAddress, Master, ReplicaInstance
from sentrio.sentinel.monitor.timing import PERIOD_MS, TICK_MS

# The minimum interval between two corrections of a replica's role or master. It is just below the
# one-second INFO period of such a replica, so that each periodic INFO can trigger a retry.
MIN_REPAIR_INTERVAL_MS: Final = PERIOD_MS - TICK_MS
REWRITE_DELAY_MS: Final = 500  # the delay between a role change and CONFIG REWRITE


class Promotion:
    """Uses SLAVEOF to promote replicas, and to point other replicas to a master."""

    def __init__(self, context: MonitorContext, monitoring: Monitoring) -> None:
        self._context = context
        self._monitoring = monitoring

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
        self._transact(server, [[self._context.command(server, "SLAVEOF"), b"NO", b"ONE"]])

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
        """Make a replica, or a master that has been replaced, follow the master at that address.

        A server with another deployment's keys is left alone (:mod:`.identity`).
        """
        if replica.has_foreign_keys:
            return
        context = self._context
        target = [context.state.announced_host(master).encode(), b"%d" % master.port]
        if replica.sync is None:
            self._configure(replica, target)
            return
        # Only pub/sub clients need CLIENT KILL. A node with synchronous replication disconnects its
        # normal clients itself, after sending their pending replies.
        requests = [[context.command(replica, "SLAVEOF"), *target]]
        if replica.role_reported == "master":
            requests.append([context.command(replica, "CLIENT"), b"KILL", b"TYPE", b"pubsub"])
        self._transact(replica, requests)
        self.persist_roles_soon(replica.master if isinstance(replica, ReplicaInstance) else replica)

    def correct(self, replica: ReplicaInstance) -> None:
        """Point a replica to its master, at most once per MIN_REPAIR_INTERVAL_MS."""
        context = self._context
        assert replica.master.cluster is None, "cluster nodes are never repointed"
        assert not replica.link.reaches_other_node, "a foreign server keeps its data"
        if replica.has_foreign_keys or (replica.has_keys and not replica.master.known_ids):
            return  # a sentinel that has just started cannot tell yet whose keys those are
        if replica.repaired_at and context.now - replica.repaired_at < MIN_REPAIR_INTERVAL_MS:
            return
        replica.repaired_at = context.now
        event = "+convert-to-slave" if replica.role_reported == "master" else "+fix-slave-config"
        context.emit_event("notice", event, replica)
        self.point(replica, replica.master.address)

    def _configure(self, replica: Master | ReplicaInstance, target: list[bytes]) -> None:
        """Send SLAVEOF and CONFIG REWRITE, and disconnect the clients, as Redis does.

        The clients then ask the sentinels for the master again. (``sentinelSendSlaveOf``.)
        """
        context = self._context
        kill = [context.command(replica, "CLIENT"), b"KILL", b"TYPE"]
        requests = [
            [context.command(replica, "SLAVEOF"), *target],
            [context.command(replica, "CONFIG"), b"REWRITE"],
            [*kill, b"normal"],
            [*kill, b"pubsub"],
        ]
        self._transact(replica, requests)

    def _transact(self, replica: Master | ReplicaInstance, requests: list[list[bytes]]) -> None:
        """Send requests in a MULTI/EXEC transaction, followed by INFO to learn the result."""
        context = self._context
        is_urgent = replica.sync is not None
        send = partial(context.request, replica, is_urgent=is_urgent)

        def on_reply(reply: Reply) -> None:
            # Redis 7.0 refuses to queue commands while it is out of memory, and would stay a
            # master. In that case, resend the requests without a transaction.
            is_full = isinstance(reply, Error) and reply.text.startswith(b"OOM")
            if is_full and replica in replica.link.users:
                for argv in requests:
                    send(argv)

        send([context.command(replica, "MULTI")])
        for argv in requests:
            send(argv, on_reply if argv is requests[0] else None)
        send([context.command(replica, "EXEC")])
        self._monitoring.request_info(replica, behind=not is_urgent, even_if_pending=True)

    # Persisting roles in the servers' config files.

    def persist_roles_soon(self, master: Master) -> None:
        """Schedule CONFIG REWRITE on a standalone master and its replicas."""
        assert master.cluster is None, "cluster nodes save their roles themselves"
        if not master.rewrite_at:
            master.rewrite_at = self._context.now + REWRITE_DELAY_MS
            self._context.wake_at(master.rewrite_at)

    def persist_roles_if_due(self, master: Master) -> None:
        """Send the CONFIG REWRITE that is scheduled for ``master.rewrite_at``, if it is due."""
        context = self._context
        if context.now < master.rewrite_at:
            context.wake_at(master.rewrite_at)
            return
        master.rewrite_at = 0
        for server in (master, *master.replicas.values()):
            if server.sync is not None and server.link.commands_open and server.is_identified:
                context.request(server, [context.command(server, "CONFIG"), b"REWRITE"])
