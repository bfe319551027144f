"""The fields of INFO about synchronous replication (`docs/reference/sync-replication.md`)."""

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
