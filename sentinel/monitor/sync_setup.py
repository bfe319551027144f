"""Turns synchronous replication on for a master outside a cluster, by the documented steps.

The sentinel with the lowest ID offers the settings to all nodes, which check that they can use all
sentinels (`node/replication/sync/setup.py`). Once all are ready, it tells the replicas to adopt
them, and then the master. The same steps serve a replica that is added later, and pass on changes
of the sentinels' addresses. Each round starts from what the nodes report, so any sentinel can
continue the work of another.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from sentrio.node.client.address import Address
from sentrio.node.consensus.codec import encode
from sentrio.node.protocol.resp import Error, Reply, Status
from sentrio.node.replication.sync.offer import (
    AUTOMATIC,
    DECLINED,
    MANUAL,
    NO_LOG,
    PENDING,
    READY,
    WANTED,
    SetupOffer,
)
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.state import S_DOWN, Master, ReplicaInstance
from sentrio.sentinel.monitor.sync_status import SERVING
from sentrio.sentinel.monitor.timing import PERIOD_MS, TICK_MS

# For how many periods between hellos the sentinels must have been the same. One that has just
# started or was reset does not know the others yet.
STABLE_PERIODS: Final = 2
RETRY_INTERVAL_MS: Final = 5 * PERIOD_MS  # between two rounds, unless a node is still checking
PENDING_INTERVAL_MS: Final = 2 * TICK_MS
MAX_REFUSED_INTERVAL_MS: Final = 600_000  # the same after an error, such as that of an ACL


class SetupProgress:
    """How far the setup of one master has come. Times are those of the state machine."""

    def __init__(self, master: Master) -> None:
        self.master = master
        self.sentinels: tuple[str, ...] = ()  # the addresses of all sentinels
        self.sentinels_since = 0
        self.round_at = 0  # when the last round began
        self.interval = 0  # the time from then until the next round
        self.refused_interval = RETRY_INTERVAL_MS
        self.request = 0  # counts the requests to groups of nodes, to ignore outdated replies
        self.missing = 0  # how many nodes have not answered the last of them with READY
        self.logged: set[str] = set()


class SyncInstaller:
    """Brings the nodes' settings for synchronous replication in line with the sentinels."""

    def __init__(self, context: MonitorContext, monitoring: Monitoring) -> None:
        self._context = context
        self._monitoring = monitoring
        self._progress: dict[str, SetupProgress] = {}  # by the master's name

    def advance(self, master: Master) -> None:
        """Begin a round of offers, if one is needed and due."""
        context = self._context
        if master.setup not in (WANTED, AUTOMATIC, MANUAL) or not self._may_act(master):
            return
        progress = self._progress.get(master.name)
        if progress is None or progress.master is not master:
            progress = self._progress[master.name] = SetupProgress(master)
        if 0 <= context.now - progress.round_at < progress.interval:
            return
        offer = self._make_offer(progress)
        nodes = [] if offer is None else self._list_nodes(master, offer)
        if offer is None or not nodes:
            return
        progress.round_at, progress.interval = context.now, RETRY_INTERVAL_MS
        if context.now - master.info_refreshed > PERIOD_MS:
            # The master may have a new replica.
            self._monitoring.request_info(master)
            self._retry_soon(progress)
        elif master.setup == WANTED and (obstacle := self._find_obstacle(master)):
            self._send(progress, replace(offer, obstacle=obstacle), [master], [])
        else:
            replicas = [node for node in nodes if node is not master]
            masters = [node for node in nodes if node is master]
            self._send(progress, offer, nodes, [each for each in (replicas, masters) if each])

    def _may_act(self, master: Master) -> bool:
        my_id = self._context.state.my_id
        return (
            not master.flags
            and master.role_reported == "master"
            and _is_up(master)
            and (master.sync is None or master.sync.state == SERVING)
            and all(peer.has(S_DOWN) or peer.run_id > my_id for peer in master.peers.values())
        )

    def _make_offer(self, progress: SetupProgress) -> SetupOffer | None:
        """Return the settings that the nodes should have, or None if they are not known yet."""
        context, master = self._context, progress.master
        state = context.state
        if master.setup == MANUAL:
            return SetupOffer(master.sync_shard, master.run_id, master.setup_sentinels)
        host = self._find_own_host(master)
        addresses = [Address(host, state.announce_port or state.port)]
        addresses += [
            Address(state.announced_host(peer.address), peer.address.port)
            for peer in master.peers.values()
        ]
        sentinels = tuple(sorted(map(str, addresses)))
        if sentinels != progress.sentinels or context.now < progress.sentinels_since:
            progress.sentinels, progress.sentinels_since = sentinels, context.now
        age = context.now - progress.sentinels_since
        is_stable = age > STABLE_PERIODS * context.timings.publish_period
        if not host or not is_stable or len(sentinels) < master.options.quorum:
            return None
        return SetupOffer(master.name, master.run_id, sentinels)

    def _find_own_host(self, master: Master) -> str:
        return self._context.state.announce_ip or self._context.driver.local_ip(master.link)

    def _list_nodes(self, master: Master, offer: SetupOffer) -> list[Master | ReplicaInstance]:
        """Return the nodes that need the offer, or that must agree to it."""
        servers: list[Master | ReplicaInstance] = [master, *master.replicas.values()]
        if master.setup == WANTED:
            return servers if master.replicas else []
        return [
            server
            for server in servers
            if _is_up(server)
            and (
                server.setup == WANTED
                or (server.setup == AUTOMATIC and server.setup_sentinels != offer.sentinels)
            )
            and (not isinstance(server, ReplicaInstance) or self._is_linked(server))
        ]

    def _is_linked(self, replica: ReplicaInstance) -> bool:
        is_following = self._context.follows(replica, replica.master)
        return replica.role_reported == "slave" and replica.master_link_up and is_following

    def _find_obstacle(self, master: Master) -> str:
        """Return why a master must stay asynchronous whatever its nodes could reach, or ""."""
        for replica in master.replicas.values():
            subject = f"its replica {replica.name}"
            if not _is_up(replica) or not self._is_linked(replica):
                return (
                    f"{subject} is down or disconnected. If it is gone for good, run SENTINEL "
                    f"RESET {master.name}."
                )
            if not replica.setup:
                return f"{subject} does not run Sentrio."
            if replica.setup == DECLINED:
                return f"{subject} has `sync-replication no`."
            if replica.setup == NO_LOG:
                return f"{subject} has no append-only file."
        # A master that loses a replica waits for a majority of the sentinels to record that.
        own = self._find_own_host(master)
        sentinels = [peer.address.ip for peer in master.peers.values()]
        sentinels = [_name_host(ip) for ip in (*sentinels, self._context.resolve(own) or own)]
        hosts = {_name_host(each.address.ip) for each in (master, *master.replicas.values())}
        for host in sorted(hosts) if len(hosts) > 1 else ():
            if 2 * sentinels.count(host) >= len(sentinels):
                return (
                    f"the loss of the host {host} would then stop it, since that has a node and "
                    "at least half of the sentinels. Run three sentinels on three hosts."
                )
        return ""

    def _send(
        self,
        progress: SetupProgress,
        offer: SetupOffer,
        nodes: Sequence[Master | ReplicaInstance],
        later: Sequence[Sequence[Master | ReplicaInstance]],
    ) -> None:
        """Send an offer to these nodes. If all are ready, each group in ``later`` adopts it."""
        progress.request += 1
        progress.missing = len(nodes)
        for node in nodes:
            argv = [self._context.command(node, "SYNCSETUP"), encode(offer)]
            on_reply = partial(self._process_reply, progress, progress.request, offer, node, later)
            self._context.request(node, argv, on_reply)
            if offer.is_final:
                self._monitoring.request_info(node, behind=True)

    def _process_reply(
        self,
        progress: SetupProgress,
        request: int,
        offer: SetupOffer,
        node: Master | ReplicaInstance,
        later: Sequence[Sequence[Master | ReplicaInstance]],
        reply: Reply,
    ) -> None:
        master = progress.master
        if (
            request != progress.request
            or self._context.state.masters.get(master.name) is not master
        ):
            return
        text = reply.text if isinstance(reply, Status | Error) else reply
        if text == READY:
            progress.missing -= 1
            if node is master and offer.is_final:
                self._context.emit_event("notice", "+sync-setup", master)
            is_unchanged = master.run_id == offer.master and self._may_act(master)
            if not progress.missing and later and is_unchanged and all(map(_is_up, later[0])):
                self._send(progress, replace(offer, is_final=True), later[0], later[1:])
        elif text == PENDING:
            if progress.missing > 0:
                self._retry_soon(progress)
        elif isinstance(text, bytes):
            progress.missing = -1
            progress.interval = max(progress.interval, RETRY_INTERVAL_MS)
            if isinstance(reply, Error) and text.startswith((b"NOPERM", b"ERR")):
                progress.interval = progress.refused_interval
                progress.refused_interval = min(2 * progress.interval, MAX_REFUSED_INTERVAL_MS)
            reason = text.decode(errors="replace")
            line = f"Synchronous replication of {master.name} is not set up on {node.address}: "
            if line + reason not in progress.logged:
                progress.logged.add(line + reason)
                self._context.log("warning", line + reason)

    def _retry_soon(self, progress: SetupProgress) -> None:
        progress.interval = PENDING_INTERVAL_MS
        self._context.wake_at(progress.round_at + PENDING_INTERVAL_MS)


def _is_up(server: Master | ReplicaInstance) -> bool:
    return server.link.commands_open and server.is_identified and not server.has(S_DOWN)


def _name_host(ip: str) -> str:
    return "localhost" if ip.startswith("127.") or ip == "::1" else ip
