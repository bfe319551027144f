"""Random writes and queries give what a dict of samples and plain formulas give."""

from __future__ import annotations

import math
import random
import statistics
from collections.abc import Callable
from itertools import pairwise
from typing import Any, Final

import pytest

from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import (
    LocalClient,
    LocalServer,
    follow_log,
    measure_database,
    read_log,
)

Samples = dict[int, float]

FORMULAS: Final[dict[str, Callable[[list[float]], float]]] = {
    "min": min,
    "max": max,
    "sum": sum,
    "avg": statistics.fmean,
    "count": len,
    "first": lambda values: values[0],
    "last": lambda values: values[-1],
    "range": lambda values: max(values) - min(values),
    "std.p": statistics.pstdev,
    "var.p": statistics.pvariance,
    "std.s": lambda values: statistics.stdev(values) if values[1:] else 0,
    "var.s": lambda values: statistics.variance(values) if values[1:] else 0,
}
POLICIES: Final[dict[str, Callable[[float, float], float]]] = {
    "first": lambda old, new: old,
    "last": lambda old, new: new,
    "min": min,
    "max": max,
    "sum": lambda old, new: old + new,
}


def read(client: LocalClient, *request: Any) -> list[float]:
    """Return the timestamps and values of a range, in one flat list."""
    rows: Any = client(*request)
    return [number for at, value in rows for number in (at, float(value.text))]


def expect(rows: list[tuple[int, float]]) -> object:
    return pytest.approx([number for row in rows for number in row], abs=1e-6, nan_ok=True)


def average_over_time(samples: Samples, start: int, end: int) -> float:
    """Return the mean height of the line through the samples, where it is within the bounds."""
    points = sorted(samples.items())
    start, end = max(start, points[0][0]), min(end, points[-1][0])
    heights = [
        (left + (right - left) * (at - since) / (until - since))
        for (since, left), (until, right) in pairwise(points)
        for at in ([n + 0.5 for n in range(start, end)] or [start])
        if since <= at <= until
    ]
    return statistics.fmean(heights or [points[0][1]])


def aggregate(
    samples: Samples, name: str, size: int, align: int, start: int, end: int, has_empty: bool
) -> list[tuple[int, float]]:
    rows = []
    for bucket in range(start - (start - align) % size, end + 1, size):
        low, high = max(bucket, start), min(bucket + size - 1, end)
        values = [value for at, value in sorted(samples.items()) if low <= at <= high]
        is_between = min(samples, default=high) < low and high < max(samples) if samples else False
        if not values and not (has_empty and is_between):
            continue
        if name == "twa":
            value = average_over_time(samples, low, min(bucket + size, end))
        elif values:
            value = FORMULAS[name](values)
        else:
            earlier = samples[max(at for at in samples if at < low)]
            value = {"sum": 0, "count": 0, "last": earlier}.get(name, math.nan)
        rows.append((max(0, bucket), value))
    return rows


def write_randomly(client: LocalClient, draw: random.Random, samples: Samples) -> None:
    """Add or delete samples of the key `s`, and do the same to the model."""
    at = max(0, max(samples, default=0) + draw.choice([draw.randint(1, 9), draw.randint(-60, 30)]))
    if draw.random() < 0.1:
        end = at + draw.choice([0, 5, 40])
        to_delete = [each for each in samples if at <= each <= end]
        assert client("TS.DEL", "s", at, end) == len(to_delete)
        for each in to_delete:
            del samples[each]
        return
    value, policy = draw.randint(-50, 50) / 10, draw.choice([*POLICIES, "block"])
    reply = client("TS.ADD", "s", at, repr(value), "ON_DUPLICATE", policy)
    if at in samples and policy == "block":
        assert isinstance(reply, Error)
    else:
        assert reply == at
        samples[at] = POLICIES[policy](samples[at], value) if at in samples else value


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_ranges(client: LocalClient, seed: int) -> None:
    draw, samples = random.Random(seed), Samples()
    client("TS.CREATE", "s", "CHUNK_SIZE", 48, "ENCODING", ["COMPRESSED", "UNCOMPRESSED"][seed % 2])
    for _ in range(120):
        write_randomly(client, draw, samples)
    if seed > 1:
        client("TS.ALTER", "s", "RETENTION", 200)
        samples = {at: value for at, value in samples.items() if at >= max(samples) - 200}
    for _ in range(150):
        start, end = sorted(draw.randrange(max(samples) + 30) for _ in range(2))
        words: list[Any] = []
        chosen = samples
        if draw.random() < 0.2:
            words += ["FILTER_BY_VALUE", -1, 3]
            chosen = {at: value for at, value in chosen.items() if -1 <= value <= 3}
        if draw.random() < 0.2:
            times = draw.sample(range(max(samples)), 100)
            words += ["FILTER_BY_TS", *times]
            chosen = {at: value for at, value in chosen.items() if at in times}
        rows = [(at, value) for at, value in sorted(chosen.items()) if start <= at <= end]
        if draw.random() < 0.8:
            name, size = draw.choice([*FORMULAS, "twa", "twa"]), draw.choice([1, 4, 25])
            align, has_empty = draw.randrange(30), draw.random() < 0.5
            words += ["ALIGN", align, "AGGREGATION", name, size, *["EMPTY"] * has_empty]
            rows = aggregate(chosen, name, size, align, start, end, has_empty)
        count = draw.choice([1, 3, 999])
        request = ("s", start, end, *words, "COUNT", count)
        assert read(client, "TS.RANGE", *request) == expect(rows[:count]), request
        assert read(client, "TS.REVRANGE", *request) == expect(rows[::-1][:count]), request


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_rules_on_a_master_that_reloads_and_on_its_replica(server: LocalServer, seed: int) -> None:
    draw, samples = random.Random(seed), Samples()
    client, log = server.connect(), follow_log(server)
    client("TS.CREATE", "s", "CHUNK_SIZE", 48)
    for name in FORMULAS:
        client("TS.CREATE", name, "CHUNK_SIZE", 48)
        assert client("TS.CREATERULE", "s", name, "AGGREGATION", name, 20, 3 * seed) == OK
    logged = read_log(log)
    for _ in range(120):
        write_randomly(client, draw, samples)
        logged += read_log(log)
        name = draw.choice(list(FORMULAS))
        rows = aggregate(samples, name, 20, 3 * seed, 0, max(samples, default=0), False)
        assert read(client, "TS.RANGE", name, "-", "+") == expect(rows[:-1])
        assert read(client, "TS.RANGE", name, "-", "+", "LATEST") == expect(rows)
        if draw.random() < 0.2:
            key = draw.choice(["s", name])
            payload: Any = client("DUMP", key)
            assert client("RESTORE", key, 0, payload, "REPLACE") == OK
            read_log(log)  # the replica never reloads
    assert {request[0] for request in logged} == {
        b"TS.CREATE",
        b"TS.CREATERULE",
        b"TS.ADD",
        b"TS.DEL",
    }
    db = server.keyspace.databases[0]
    assert db.memory == measure_database(db)
    with LocalServer() as other:
        replica = other.connect()
        assert not any(isinstance(replica(*request), Error) for request in logged)
        assert all(replica("DUMP", key) == client("DUMP", key) for key in ("s", *FORMULAS))


