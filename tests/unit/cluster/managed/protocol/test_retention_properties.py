"""The rules for retained and missing slots, checked slot by slot in random states from seeds.

The code works on all slots at once, as bits. Here each rule is stated for a single slot.
"""

from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from sentrio.catalog.topology import CatalogTopology, InventoryEntry, ShardEntry
from sentrio.cluster.managed.protocol.driver import DataContinuity, Membership
from sentrio.cluster.managed.protocol.inventory import Inventories
from sentrio.cluster.managed.protocol.retention import SlotRetention
from sentrio.cluster.managed.protocol.shard_slots import ShardSlots
from sentrio.cluster.managed.protocol.slot_table import SlotTable
from sentrio.cluster.protocol.state import MASTER, MYSELF, ClusterNode, State, slot_bits
from sentrio.node.protocol.slots import iterate_slots

SLOTS = (0, 1, 2, 5, 62, 300)
OTHERS = ("b", "c")
seeds = pytest.mark.parametrize("seed", range(5))


def pack(slots):
    return sum(1 << slot for slot in slots)


def has(bits, slot):
    return bits & 1 << slot != 0


class Master:
    """The master of the shard "a", in a random state that need not be reachable."""

    def __init__(self, draw):
        def some(share=0.35):
            return pack(slot for slot in SLOTS if draw.random() < share)

        def draw_inventory():
            return InventoryEntry(
                draw.randint(1, 4), draw.randint(1, 4), *(some() for _ in "12345")
            )

        self.peers = {name: ClusterNode(name * 40, MASTER, 0) for name in OTHERS}
        for name, peer in self.peers.items():
            peer.shard = name
        self.state = State(ClusterNode("a" * 40, MASTER | MYSELF, 0))
        self.state.move(some(), self.state.myself)
        for slots in (self.state.importing, self.state.migrating):
            slots |= {each: self.peers[draw.choice(OTHERS)] for each in iterate_slots(some())}
        self.nonempty, self.changing = some(), some(0.2)
        self.shard = SimpleNamespace(
            retained=some(),
            missing=some(0.25),
            incomplete=some(),
            released=some(0.15),
            retained_targets={},
            ensure_peer=lambda name: self.peers[name[0]],
            is_sibling=lambda node: node.shard == "a",
            driver=SimpleNamespace(
                membership=lambda: Membership.MASTER,
                shard_id=lambda: "a",
                is_cache=lambda: False,
                data_continuity=lambda: DataContinuity.RELOADED,
            ),
        )
        self.moves = SimpleNamespace(
            granted=some(0.15),
            received=some(0.15),
            exported=some(0.15),
            abandon_grants=lambda: None,
            apply_pauses=lambda: None,
            driver=SimpleNamespace(is_changing=lambda slots: bool(slots & self.changing)),
        )
        topology = CatalogTopology()
        topology.shards = {name: ShardEntry(name, 1, 1, 1, some()) for name in ("a", *OTHERS)}
        self.entry = topology.shards["a"]
        self.own, self.others = draw_inventory(), {name: draw_inventory() for name in OTHERS}
        topology.inventories = {"a": self.own, **self.others}
        self.view = SimpleNamespace(topology=topology, epoch=4, invalidate=lambda: None)
        self.bump_epoch = Mock()
        machine = SimpleNamespace(
            state=self.state,
            bump_epoch=self.bump_epoch,
            schedule_pong_broadcast=lambda: None,
            driver=SimpleNamespace(find_nonempty_slots=lambda slots: slots & self.nonempty),
            **dict.fromkeys(("save", "recheck_state", "log"), lambda *_: None),
        )
        self.inventories = Inventories(self.state, self.shard, self.view)
        parts = machine, self.shard, self.view, self.moves, self.inventories
        self.retention, self.slots = SlotRetention(*parts), ShardSlots(*parts)

    def list_awaited(self):
        missing = [*iterate_slots(self.shard.missing)]
        asked = set(OTHERS)
        if all(slot in self.state.importing for slot in missing):
            asked = {self.state.importing[slot].shard for slot in missing}
        return sorted(name for name in asked if self.others[name].epoch <= self.own.asked_at)

    def is_unclaimed(self, slot):
        is_missing = has(self.shard.missing, slot) and not has(self.shard.released, slot)
        is_retained = any(has(other.retained, slot) for other in self.others.values())
        return is_missing and not is_retained and not self.list_awaited()


def draw_masters(seed):
    draw = Random(seed)
    return (Master(draw) for _ in range(40))


@seeds
def test_a_missing_slot_is_served_only_once_no_shard_can_have_its_keys(seed):
    for master in draw_masters(seed):
        shard = master.shard
        assert master.inventories.list_awaited() == master.list_awaited()
        accepted = pack(filter(master.is_unclaimed, SLOTS))
        expected = shard.missing - accepted, shard.incomplete | accepted
        master.retention.accept_unclaimed()
        assert (shard.missing, shard.incomplete) == expected


