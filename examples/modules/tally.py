from collections import Counter

from msgspec import json

from sentrio.modules import Context, Key, Module

module = Module("tally")


def load(data: bytes) -> Counter[str]:
    return Counter(json.decode(data, type=dict[str, int]))


TALLY = module.data_type("tally-map", save=json.encode, load=load)


@module.command("tally.add", write=True, deterministic=True, fast=True)
def add(ctx: Context, key: Key, item: str, amount: int = 1) -> int:
    """Adds to the count of an item, and returns that count."""
    tally = ctx.edit(key, TALLY, create=Counter)
    tally[item] += amount
    return tally[item]


@module.command("tally.merge", write=True)
def merge(ctx: Context, destination: Key, sources: list[Key]) -> int:
    """Stores the sum of several tallies, and returns its number of items."""
    total: Counter[str] = Counter()
    for source in sources:
        total.update(ctx.get(source, TALLY) or {})
    ctx.set(destination, TALLY, total)
    return len(total)


@module.command("tally.top")
def top(ctx: Context, key: Key, *, count: int = 10) -> dict[str, int]:
    """Returns the items with the highest counts."""
    tally = ctx.get(key, TALLY) or Counter()
    return dict(tally.most_common(count))
