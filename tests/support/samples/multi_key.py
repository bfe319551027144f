"""A module with multi-key commands, one of them under names that resemble those of Redis."""

from __future__ import annotations

from typing import Final

from sentrio.modules import Context, Key, Module

module = Module("multikey")

XOR_NAMES: Final = ("sxor", "sdiffsym", "sinterodd", "zdiffsym", "zinterodd", "oddunion")


def store_xor(ctx: Context, destination: Key, sources: list[Key]) -> int:
    """Store the members that are in an odd number of sets."""
    members: set[bytes] = set()
    for key in sources:
        members ^= set(ctx.call("SMEMBERS", key))
    ctx.call("DEL", destination)
    if members:
        ctx.call("SADD", destination, *sorted(members))
    return len(members)


for name in XOR_NAMES:
    module.command(name, write=True)(store_xor)


@module.command("cards", across_shards="split")
def count_members(ctx: Context, keys: list[Key]) -> list[int]:
    """Return the size of each set."""
    return [ctx.call("SCARD", key) for key in keys]


@module.command("misdeclared", across_shards="split")
def count_keys(ctx: Context, keys: list[Key]) -> int:
    """Break the promise to return one element for each key."""
    return len(keys)
