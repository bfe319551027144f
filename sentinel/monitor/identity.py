"""Checks whether the server at a monitored address still belongs to its master's group.

A *group* is a master with its replicas. Addresses are reused, so a foreign server may appear at a
monitored address. It must not be given to clients, be promoted, or be made a replica, which would
delete its data. Nodes of a cluster are recognized by the shard ID in their INFO. Other
servers get a new run ID and often a new replication ID when they restart, so unknown IDs prove
nothing. A server is foreign if it has unknown IDs *and* belongs elsewhere:

- its IDs are those of another monitored master's group; or
- it replicates from a master outside the group; or
- it has replicas, and all of them are outside the group; or
- it has keys, and another identity.

A Sentrio node's identity is its group ID, which it keeps in its folder. Redis has none, so its INFO
is compared with that of the last server at its address. If nothing differs, it counts as that
server. An empty server has nothing to lose, but its IDs are learned only once it replicates with
the group, since it may get keys of its own first.

The last rule does not take the monitored master down, because an operator may have replaced it on
purpose. If it lacks their data, its replicas refuse it and one is promoted. It is never demoted.

Hellos of another deployment's sentinels can arrive from a reused address, too, and their master may
have the same name. So the hello of an unknown sentinel is accepted only if it names a master of the
group, or was published at a server with known IDs.

Redis's sentinels trust every address and every hello.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.hello import Hello
from sentrio.sentinel.monitor.info import InstanceInfo, parse_instance_info
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.state import S_DOWN, Instance, InstanceLink, Master, ReplicaInstance

MAX_IDS: Final = 256  # the number of run IDs and replication IDs remembered per monitored master


class Identities:
    """Recognizes foreign servers: unrelated servers that have taken over a monitored address.

    For that purpose, it learns the run IDs and replication IDs of each master and its replicas.
    """

    def __init__(self, context: MonitorContext, monitoring: Monitoring) -> None:
        self._context = context
        self._monitoring = monitoring

    def check(self, instance: Master | ReplicaInstance, info: InstanceInfo) -> bool:
        """Return whether an INFO reply comes from the monitored master or one of its replicas.

        If the reply comes from an unrelated server that now has the address, the instance counts as
        down.
        """
        master = instance.master if isinstance(instance, ReplicaInstance) else instance
        was_unknown = not master.known_ids
        is_member = self._judge(master, instance, info)
        if was_unknown and master.known_ids:
            # The servers that have answered earlier could not be compared with anything.
            for replica in master.replicas.values():
                if replica is not instance and replica.info and _is_answering(replica):
                    self._judge(master, replica, parse_instance_info(replica.info))
        return is_member

    def _judge(
        self, master: Master, instance: Master | ReplicaInstance, info: InstanceInfo
    ) -> bool:
        if master.cluster is None:
            self._learn_from_replica(master, instance, info)
            is_foreign = self._check_foreign(master, instance, info)
            difference = _find_difference(master, instance, info)
            if difference and not self._follows_member(master, info):
                instance.has_foreign_keys = info.has_keys or info.is_loading
            else:
                instance.has_foreign_keys = False
            # A server that is loading may yet show a known replication ID.
            is_foreign |= (
                instance.has_foreign_keys and instance is not master and not info.is_loading
            )
            remedy = self._describe_remedy(master, instance, difference)
        else:
            # A node that is loading its data reports no shard yet.
            is_foreign = info.sync is None or info.sync.shard not in ("", master.sync_shard)
            remedy = "If the cluster was recreated, run SENTINEL REMOVE and MONITOR-CLUSTER."
        link = instance.link
        if is_foreign != link.reaches_other_node:
            link.reaches_other_node = is_foreign
            if is_foreign:
                self._context.log(
                    "warning",
                    f"The server at {instance.address} does not belong to {master.name}. {remedy}",
                )
            self._monitoring.ping(instance)
        return not is_foreign

    def _describe_remedy(
        self, master: Master, instance: Master | ReplicaInstance, difference: str
    ) -> str:
        if instance is master:
            return f"If it does after all, run SENTINEL RESET {master.name}."
        address = master.current_address
        return (
            f"{difference}It is not made a replica, which would delete its keys. To do that, send "
            f"it REPLICAOF {self._context.state.announced_host(address)} {address.port}. To stop "
            f"watching that address, run SENTINEL RESET {master.name}."
        )

    def _learn_from_replica(
        self, master: Master, instance: Master | ReplicaInstance, info: InstanceInfo
    ) -> None:
        """Take the group's IDs from a replica, if this sentinel has never met the real master."""
        if instance is master or not info.has_keys or not self._follows_member(master, info):
            return
        if not master.known_ids:
            if master.has(S_DOWN):
                _learn(master, instance, info)
        elif info.refuses_resync and master.known_ids.keys().isdisjoint(info.ids):
            others = [each for each in master.replicas.values() if each is not instance]
            is_confirmed = any(each.master_link_up for each in others)
            if not is_confirmed and info.group not in master.known_groups:
                forget_identity(master)
                _learn(master, instance, info)
                if master.info_refreshed:
                    self.check(master, parse_instance_info(master.info))

    def trusts(self, master: Master, hello: Hello, link: InstanceLink | None) -> bool:
        """Return whether a hello comes from a sentinel of the same deployment as ``master``.

        ``link`` is the link to the server at which the hello was published, or None if the hello
        was sent directly.
        """
        if master.cluster is not None or not master.known_ids or hello.run_id in master.peers:
            return True
        if link is not None:
            server = link.users[0]
            if not server.is_identified:
                return False
            if server.run_id in master.known_ids:
                return True
        return self._is_member(master, hello.master_host, hello.master_port)

    def _check_foreign(
        self, master: Master, instance: Master | ReplicaInstance, info: InstanceInfo
    ) -> bool:
        """Return whether a server belongs to another deployment. If it is ours, learn its IDs."""
        ids = info.ids
        if not master.known_ids:
            if instance is master:
                _learn(master, instance, info)
            return False
        partners: list[tuple[str, int]] = []
        if info.role == "master":
            partners += info.replicas
        elif info.master_link_up:
            partners = [(info.master_host or "", info.master_port or 0)]
        if not master.known_ids.keys().isdisjoint(ids):
            _learn(master, instance, info)
            return False
        others = self._context.state.masters.values()
        if any(not other.known_ids.keys().isdisjoint(ids) for other in others):
            return True
        # Redis also lists a replica that is about to refuse its data, which proves nothing.
        linked: Sequence[tuple[str, int]] = (
            info.online_replicas if info.role == "master" else partners
        )
        groups = master.known_groups
        if info.role == "slave" and info.group and groups and info.group not in groups:
            # A replica adopts its master's group ID. So its link is to an earlier server at that
            # address, and it has not noticed yet that the link is dead.
            linked = []
        if (
            any(self._is_member(master, host, port) for host, port in linked)
            or self._has_restarted_whole(master, linked)
            or (instance is master and info.group in master.known_groups)
        ):
            _learn(master, instance, info)
            return False
        if any(self._is_member(master, host, port) for host, port in partners):
            return False
        # If the master has no known replicas, unknown replicas do not prove that the server belongs
        # to another deployment. They may be the master's first replicas.
        return bool(partners) and bool(master.replicas)

    def _has_restarted_whole(self, master: Master, partners: Sequence[tuple[str, int]]) -> bool:
        """Return whether a server replicates with another monitored address, and none is known.

        After all servers have restarted, the first one may have counted as foreign, for a replica
        that this sentinel has never met. Following it must not make the others foreign too.
        """
        servers = (master, *master.replicas.values())
        if any(each.run_id in master.known_ids and _is_answering(each) for each in servers):
            return False
        return any(self._is_monitored(master, host, port) for host, port in partners)

    def _is_monitored(self, master: Master, host: str, port: int) -> bool:
        return any(
            server.address.port == port and self._context.is_host(server.address, host)
            for server in (master, *master.replicas.values())
        )

    def _follows_member(self, master: Master, info: InstanceInfo) -> bool:
        """Return whether a server has been told to replicate one of the group's addresses."""
        host, port = info.master_host or "", info.master_port or 0
        return info.role == "slave" and self._is_monitored(master, host, port)

    def _is_member(self, master: Master, host: str, port: int) -> bool:
        return any(
            server.address.port == port
            and self._context.is_host(server.address, host)
            and not server.link.reaches_other_node
            for server in (master, *master.replicas.values())
        )


