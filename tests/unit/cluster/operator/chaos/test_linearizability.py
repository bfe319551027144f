"""The checker: each kind of anomaly, its explanation, and the comparison with a full search."""

from __future__ import annotations

import math
import random
from collections import Counter
from dataclasses import replace

import pytest

from sentrio.cluster.operator.chaos.linearizability import (
    ACKNOWLEDGED,
    ANOMALIES,
    DIRTY,
    DUPLICATED,
    LOST,
    PHANTOM,
    REFUSED,
    REORDERED,
    RESURRECTED,
    STALE,
    UNKNOWN,
    ListAppend,
    ListHistory,
    ListRead,
    analyse,
)

Operation = ListAppend | ListRead
END = 1000.0


def acked(value: str, position: int, begin: float, length: float = 0.5) -> ListAppend:
    return ListAppend(1, begin, begin + length, "old:1", value, ACKNOWLEDGED, position)


def failed(value: str, outcome: str, begin: float) -> ListAppend:
    return ListAppend(2, begin, begin + 0.5, "", value, outcome)


def read(values: str, begin: float, length: float = 0.5) -> ListRead:
    return ListRead(3, begin, begin + length, "new:1", tuple(values))


def make_history(operations: list[Operation], final: str) -> ListHistory:
    """Return a history whose values are single letters."""
    return ListHistory(
        [each for each in operations if isinstance(each, ListAppend)],
        [each for each in operations if isinstance(each, ListRead)],
        read(final, END),
    )


A, B = acked("a", 1, 1), acked("b", 2, 3)
CASES: dict[str, tuple[list[Operation], str, list[str]]] = {
    "nothing": ([], "", []),
    "one after the other": ([read("", 0), A, read("a", 2), B, read("ab", 4)], "ab", []),
    "a concurrent read may or may not see it": ([A, read("", 1.2), read("a", 0.8)], "a", []),
    "a read that begins as the reply arrives": ([A, read("", A.end)], "a", []),
    "concurrent appends in any order": ([acked("a", 2, 1), acked("b", 1, 1.2)], "ba", []),
    "unknown, and never": ([failed("u", UNKNOWN, 0), A], "a", []),
    "unknown, and much later": ([failed("u", UNKNOWN, 0), A, read("a", 9)], "au", []),
    "refused, and never": ([failed("r", REFUSED, 0), A], "a", []),
    "lost at the end": ([A, B, read("a", 5)], "a", [LOST]),
    "lost in the middle": ([A, acked("b", 1, 3)], "b", [LOST]),
    "executed twice": ([A], "aa", [DUPLICATED]),
    "unknown, and twice": ([failed("u", UNKNOWN, 0), read("uu", 2)], "uu", [DUPLICATED]),
    "older than a write": ([A, B, read("a", 5)], "ab", [STALE]),
    "older than a read": ([failed("u", UNKNOWN, 0), read("u", 1), read("", 2)], "u", [STALE]),
    "older than a slow write's successor": (
        [acked("a", 1, 1, 50), B, read("a", 5)],
        "ab",
        [STALE],
    ),
    "read, and rolled back": ([failed("u", UNKNOWN, 0), read("u", 1)], "", [DIRTY]),
    "two masters": ([A, acked("b", 1, 3), read("a", 5)], "b", [LOST, DIRTY, STALE]),
    "refused, but executed": ([failed("r", REFUSED, 0)], "r", [RESURRECTED]),
    "refused, but read": ([failed("r", REFUSED, 0), read("r", 1)], "", [RESURRECTED, DIRTY]),
    "a later append comes first": ([acked("a", 2, 1), acked("b", 1, 3)], "ba", [REORDERED]),
    "read before it was sent": ([read("u", 0), failed("u", UNKNOWN, 1)], "u", [REORDERED]),
    "at another position": ([failed("u", UNKNOWN, 0), A], "ua", [REORDERED]),
    "read in another order": ([A, B, read("ba", 5)], "ab", [REORDERED]),
    "from nowhere": ([A], "ax", [PHANTOM]),
}


def search(history: ListHistory) -> bool:
    """Return whether a history is linearizable, by trying every order that real time allows."""
    assert history.final is not None
    operations: list[Operation] = [*history.reads, history.final]
    operations += [append for append in history.appends if append.outcome != REFUSED]
    ends = [
        math.inf if isinstance(each, ListAppend) and each.outcome == UNKNOWN else each.end
        for each in operations
    ]

    def extend(state: tuple[str, ...], rest: frozenset[int]) -> bool:
        first_end = min((ends[index] for index in rest), default=math.inf)
        if first_end == math.inf:
            return True
        for index in rest:
            operation = operations[index]
            if operation.begin > first_end:
                continue
            if isinstance(operation, ListRead):
                after, is_legal = state, operation.values == state
            else:
                after = (*state, operation.value)
                is_legal = operation.outcome == UNKNOWN or operation.position == len(after)
            if is_legal and extend(after, rest - {index}):
                return True
        return False

    return extend((), frozenset(range(len(operations))))


