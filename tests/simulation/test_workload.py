"""The workload reaches every command that writes, and its ledger accepts only what is promised."""

from __future__ import annotations

import pytest

from sentrio.node.engine.command import WRITE
from tests.workload.ledger import Ledger, Outcome, Write
from tests.workload.observations import Observation, Observations
from tests.workload.platform import Broken
from tests.workload.requests import TABLES, find_template, get_engine
from tests.workload.serializability import Transaction, find_serial_order

JOURNAL = b"{a}journal"
# Nodes send these to each other when the operator moves a slot key by key.
OF_THE_OPERATOR = {b"migrate", b"restore-asking"}
# This command needs an index, so `SearchClient` sends it instead.
OF_SEARCH = {b"ft.del"}
# Routers send these for the rules across slots of `SeriesClient`, and for workers that leave.
OF_ROUTERS = {b"ts._relink", b"cluster|await_return"}


def test_every_command_that_writes_keys_takes_part() -> None:
    """If this fails, add the command to a table in `tests/differential/families`."""
    commands = list(get_engine().table.commands.values())
    commands += [each for command in commands for each in (command.subcommands or {}).values()]
    wanted = {command.name for command in commands if command.flags & WRITE and command.spec.keys}
    for family, table in TABLES.items():
        for line in range(len(table)):
            templates = (find_template(family, line, variant) for variant in range(3))
            if (template := next(filter(None, templates), None)) is not None:
                wanted.discard(template.command.name)
    assert wanted <= OF_THE_OPERATOR | OF_SEARCH | OF_ROUTERS


def write_twice(ledger: Ledger) -> tuple[Write, Write]:
    """Return an acknowledged transaction, and a write without a reply on the same connection."""
    first, second = (ledger.begin(JOURNAL, count, "c1.1", "host") for count in (2, 1))
    first.outcome = Outcome.ACKNOWLEDGED
    return first, second


@pytest.mark.parametrize(
    ("tokens", "complaint"),
    [
        ("t0.0 t0.1 t1.0 t1.0", "twice"),
        ("t1.0", "is lost"),
        ("t1.0 t0.0 t0.1", "has overtaken"),
        ("t0.0 t1.0 t0.1", "not atomic"),
        ("t0.0", "not atomic"),
        ("t0.0 t0.1 t9.0", "never sent"),
    ],
)
async def test_a_wrong_journal_is_found(tokens: str, complaint: str) -> None:
    ledger = Ledger()
    write_twice(ledger)
    with pytest.raises(Broken, match=complaint):
        ledger.check(JOURNAL, tokens.encode().split())


async def test_a_failure_may_lose_only_what_a_replica_lacked() -> None:
    ledger = Ledger()
    first, _ = write_twice(ledger)
    ledger.excuse_unsafe([b"{a}"])
    ledger.check(JOURNAL, [])
    ledger.check(JOURNAL, first.tokens)  # now all replicas have it
    ledger.excuse_unsafe([b"{a}"])
    with pytest.raises(Broken, match="although all replicas had it"):
        ledger.check(JOURNAL, [])


async def test_a_write_that_was_held_must_not_be_executed() -> None:
    ledger = Ledger()
    first, second = write_twice(ledger)
    second.abandoned_at = second.sent_at + 1
    ledger.note_hold([b"{a}"], "host", second.sent_at - 1, second.sent_at + 2)
    with pytest.raises(Broken, match="was held"):
        ledger.check(JOURNAL, first.tokens + second.tokens)


def observe(sent_at: float, length: int | None = None, token: bytes | None = None) -> Observation:
    """Return a read that takes one second."""
    return Observation(JOURNAL, "a read", sent_at, sent_at + 1, length, token)


@pytest.mark.parametrize(
    ("reads", "complaint"),
    [
        ([observe(3.5, 0)], "stale"),  # after the write was acknowledged
        ([observe(4, 2), observe(6, token=b"a")], "stale"),
        ([observe(0, 1)], "stale"),  # the write finds less than was read before it
        ([observe(4, 3)], "rolled back"),
        ([observe(4, token=b"c")], "rolled back"),
        ([observe(4, 1, b"b")], "rolled back"),
    ],
)
def test_a_wrong_read_is_found(reads: list[Observation], complaint: str) -> None:
    write = Write(JOURNAL, [b"a"], "c1.1", "host", 2, Outcome.ACKNOWLEDGED, 1, answered_at=3)
    observations = Observations()
    observations.reads = [observe(2.5, 0), observe(4, 2, b"b"), observe(4.5, 1)]  # they overlap
    assert observations.check_reads(JOURNAL, [b"a", b"b"], [write], 10) == 3
    observations.reads = reads
    with pytest.raises(Broken, match=complaint):
        observations.check_reads(JOURNAL, [b"a", b"b"], [write], 10)


def test_a_delivery_must_last_and_be_the_only_one() -> None:
    observations = Observations()
    observations.deliveries = [observe(0, token=b"a")]
    observations.check_deliveries(JOURNAL, {b"a"})
    with pytest.raises(Broken, match="rolled back"):
        observations.check_deliveries(JOURNAL, set())
    observations.deliveries.append(observe(2, token=b"a"))
    with pytest.raises(Broken, match="both get"):
        observations.check_deliveries(JOURNAL, {b"a"})


@pytest.mark.parametrize(
    ("sent_at", "found", "second_list", "complaint"),
    [
        (1.5, {b"x": 1, b"y": 0}, [b"w"], "not strictly serializable"),  # half of the write
        (3, {b"x": 0}, [b"w"], "has ended before"),
        (-2, {b"x": 1}, [b"w"], "has ended before"),
        (3, {b"x": 2}, [b"w"], "rolled back"),
        (3, {}, [], "not atomic"),
        (3, {}, [b"w", b"w"], "twice"),
    ],
)
def test_an_anomaly_of_transactions_is_found(
    sent_at: float, found: dict[bytes, int], second_list: list[bytes], complaint: str
) -> None:
    write = Transaction(b"w", "a write", 1, [b"x", b"y"], {}, Outcome.ACKNOWLEDGED, 2)
    early = Transaction(b"e", "a read", 1.5, [], {b"x": 0, b"y": 0}, Outcome.ACKNOWLEDGED, 4)
    assert find_serial_order([write, early], {b"x": [b"w"], b"y": [b"w"]}) == [early, write]
    read = Transaction(b"r", "a read", sent_at, [], found, Outcome.ACKNOWLEDGED, sent_at + 1)
    with pytest.raises(Broken, match=complaint):
        find_serial_order([write, read], {b"x": [b"w"], b"y": second_list})
