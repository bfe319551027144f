"""A snapshot equals the data of its cut, whatever runs between its steps."""

from __future__ import annotations

import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.cluster.member.slot_keys import SlotIndex
from sentrio.modules import Context, Key, Module
from sentrio.node.disk.queue import run_blocking
from sentrio.node.engine.component import find_component
from sentrio.node.keyspace.listing import index_keys
from sentrio.node.persistence.aof_base import make_base_encoder
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.snapshot.limits import SnapshotLimits
from sentrio.node.snapshot.scheduler import KIND_REWRITE, SnapshotScheduler
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.zset.value import SortedSet
from tests.differential.grammar import PROLOGUE, steps
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.snapshots import describe_commands, describe_rdb, dump_commands, dump_rdb
from tests.support.engine.writes import DENSE, FAMILIES, LARGE, LIMITS, SEQUENCES, Node, fill
from tests.support.samples.modules import serve
from tests.workload.requests import TABLES

FORMATS = ["rdb", "commands", "slots"]
SOME_SLOTS = sum(1 << slot for slot in range(SLOTS) if slot % 4)


class Taken:
    """A snapshot that advances only when it is told to, and what it must contain."""

    def __init__(self, node, form="rdb", small_bytes=None):
        self.node, self.form = node, form
        keyspace = node.keyspace
        scheduler = find_component(node.server.engine.components, SnapshotScheduler)
        scheduler.cancel(scheduler.kind)  # of an example that has failed
        limits = scheduler.limits = SnapshotLimits()
        limits.slots_per_step = limits.rows_per_step = 1
        if small_bytes is not None:
            limits.small_value_bytes = small_bytes
        if form == "slots":
            for db in keyspace.databases:
                if db.key_index is None:
                    index_keys(db, SlotIndex())
            self.expected = dump_commands(keyspace, SOME_SLOTS)
            self.job = scheduler.start_slots(SOME_SLOTS)
        else:
            self.expected = dump_rdb(keyspace) if form == "rdb" else dump_commands(keyspace)
            encoder = make_base_encoder(keyspace, node.server.config, form == "rdb")
            self.job = scheduler.start(KIND_REWRITE, encoder)
        self.snapshot = self.job.snapshot

    def step(self, count=1):
        for _ in range(count):
            self.snapshot.step()
        self.node.empty_trash()  # which would damage a value that is still needed

    def finish(self, output=b""):
        keyspace = self.node.keyspace
        self.step(0)
        assert self.snapshot.fault is None
        output += b"".join(iter(lambda: run_blocking(self.job.read(4096)), b""))
        self.job.close()
        found = describe_rdb(keyspace, output) if self.form == "rdb" else describe_commands(output)
        assert found == self.expected
        assert self.snapshot.memory == 0
        assert keyspace.snapshot is None
        assert not any(table.marked for table in keyspace.tables)
        assert not keyspace.trash._held
        self.node.empty_trash()
        if self.form != "slots":
            self.node.describe()  # which checks the memory account of a database without an index


@pytest.fixture(scope="module")
def shared_nodes():
    with LocalServer(*LIMITS) as plain, LocalServer(*LIMITS) as indexed:
        yield Node(plain), Node(indexed)


@pytest.fixture
def node():
    with LocalServer("--save", "") as server:
        yield Node(server)


def check_requests(nodes, setup, requests, *, form, is_large, pace, seconds=2, rolls_back=False):
    node = nodes[form == "slots"]
    node.undo.roll_back()
    node.run("FLUSHALL", *PROLOGUE, *setup)
    if is_large:
        node.run(*[fill(type(value), key, LARGE) for _, key, value in node.stored()])
    node.server.clock.sleep(seconds)  # without active expiry, so that commands meet the keys
    node.server.engine.refresh()
    taken = Taken(node, form, small_bytes=0 if pace % 2 else None)
    taken.step(pace)
    (node.run_logged if rolls_back else node.run)(*requests)
    taken.step(pace)
    node.undo.roll_back()
    node.run(*requests)
    taken.finish()