@seeds
def test_a_slot_goes_back_only_if_no_write_to_it_is_lost(seed):
    for master in draw_masters(seed):
        shard, other = master.shard, master.others["b"]
        returnable = master.retention.find_returnable(other)
        for slot in SLOTS:
            is_retained = has(other.retained, slot)
            is_wanted = has(other.importing, slot) and master.is_unclaimed(slot)
            if is_retained and has(shard.incomplete, slot):
                is_wanted |= not has(master.moves.exported, slot)
            is_used = has(master.nonempty | master.changing, slot) or slot in master.state.migrating
            is_due = (is_wanted and not is_used) or (is_retained and has(shard.missing, slot))
            assert has(returnable, slot) == (is_due and not has(shard.released, slot))


@seeds
def test_a_master_confirms_only_slots_that_it_serves_with_their_import(seed):
    for master in draw_masters(seed):
        shard, answer = master.shard, master.inventories.plan(5)
        for slot in SLOTS:
            is_mine = master.state.owners[slot] is master.state.myself
            is_asked = any(has(other.retained, slot) for other in master.others.values())
            is_answered = is_asked and is_mine and not has(shard.released, slot)
            assert has(answer.complete, slot) == (is_answered and not has(shard.incomplete, slot))
            assert has(answer.incomplete, slot) == (is_answered and has(shard.incomplete, slot))


@seeds
def test_each_question_gets_an_answer_from_a_later_epoch(seed):
    for master in draw_masters(seed):
        inventories = master.view.topology.inventories
        inventories["a"] = answer = master.inventories.plan(5)
        assert master.inventories.plan(6) == answer
        # Another shard asks in the epoch of that answer, and so cannot rely on it.
        inventories["b"] = master.others["b"]._replace(asked_at=5, missing=1)
        inventories["a"] = master.inventories.plan(5)._replace(epoch=5)
        assert master.inventories.plan(6).epoch == 6


@seeds
def test_a_slot_on_which_log_and_catalog_disagree_is_not_served(seed):
    for master in draw_masters(seed):
        shard, moves, listed = master.shard, master.moves, master.entry.slots
        logged, retained = slot_bits(master.state.myself.slots), shard.retained
        master.retention.compare_with_log(master.entry)
        for slot in SLOTS:
            is_logged, is_listed = has(logged, slot), has(listed, slot)
            is_lost = is_logged and not is_listed and not has(moves.granted | shard.released, slot)
            is_missing = is_listed and not has(logged | retained | moves.received, slot)
            assert has(shard.retained, slot) == (is_lost or has(retained, slot))
            assert has(shard.missing, slot) == is_missing
            is_served = master.state.owners[slot] is master.state.myself
            assert is_served == (is_logged and not is_lost)


@seeds
def test_keys_are_deleted_only_if_the_owner_has_imported_their_slot(seed):
    for master in draw_masters(seed):
        answer, owner = master.others["b"], master.peers["b"]
        complete = answer.complete & ~answer.incomplete
        deleted = master.retention.apply_answer(complete, answer.incomplete, owner)
        for slot in SLOTS:
            has_keys, is_incomplete = has(master.nonempty, slot), has(answer.incomplete, slot)
            assert has(deleted, slot) == (has(complete, slot) or (is_incomplete and not has_keys))
            if is_incomplete and has_keys:
                assert master.state.importing[slot] is owner


@seeds
def test_giving_up_slots_ends_the_migrations_of_no_others(seed):
    for master in draw_masters(seed):
        state = master.state
        lost = slot_bits(state.myself.slots) & ~master.entry.slots
        kept = {slot: node for slot, node in state.migrating.items() if not has(lost, slot)}
        master.slots._give_up(lost, None)
        assert state.migrating == kept
        assert not slot_bits(state.myself.slots) & lost


@seeds
def test_a_successor_continues_the_migrations_of_its_own_and_its_retained_slots(seed):
    for master in draw_masters(seed):
        state, shard = master.state, master.shard
        table = SlotTable("a", migrating={str(slot): n.name for slot, n in state.migrating.items()})
        state.migrating.clear()
        master.slots._restore_open_slots(table)
        for slot in SLOTS:
            is_open, is_mine = str(slot) in table.migrating, state.owners[slot] is state.myself
            assert (slot in state.migrating) == (is_open and is_mine)
            is_retained = has(shard.retained, slot) and not is_mine
            assert (str(slot) in shard.retained_targets) == (is_open and is_retained)


@seeds
@pytest.mark.parametrize("continuity", [DataContinuity.COMPLETE, DataContinuity.LOSSY])
def test_a_successor_serves_only_logged_slots_and_announces_those_that_it_gains(seed, continuity):
    draw = Random(seed)
    for master in draw_masters(seed):
        state, shard, sibling = master.state, master.shard, master.peers["b"]
        sibling.shard = "a"
        for peer in master.peers.values():
            state.add(peer)
            state.move(pack(draw.sample(SLOTS, 2)), peer)
        had, inherited = slot_bits(state.myself.slots), slot_bits(sibling.slots)
        shard.table = table = SlotTable("a", owned=pack(draw.sample(SLOTS, draw.randint(0, 3))))
        shard.driver.data_continuity = lambda: continuity
        master.slots.restore()
        # If the log may have lost its last entries, one of them may have given a slot away. So the
        # successor serves a logged slot only if the cluster state also lists it for this shard.
        served = table.owned if continuity.is_lossless else table.owned & (had | inherited)
        assert slot_bits(state.myself.slots) == served
        assert shard.retained == table.owned - served
        is_gain = any(has(served, slot) and not has(had, slot) for slot in SLOTS)
        assert master.bump_epoch.called == is_gain