@pytest.mark.parametrize("name", CASES)
def test_anomalies(name: str) -> None:
    operations, final, expected = CASES[name]
    history = make_history(operations, final)
    assert [anomaly.kind for anomaly in analyse({"k": history}).anomalies] == expected
    assert search(history) == (not expected)


def test_anomalies_are_explained() -> None:
    operations, final, _ = CASES["two masters"]
    lost, _, stale = analyse({"k": make_history(operations, final)}).anomalies
    assert (lost.key, lost.time) == ("k", 1.5)
    assert lost.summary == "a was acknowledged, but is missing at the end"
    assert lost.evidence == (
        "1.000 to 1.500 s: client 1 appended a: acknowledged by old:1 as element 1",
        "at the end, new:1 had [b]",
    )
    assert stale.summary == "a read lacks b, which was in the list before the read began"
    assert stale.evidence == (
        "3.000 to 3.500 s: client 1 appended b: acknowledged by old:1 as element 1",
        "5.000 to 5.500 s: client 3 read [a] from new:1",
    )


def test_operations_of_all_keys_are_counted() -> None:
    first = make_history([B, failed("u", UNKNOWN, 0), failed("r", REFUSED, 0)], "")
    analysis = analyse({"first": first, "second": make_history([A, read("", 0)], "")})
    assert (analysis.writes, analysis.reads, analysis.refused, analysis.unknown) == (2, 1, 1, 1)
    assert [anomaly.key for anomaly in analysis.anomalies] == ["second", "first"]
    assert (analysis.count(LOST), analysis.count(STALE, DIRTY)) == (2, 0)
    with pytest.raises(ValueError, match="no final read"):
        analyse({"k": ListHistory([A])})


def simulate(source: random.Random, count: int) -> tuple[list[Operation], str]:
    """Return the operations and the final list of a correct server. Times often coincide."""
    operations: list[Operation] = []
    state = ""
    for moment in range(count):
        begin, length = moment - (before := source.randrange(3)), before + source.randrange(3)
        value, chance = chr(ord("a") + moment), source.random()
        if chance < 0.4:
            operations.append(read(state, begin, length))
        elif chance < 0.75:
            state += value
            operations.append(acked(value, len(state), begin, length))
        elif chance < 0.85:
            state += value
            operations.append(failed(value, UNKNOWN, begin - source.randrange(5)))
        else:
            operations.append(failed(value, source.choice([UNKNOWN, REFUSED]), begin))
    return operations, state


def distort(source: random.Random, values: str) -> str:
    """Return a list with an element added, removed or moved, or without its end."""
    at, to = source.randint(0, len(values)), source.randint(0, len(values))
    rest = values[:at] + values[at + 1 :]
    added = values[:at] + source.choice("abcdefg") + values[at:]
    return source.choice([added, rest, rest[:to] + values[at : at + 1] + rest[to:], values[:at]])


def mutate(source: random.Random, operation: Operation) -> Operation:
    if source.random() < 0.5:
        shift = source.randint(-5, 5)
        return replace(operation, begin=operation.begin + shift, end=operation.end + shift)
    if isinstance(operation, ListRead):
        return replace(operation, values=tuple(distort(source, "".join(operation.values))))
    outcome = source.choice([ACKNOWLEDGED, REFUSED, UNKNOWN])
    return replace(operation, outcome=outcome, position=source.randint(1, 4))


@pytest.mark.slow
def test_checker_agrees_with_an_exhaustive_search() -> None:
    source = random.Random(1)
    verdicts: Counter[str] = Counter()
    for _ in range(5000):
        operations, final = simulate(source, source.randint(1, 7))
        for _ in range(source.randrange(4)):
            at = source.randrange(len(operations))
            operations[at] = mutate(source, operations[at])
        history = make_history(
            operations, distort(source, final) if source.random() < 0.2 else final
        )
        anomalies = analyse({"k": history}).anomalies
        assert search(history) == (not anomalies), (history, anomalies)
        verdicts.update({anomaly.kind for anomaly in anomalies} or ["linearizable"])
    assert all(verdicts[kind] >= 50 for kind in ANOMALIES), verdicts
    assert 1000 < verdicts["linearizable"] < 4000


def test_long_correct_histories_have_no_anomaly() -> None:
    source = random.Random(2)
    lists = {str(key): make_history(*simulate(source, 100)) for key in range(100)}
    analysis = analyse(lists)
    assert analysis.anomalies == []
    assert min(analysis.writes, analysis.reads, analysis.refused, analysis.unknown) > 500