@pytest.mark.slow
@pytest.mark.parametrize("family", FAMILIES)
@settings(max_examples=settings().max_examples // 4, suppress_health_check=list(HealthCheck))
@given(
    data=st.data(),
    form=st.sampled_from(FORMATS),
    is_large=st.booleans(),
    pace=st.integers(0, 20),
    seconds=st.sampled_from([0, 1, 200]),
    rolls_back=st.booleans(),
)
def test_no_command_changes_a_snapshot(
    shared_nodes, family, data, form, is_large, pace, seconds, rolls_back
):
    setup = [step.argv for step in data.draw(steps(TABLES[family]), label="setup")]
    requests = [step.argv for step in data.draw(steps(TABLES[family]), label="run")]
    options = {"form": form, "is_large": is_large, "pace": pace, "rolls_back": rolls_back}
    check_requests(shared_nodes, setup, requests, seconds=seconds, **options)


@pytest.mark.parametrize(("setup", "requests"), SEQUENCES, ids=[each[1][0] for each in SEQUENCES])
def test_rare_sequences_change_no_snapshot(shared_nodes, setup, requests):
    words = [request.encode().split() for request in requests]
    for pace, form in zip([0, 7, 5], FORMATS, strict=True):
        is_large = pace != 5 and setup is not DENSE
        check_requests(shared_nodes, setup, words, form=form, is_large=is_large, pace=pace)


def fill_large(node):
    kinds = {b"string": bytes, b"hash": Hash, b"set": Set, b"zset": SortedSet, b"list": List}
    node.run("SET string x", *[fill(kind, key, 3000) for key, kind in kinds.items()])
    node.run("SETRANGE string 300000 x", "HEXPIRE hash 900 FIELDS 2 e7 e8")
    node.run(*[f"HDEL hash e{n}" for n in range(100, 400)], "SREM set e5 e6", "LPOP list 3")
    node.run(*[f"XADD stream {number} f {'v' * 50}" for number in range(1, 1001)])
    node.run("XGROUP CREATE stream g 0", "XREADGROUP GROUP g ann COUNT 700 STREAMS stream >")
    node.run(*[f"FT.SUGADD words w{n} 1" for n in range(2000)], "BF.RESERVE bloom 0.01 200000")
    node.run(f"JSON.SET json $ [{','.join(map(str, range(40_000)))}]", "JSON.GET json $[0]")


EDITS = {
    b"string": ["SETRANGE string 299999 yy", "SETBIT string 9 1"],
    b"hash": ["HSET hash e1 2 new 1", "HDEL hash e2999 e7"],
    b"set": ["SADD set x", "SPOP set 2000"],
    b"zset": ["ZADD zset -1 x", "ZPOPMAX zset 2000"],
    b"list": ["LPUSH list x", "RPOP list 2000"],
    b"stream": ["XREADGROUP GROUP g bob STREAMS stream >", "XTRIM stream MAXLEN 5"],
    b"words": ["FT.SUGDEL words w999", "FT.SUGADD words zebra 1"],
    b"bloom": ["BF.ADD bloom x"],
    b"json": ["JSON.SET json $[39999] 0", "JSON.ARRPOP json"],
}


@pytest.mark.parametrize("form", ["rdb", "commands"])
@pytest.mark.parametrize("write", ["edit", "DEL", "FLUSHALL", "RENAME"])
def test_a_write_to_a_half_written_value(node, form, write):
    fill_large(node)
    node.run(*[f"SET small:{n} {n}" for n in range(300)])
    taken, written = Taken(node, form), set()
    while not taken.snapshot.is_complete:
        taken.step()
        assert taken.snapshot.fault is None
        large = taken.snapshot._large
        if taken.snapshot._waiting is not None and (key := large[0].key) not in written:
            written.add(key)
            if write == "edit":
                node.run(*EDITS[key])
            elif write == "RENAME":
                node.run([b"RENAME", key, b"other"], "DEL other")
            else:
                node.run([b"DEL", key] if write == "DEL" else "FLUSHALL")
            node.run(*[f"INCR small:{random.randrange(300)}" for _ in range(5)])
    assert written == set(EDITS)
    taken.finish()


@pytest.mark.parametrize("write", ["DEL hash", "UNLINK hash", "MSET hash 1 other 2", "FLUSHALL"])
def test_a_large_value_is_not_copied_in_order_to_be_deleted(node, write):
    node.run(fill(Hash, b"hash", 5000))
    original = node.keyspace.databases[0].stored(b"hash")
    taken = Taken(node)
    node.run(write)
    taken.step()
    assert taken.snapshot._large[0].value is original
    taken.finish()
    assert len(original) < 5000, "the value was never freed"


@pytest.mark.parametrize("form", ["rdb", "commands"])
@pytest.mark.parametrize(
    "write", ["EXPIRE hash 99", "PERSIST hash", "PEXPIREAT hash 1", "SET hash 1 NX", "SET hash 1"]
)
def test_a_large_value_is_not_copied_for_a_write_that_cannot_edit_it(node, form, write):
    node.run(fill(Hash, b"hash", 5000), "EXPIRE hash 500")
    original = node.keyspace.databases[0].stored(b"hash")
    taken = Taken(node, form)
    node.run(write, write)
    taken.step()
    assert taken.snapshot._large[0].value is original
    node.run("DEL hash" if write == "SET hash 1" else "HSET hash e1 new")
    taken.finish()


@pytest.mark.parametrize("form", FORMATS)
def test_a_flushed_database_is_saved_first_and_freed_meanwhile(node, form):
    writes = [f"SET key:{n} {n:0100}" for n in range(2000)]
    writes += [fill(Hash, b"hash", 500), "SETRANGE bytes 9000 x", "RPUSH list a"]
    node.run(*writes, "SELECT 1", *writes)
    size = node.keyspace.databases[1].memory
    taken = Taken(node, form)
    taken.step(20)
    node.run("SELECT 1", "FLUSHDB")
    assert taken.snapshot.memory < size * 0.1
    node.run("SELECT 1", *writes)
    assert taken.snapshot.memory > size * 0.9
    while node.keyspace.trash.held_memory > size * 0.3:
        taken.step()
    assert taken.snapshot.saved < taken.snapshot.total * 0.6
    assert not taken.snapshot.is_complete
    taken.finish()


def test_writes_that_refill_a_flushed_database_wait_for_the_snapshot(node):
    writes = [f"SET key:{n} {n:0100}" for n in range(2000)]
    node.run(*writes)
    taken = Taken(node)
    scheduler = find_component(node.server.engine.components, SnapshotScheduler)
    scheduler._max_bytes = 50_000
    node.run("FLUSHDB", *writes)
    scheduler.tick(0)
    assert node.server.info("clients")["paused_reason"] == "snapshot_memory"
    parts = []
    while node.server.info("clients")["paused_reason"] == "snapshot_memory":
        parts.append(run_blocking(taken.job.read(4096)))
    assert not taken.snapshot.is_complete
    taken.finish(b"".join(parts))


def test_a_snapshot_leaves_time_to_clients_only_while_they_send_requests(node, monkeypatch):
    monkeypatch.setattr(type(node.server.server.disk), "is_blocking", False)
    job = Taken(node).job
    assert job._choose_intermission() == 0
    node.client("PING")
    assert job._choose_intermission() == 0
    node.client("PING")
    assert job._choose_intermission() == job.limits.busy_intermission > 0
    assert job._choose_intermission() == 0
    job.close()


@pytest.mark.parametrize(("requests", "is_slowed"), [(1, False), (10, True)])
def test_a_trickle_of_requests_does_not_slow_down_every_slice(
    node, monkeypatch, requests, is_slowed
):
    monkeypatch.setattr(type(node.server.server.disk), "is_blocking", False)
    job = Taken(node).job
    intermissions = []
    for _ in range(10):
        node.run(*["PING"] * requests)
        intermissions.append(job._choose_intermission())
    assert all(intermissions[1:]) == is_slowed
    job.close()


def test_the_memory_of_a_copy_is_reported_but_holds_up_no_client(node):
    node.run(fill(Hash, b"hash", 5000))
    size = node.keyspace.databases[0].stored(b"hash").memory
    taken = Taken(node)
    node.run("HSET hash e1 2", "HSET hash e2 2")
    assert size * 0.8 < int(node.server.info("persistence")["current_cow_size"]) < size * 1.2
    assert taken.snapshot.excess < 1000
    taken.finish()


def test_a_copy_that_is_encoded_differently_spoils_the_snapshot(node):
    node.run(fill(List, b"list", 20_000))
    taken = Taken(node)
    while taken.snapshot.unread < 10_000:
        taken.step()
    node.client("CONFIG", "SET", "list-max-listpack-size", 100)
    node.run("LPUSH list x")
    taken.step(10_000)
    assert "another encoding" in str(taken.snapshot.fault)


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize("seed", range(4))
def test_a_table_that_grows_and_shrinks_during_the_walk(node, form, seed):
    draw = random.Random(seed)
    names = [f"{{{n % 3}}}{n}" for n in range(400)]
    node.run(*[f"RPUSH {name} a" for name in names])
    taken = Taken(node, form)
    for turn in range(3):
        taken.step(draw.randrange(150 if form != "slots" else 30))
        added = [f"{{1}}new:{n}" for n in range(draw.randrange(800))]
        node.run(*[f"RPUSH {name} b" for name in added])
        taken.step(draw.randrange(50))
        node.run(*[f"DEL {name}" for name in added + names[turn * 120 : turn * 120 + 120]])
    taken.finish()


@pytest.mark.parametrize("form", FORMATS)
def test_a_cancelled_snapshot_leaves_nothing_for_the_next_one(node, form):
    node.run(*[f"SET key:{n} {n}" for n in range(500)], fill(Hash, b"hash", 5000))
    taken = Taken(node, form)
    taken.step(100)
    node.run("HSET hash a 1", "SET new 1", "DEL key:1")
    taken.job.cancel()
    Taken(node, "slots" if form == "slots" else "rdb").finish()


def test_save_runs_beside_a_rewrite(folder, node):
    node.run(*[f"SET key:{n} {n}" for n in range(100)], fill(Hash, b"hash", 5000))
    taken = Taken(node)
    taken.step(50)
    node.run("HSET hash a 1", "SET new 1", "DEL key:1")
    node.client("SAVE")
    saved = (folder / "dump.rdb").read_bytes()
    assert describe_rdb(node.keyspace, saved) == dump_rdb(node.keyspace)
    taken.finish()


def test_evicted_keys_stay_in_the_snapshot(node):
    node.run(*[f"SET key:{n} {n}" for n in range(2000)], fill(Hash, b"hash", 5000))
    taken = Taken(node)
    limit = node.keyspace.used_memory // 20
    node.client("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", limit)
    node.client("SET", "new", 1)
    assert node.keyspace.count < 1000
    taken.finish()


def test_a_change_that_is_not_announced_spoils_the_snapshot(node):
    node.run("HSET hash a 1")
    taken, db = Taken(node), node.keyspace.databases[0]
    value = db.stored(b"hash")
    value.delete(b"a")
    db.changed(b"hash", value, 0, b"")
    assert "without a call of Database.keep" in str(taken.snapshot.fault)


def test_a_slot_snapshot_visits_only_its_slots(node):
    db = node.keyspace.databases[0]
    index_keys(db, SlotIndex())
    node.run(*[f"SET {{a}}{n} 1" for n in range(5000)], "SET {b} 1")
    scheduler = find_component(node.server.engine.components, SnapshotScheduler)
    job = scheduler.start_slots(1 << key_slot(b"b"))
    node.run("SET {a}1 2")
    job.snapshot.step()
    assert db.table.marked == job.snapshot.total == 1
    for _ in range(3):
        job.snapshot.step()
    assert job.snapshot.is_complete


module = Module("rows")
ROW = module.data_type("snap-rows", save=bytes, load=list[int])
CACHE = {}


@module.command("rows.edit", write=True, deterministic=True)
def edit_row(ctx: Context, key: Key) -> None:
    ctx.edit(key, ROW, list).append(1)


@module.command("rows.unannounced", write=True)
def change_without_edit(ctx: Context, name: bytes) -> None:
    ctx.get(name, ROW).append(2)


@module.on_save
def save_cache(server):
    yield from CACHE.items()
    yield b"lazy", iter([b"first", b"second"])


@pytest.mark.parametrize("small_bytes", [0, None])
def test_a_module_needs_to_know_nothing_of_snapshots(small_bytes):
    with serve(module) as server:
        node = Node(server)
        node.run("ROWS.EDIT a", "ROWS.EDIT b")
        taken = Taken(node, small_bytes=small_bytes)
        node.run("ROWS.EDIT a", "ROWS.UNANNOUNCED b")
        taken.finish()


def test_a_modules_caches_are_those_of_the_cut():
    with serve(module) as server:
        CACHE.update({b"one": b"old chunk", b"two": b"old chunk"})
        taken = Taken(Node(server))
        CACHE.update({b"two": b"new chunk", b"three": b"new chunk"})
        output = run_blocking(taken.job.read(1 << 20))
        CACHE.clear()
    assert (output.count(b"old chunk"), output.count(b"new chunk")) == (2, 0)
    assert output.index(b"first") < output.index(b"second")