def test_a_time_weighted_rule(client: LocalClient) -> None:
    draw, samples = random.Random(0), Samples()
    for key in ("s", "twa"):
        client("TS.CREATE", key)
    client("TS.CREATERULE", "s", "twa", "AGGREGATION", "twa", 20)
    for at in sorted(draw.sample(range(900), 60)):
        samples[at] = draw.randrange(100)
        client("TS.ADD", "s", at, samples[at])
        payload: Any = client("DUMP", "s")
        client("RESTORE", "s", 0, payload, "REPLACE")
    rows = aggregate(samples, "twa", 20, 0, 0, 999, False)
    assert read(client, "TS.RANGE", "twa", "-", "+", "LATEST") == expect(rows)


def test_labels_and_groups(client: LocalClient) -> None:
    draw = random.Random(0)
    tests: dict[str, Callable[[dict[str, str]], bool]] = {
        "b=1": lambda labels: labels.get("b") == "1",
        "b!=1": lambda labels: labels.get("b") != "1",
        "b=": lambda labels: "b" not in labels,
        "b!=": lambda labels: "b" in labels,
        "b!=(0,2)": lambda labels: labels.get("b") not in ("0", "2"),
    }
    model: dict[str, tuple[dict[str, str], Samples]] = {}
    for _ in range(200):
        key, other = (f"k{draw.randrange(12)}" for _ in range(2))
        labels = {name: str(draw.randrange(3)) for name in draw.sample("abc", draw.randint(1, 3))}
        words = ["LABELS", *(word for label in labels.items() for word in label)]
        if key not in model:
            model[key] = labels, {at: draw.randrange(9) for at in draw.sample(range(5), 3)}
            for at, value in model[key][1].items():
                client("TS.ADD", key, at, value, *words)
        elif (action := draw.choice(["TS.ALTER", "RENAME", "DEL"])) == "TS.ALTER":
            client(action, key, *words)
            model[key] = labels, model[key][1]
        else:
            client(action, key, other)
            moved = model.pop(key)
            model.pop(other, None)
            model |= {other: moved} if action == "RENAME" else {}
        text, reducer = draw.choice(list(tests)), draw.choice(["sum", "range", "var.s", "count"])
        found = {
            k: v for k, v in model.items() if v[0].get("a") in ("0", "1") and tests[text](v[0])
        }
        assert client("TS.QUERYINDEX", text, "a=(0,1)") == sorted(key.encode() for key in found)
        groups: dict[bytes, dict[int, list[float]]] = {}
        for labels, samples in found.values():
            for at, value in samples.items() if "c" in labels else ():
                groups.setdefault(f"c={labels['c']}".encode(), {}).setdefault(at, []).append(value)
        query = ("COUNT", 2, "FILTER", text, "a=(0,1)", "GROUPBY", "c", "REDUCE", reducer)
        reply: Any = client("TS.MREVRANGE", "-", "+", *query)
        assert [name for name, _, _ in reply] == sorted(groups)
        for name, _, rows in reply:
            last = sorted(groups[name].items(), reverse=True)[:2]
            flat = [number for at, value in rows for number in (at, float(value.text))]
            assert flat == expect([(at, FORMULAS[reducer](values)) for at, values in last])
