"""Whatever a module's command does, and however it fails, a replica ends up with the same data."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import cycle
from typing import Literal, get_args

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from sentrio.modules import Context, Key, Module, ReplyError, SavedFields
from tests.support.clients.wire import Error
from tests.support.engine.inprocess import LocalServer, follow_log, measure_database, read_log
from tests.support.samples.modules import LOAD_EXAMPLES, serve

module = Module("probe")
ROW = module.data_type(
    "probe-row", save=bytes, load=list[int], measure=lambda row: 100 // (row != [13])
)
DRAWS = cycle(range(7))  # a replica would get another number than its master

Step = Literal[
    "edit", "append", "poison", "set", "delete", "expire", "rename", "copy", "read", "string",
    "nest", "swap", "refuse", "crash", "exit", "draw", "unmeasurable",
]  # fmt: skip


@module.command("probe.by-value", write=True)
@module.command("probe.by-request", write=True, deterministic=True)
def run_steps(ctx: Context, key: Key, other: Key, *steps: Step) -> None:
    row: list[int] = []
    for step in steps:
        match step:
            case "edit":
                row = ctx.edit(key, ROW, list)
            case "append":
                row.append(len(row) % 256)
            case "poison":
                row.append(256)
                raise OverflowError("`save` will fail as well")
            case "set":
                ctx.set(key, ROW, row := [7])
            case "delete":
                ctx.delete(key)
            case "expire":
                ctx.call("EXPIRE", key, 100)
            case "rename":
                ctx.call("RENAME", key, other)
            case "copy":
                ctx.call("COPY", key, other, "REPLACE")
            case "read":
                ctx.call("TTL", key)
            case "string":
                ctx.call("SET", key, 1.5)
            case "nest":
                ctx.call("PROBE.BY-REQUEST", key, other, "edit", "append")
            case "swap":
                key, other = other, key
            case "refuse":
                raise ReplyError("ERR refused")
            case "crash":
                raise KeyError(key)
            case "draw":
                ctx.set(key, ROW, row := [ctx.call("PROBE.RANDOM", key)])
            case "unmeasurable":
                ctx.set(key, ROW, row := [13])
            case "exit":
                raise KeyboardInterrupt


@module.command("probe.unlinked")
@module.command("probe.linked", follows_links=True)
def follow(ctx: Context, key: Key) -> int:
    try:
        ctx.follow(key, b"parent", ROW)
    except RuntimeError:
        return 0
    return 1


@module.command("probe.random")
def draw(ctx: Context, key: Key) -> int:
    return next(DRAWS)


@module.command("probe.careless", write=True)
def share_and_shuffle(ctx: Context, key: Key, other: Key) -> None:
    row = ctx.get(key, ROW)
    assert row is not None
    row.append(ctx.server.random.randrange(256))
    ctx.set(other, ROW, row)


class Pair:
    """A master, and a server that executes its command log."""

    def __init__(self, master: LocalServer, replica: LocalServer) -> None:
        self.master, self.replica = master.connect(), replica.connect()
        self._log = follow_log(master)

    def run(self, *words: str) -> object:
        reply = self.master(*words)
        for request in read_log(self._log):
            assert "Error" not in repr(self.replica(*request))
        for key in "ab":
            for command in ("DUMP", "PEXPIRETIME"):
                assert not isinstance(self.master(command, key), Error)
                assert self.master(command, key) == self.replica(command, key)
        db = self.master.session.db
        assert db.memory == measure_database(db)
        assert not self.master.engine.propagation.in_unit
        return reply


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    with serve(module) as master, serve(module) as replica:
        yield Pair(master, replica)


STEPS = st.lists(st.sampled_from(["edit", "append"] * 3 + [*get_args(Step)]), max_size=8)


@pytest.mark.slow
@settings(max_examples=5 * settings().max_examples)
@given(st.lists(st.tuples(st.sampled_from(["by-value", "by-request"]), STEPS), max_size=6))
@example([("by-request", ["edit", "append", "crash"])])
@example([("by-request", ["edit", "expire", "append", "rename", "append"])])
@example([("by-request", ["read", "edit", "append", "nest", "append"])])
@example([("by-value", ["edit", "nest"])])
@example([("by-value", ["edit", "nest", "poison"])])
@example(
    [("by-request", ["draw"]), ("by-value", ["unmeasurable"]), ("by-request", ["unmeasurable"])]
)
@pytest.mark.provokes_bug
def test_replicas_agree(pair: Pair, requests: list[tuple[str, list[str]]]) -> None:
    pair.run("FLUSHALL")
    for name, steps in requests:
        pair.run(f"probe.{name}", "a", "b", *steps)


def test_object_set_at_two_keys_is_not_shared(pair: Pair) -> None:
    pair.run("FLUSHALL")
    pair.run("PROBE.BY-VALUE", "a", "b", "set")
    pair.run("PROBE.CARELESS", "a", "b")
    pair.run("PROBE.BY-REQUEST", "a", "b", "edit", "append")
    assert pair.master("DUMP", "a") != pair.master("DUMP", "b")


@pytest.mark.provokes_bug
def test_a_value_that_cannot_be_saved_keeps_its_old_content(pair: Pair) -> None:
    pair.run("FLUSHALL")
    pair.run("PROBE.BY-VALUE", "a", "b", "set")
    before = pair.master("DUMP", "a")
    error = Error(b"NOREPLY internal error in 'probe.by-value', see the server's log")
    assert pair.run("PROBE.BY-VALUE", "a", "b", "edit", "poison") == error
    assert pair.master("DUMP", "a") == before


def test_module_commands_log_their_effects_or_requests() -> None:
    with LocalServer(*LOAD_EXAMPLES) as server:
        client, log = server.connect(), follow_log(server)
        assert [client("LIMITER.ALLOW", "k", 1) for _ in range(2)] == [1, 0]
        client("TALLY.ADD", "votes", "tea")
        client("TALLY.MERGE", "all", "votes", "missing")
        client("TALLY.TOP", "all")
        names = b" ".join(request[0] for request in read_log(log))
        assert names == b"MULTI INCR PEXPIREAT EXEC INCR TALLY.ADD RESTORE"


def test_watchers_and_subscribers_notice_a_change() -> None:
    with LocalServer(*LOAD_EXAMPLES, "--notify-keyspace-events", "Kd") as server:
        client, watcher, subscriber = server.connect(), server.connect(3), server.connect()
        subscriber("SUBSCRIBE", "__keyspace@0__:votes")
        watcher("WATCH", "votes")
        client("EVAL", "return redis.call('TALLY.ADD', KEYS[1], 'tea')", 1, "votes")
        watcher("MULTI")
        assert watcher("EXEC") != []
        assert subscriber.read() == [b"message", b"__keyspace@0__:votes", b"tally.add"]


@pytest.mark.provokes_bug
def test_a_value_with_fields_is_logged_by_value_or_as_other_requests() -> None:
    def load(fields: SavedFields) -> list[int]:
        return [fields.take_unsigned() for _ in range(fields.remaining())]

    stamps = Module("stamps")
    row_type = stamps.data_type("stamp-row", save=list[int], load=load, fields=True)

    @stamps.command("stamps.by-value", write=True)
    @stamps.command("stamps.add", write=True, deterministic=True)
    def add(ctx: Context, key: Key, time: int | None = None) -> list[int]:
        row = ctx.edit(key, row_type, list)
        row.append(ctx.now if time is None else time)
        ctx.replicate_as([[b"STAMPS.ADD", key, b"%d" % row[-1]]])
        return row

    with serve(stamps) as server:
        client, log = server.connect(), follow_log(server)
        now = server.engine.keyspace.now
        assert client("STAMPS.ADD", "k") == [now]
        assert read_log(log) == [[b"STAMPS.ADD", b"k", b"%d" % now]]
        assert isinstance(client("STAMPS.BY-VALUE", "k", -1), Error)  # which is no unsigned field
        assert client("STAMPS.BY-VALUE", "k", 7) == [now, 7]
        assert [argv[0] for argv in read_log(log)] == [b"RESTORE"]


def test_only_a_command_that_locks_its_slot_may_follow_links(pair: Pair) -> None:
    assert (pair.master("PROBE.LINKED", "a"), pair.master("PROBE.UNLINKED", "a")) == (1, 0)
