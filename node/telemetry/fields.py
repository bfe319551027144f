"""What the declaration of an INFO field says: whose values a router shows, and how it merges them.

The declarations are in :mod:`.catalogue`. A field's rule merges the values of the masters, and
also those of a router's processes, of which the main process comes first.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final, NamedTuple

from sentrio.node.protocol.numerals import human_size

Values = dict[str, list[str]]
"""A section of INFO: by field name, the value of each process that has the field."""
MergeRule = Callable[[list[str], Values], list[str]]
"""Takes the values of a field, and its whole section. Returns a value for each line to show."""


class Reporter(Enum):
    """Whose values of a field a router shows."""

    MASTERS = auto()
    ROUTER = auto()
    BOTH = auto()


def add(values: list[str], section: Values) -> list[str]:
    """Add numbers, or records of them. Text has no sum, so each distinct text is listed.

    >>> add(["1.50", "2"], {}), add(["on", "off", "on"], {})
    (['3.50'], ['on,off'])
    >>> add(["hits=1,kind=lru", "hits=2,kind=lru"], {})
    ['hits=3,kind=lru']
    """
    pairs = [pair.split("=") for value in values for pair in value.split(",")]
    if all(len(pair) == 2 for pair in pairs):
        record: Values = {}
        for name, value in pairs:
            record.setdefault(name, []).append(value)
        return [",".join(f"{name}={add(each, section)[0]}" for name, each in record.items())]
    decimals = max(len(value.partition(".")[2]) for value in values)
    try:
        total = sum(map(float, values)) if decimals else sum(map(int, values))
    except ValueError:
        return join_distinct(values, section)
    return [f"{total:.{decimals}f}" if decimals else str(total)]


def add_limits(values: list[str], section: Values) -> list[str]:
    """Add limits, where 0 means that there is none."""
    return ["0"] if "0" in values else add(values, section)


def add_per_host(values: list[str], section: Values) -> list[str]:
    """Add a figure of the machine, which several nodes may share."""
    return add(list(dict(zip(section["host_id"], values, strict=True)).values()), section)


def add_databases(values: list[str], section: Values) -> list[str]:
    """Add the counts of a database, and weight its average TTL by the keys that expire.

    >>> add_databases(["keys=4,expires=3,avg_ttl=10", "keys=1,expires=1,avg_ttl=50"], {})
    ['keys=5,expires=4,avg_ttl=20']
    """
    totals: dict[str, int] = {}
    for value in values:
        counts = {name: int(text) for name, text in (pair.split("=") for pair in value.split(","))}
        counts["avg_ttl"] *= counts["expires"]
        for name, count in counts.items():
            totals[name] = totals.get(name, 0) + count
    totals["avg_ttl"] //= max(1, totals["expires"])
    return [",".join(f"{name}={count}" for name, count in totals.items())]


def take_max(values: list[str], section: Values) -> list[str]:
    """Merge flags, durations, and counts of what every master has a copy of."""
    return _sort_numbers(values)[-1:]


def take_min(values: list[str], section: Values) -> list[str]:
    return _sort_numbers(values)[:1]


def _sort_numbers(values: list[str]) -> list[str]:
    try:
        return sorted(values, key=float)
    except ValueError:  # a module's mistake must not make INFO fail
        return join_distinct(values, {})


def take_first(values: list[str], section: Values) -> list[str]:
    return values[:1]


def take_worst(values: list[str], section: Values) -> list[str]:
    """Merge statuses, which are `ok` or name a fault."""
    return [next((value for value in values if value != "ok"), "ok")]


def take_slowest(values: list[str], section: Values) -> list[str]:
    """Merge summaries of durations, whose percentiles have no sum, by their 99th percentile.

    >>> take_slowest(["count=0", "count=1,p50=7,p99=7", "count=9,p50=2,p99=30"], {})
    ['count=9,p50=2,p99=30']
    """
    return [max(values, key=lambda text: int(text.partition("p99=")[2].partition(",")[0] or 0))]


def take_oldest(values: list[str], section: Values) -> list[str]:
    """Merge versions. Clients may use only the features that all servers have.

    >>> take_oldest(["8.10.0", "8.8.0"], {})
    ['8.8.0']
    """
    return [min(values, key=lambda text: [int(n) for n in text.split(".") if n.isdecimal()])]


def join_distinct(values: list[str], section: Values) -> list[str]:
    """Merge a text on which the servers should agree, so that a disagreement shows."""
    return [",".join(dict.fromkeys(values))]


def list_distinct(values: list[str], section: Values) -> list[str]:
    """Give each distinct value a line of its own."""
    return list(dict.fromkeys(values))


def omit(values: list[str], section: Values) -> list[str]:
    """Leave out a field that has no meaning for the whole cluster."""
    return []


def replace_with(text: str) -> MergeRule:
    """Return a rule that always shows ``text``."""
    return lambda values, section: [text]


def humanize(field: str, rule: MergeRule = add) -> MergeRule:
    """Return a rule that shows the bytes in ``field``, as merged by ``rule``, with a unit."""
    return lambda values, section: [human_size(int(rule(section[field], section)[0]))]


def divide(dividend: str, divisor: str, factor: int = 1, suffix: str = "") -> MergeRule:
    """Return a rule that computes a ratio from the sums of two other fields."""

    def compute(values: list[str], section: Values) -> list[str]:
        above, below = (sum(map(float, section[name])) for name in (dividend, divisor))
        return [f"{factor * above / max(1, below):.2f}{suffix}"]

    return compute


# The rules that a module can name.
NAMED_RULES: Final[dict[str, MergeRule]] = {
    "sum": add,
    "max": take_max,
    "min": take_min,
    "distinct": join_distinct,
}


class InfoField(NamedTuple):
    """The declaration of a field of INFO.

    ``is_cumulative`` marks a count since the start. A router keeps the share of a worker that has
    exited. If both the router and the masters report it, it also keeps that of a former master.
    """

    name: str
    merge: MergeRule = add
    reporter: Reporter = Reporter.MASTERS
    is_cumulative: bool = False