def _is_answering(server: Instance) -> bool:
    return server.link.commands_open and server.is_identified


def _find_difference(master: Master, instance: Master | ReplicaInstance, info: InstanceInfo) -> str:
    """Return a sentence on why a server has another identity than the group, or "" if none does."""
    if not master.known_ids.keys().isdisjoint(info.ids) or info.group in master.known_groups:
        return ""
    if info.group and master.known_groups:
        return "It has another repl_group_id. "
    before = master.installations.get(str(instance.address))
    if before is None:
        return ""
    for name, value in info.installation.items():
        if value != before[name]:
            return f"It has another {name} than the last server there. "
    return "It has loaded another replication history. " if info.has_second_id else ""


def forget_identity(master: Master) -> None:
    """Forget by what the servers of a group are recognized."""
    master.known_ids.clear()
    master.known_groups.clear()
    master.installations.clear()


def _learn(master: Master, instance: Master | ReplicaInstance, info: InstanceInfo) -> None:
    _remember(master.known_ids, info.ids)
    _remember(master.known_groups, [info.group] if info.group else [])
    master.installations[str(instance.address)] = info.installation


def _remember(known: dict[str, None], ids: list[str]) -> None:
    for each in ids:
        known.pop(each, None)
        known[each] = None
    while len(known) > MAX_IDS:
        del known[next(iter(known))]
