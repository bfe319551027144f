"""The fields of INFO about synchronous replication.

Field                                Meaning
-----------------------------------  ---------------------------------------------------------------
`sync_setup`,                        Outside a cluster, who has decided: `automatic` (the
`sync_setup_sentinels`               sentinels), `manual`, `declined` (`sync-replication no`), or
                                     nobody yet (`wanted`, `no-log`); and `sync-sentinels`

`sync_setup_obstacle`                Why the sentinels cannot turn it on here

`sync_state`                         `serving`, `handing-over`, `read-only` (too few copies),
                                     `stalled` (a silent replica cannot be removed), `starting`,
                                     `deposed` (replaced, or restarted uncleanly), `replica`,
                                     `loading` or `off` (never had slots)

`sync_guarantee`                     Where acknowledged writes are: `replicas`, `disk` (of the only
                                     member), `memory` (of a cache's only member), `no-writes` (the
                                     only member has no log) or `none`

`sync_shard`, `sync_epoch`,          The shard's name, and the epochs of its in-sync set and last
`sync_master_epoch`                  promotion

`sync_members`, `sync_replicas`,     The members, master first, and the numbers of replicas that are
`sync_async_replicas`                in sync or do not take part

`sync_member`, `sync_eligible`,      Whether this node is a member, may become one, and is a cache
`sync_cache`

`sync_lacks_log`,                    Why this node needs replicas to accept writes: it has
`sync_min_replicas`                  `appendonly no` but is no cache, or `min-sync-replicas` or
                                     `min-replicas-to-write` asks for this many

`sync_sentinels`,                    How many sentinels store the set, and how many respond
`sync_sentinels_ok`

`sync_waiting_for`                   The members for which a shard without a master waits

`sync_missing_slots`,                How many slots a master does not serve because it lacks their
`sync_missing_slots_waiting_for`     keys, and the nodes of the shards that have yet to say whether
                                     they have them

`sync_missing_slot_ranges`,          Those slots, and the ones whose keys a node that has left the
`sync_stranded_slot_ranges`          cluster may have

`sync_sentinels_lost`,               Whether most sentinels have lost their state
`sync_catalog_lost`

`sync_damage`,                       What is damaged, and whether that has stopped the shard
`sync_lacks_good_copy`

`sync_last_loss`                     What a recovery may have lost. CONFIG RESETSTAT clears it

`sync_waiting_replies`,              Batches waiting now, and replies that became UNCONFIRMED
`sync_unconfirmed_replies`

`sync_completion_streams`,           Router connections with recorded replies, their memory, and
`sync_completion_bytes`,             those dropped early
`sync_completion_evictions`

`sync_held_message_bytes`,           Messages waiting for a commit, and those dropped by a failover
`sync_dropped_messages`              or beyond 64 MB
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.replication.sync.availability import SyncState

if TYPE_CHECKING:
    from sentrio.node.engine.information import Fields
    from sentrio.node.replication.sync.protocol.machine import SyncMachine


def describe(machine: SyncMachine, state: SyncState, now: int) -> Fields:
    """Return the INFO fields about the shard's in-sync set and the sentinels that store it."""
    record = machine.record
    members = () if record is None else record.members
    fields: Fields = [
        ("sync_guarantee", _name_guarantee(machine, state)),
        ("sync_shard", machine.shard),
        ("sync_epoch", 0 if record is None else record.epoch),
        ("sync_master_epoch", 0 if record is None else record.master_epoch),
        ("sync_member", int(machine.is_member)),
        ("sync_members", ",".join(member.name for member in members)),
        ("sync_replicas", max(0, len(members) - 1)),
        ("sync_sentinels", len(machine.settings.sentinels if record is None else record.voters)),
        ("sync_sentinels_ok", machine.count_responsive_voters(now)),
    ]
    if machine.settings.is_cache:
        fields.append(("sync_cache", 1))
    if machine.has_lost_voters:
        fields.append(("sync_sentinels_lost", 1))
    if awaited := machine.list_awaited():
        fields.append(("sync_waiting_for", ",".join(member.name for member in awaited)))
    if machine.state.damage:
        fields.append(("sync_damage", machine.state.damage))
        fields.append(("sync_lacks_good_copy", int(machine.lacks_good_copy)))
    if record is not None and record.loss:
        fields.append(("sync_last_loss", record.loss))
    return fields


def _name_guarantee(machine: SyncMachine, state: SyncState) -> str:
    """Return INFO's ``sync_guarantee``, which says what protects acknowledged writes."""
    record = machine.record
    if record is None or not record.members or machine.follows_async:
        return "none"
    if len(record.members) > 1:
        return "replicas"
    if machine.settings.is_cache:
        return "memory"
    return "disk" if state == SyncState.REPLICA or machine.settings.has_aof else "no-writes"
