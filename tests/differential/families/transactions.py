"""Transactions, and the commands with which other clients disturb them."""

from __future__ import annotations

from tests.differential.grammar import Command, among, counts, keys, optional, some, values
from tests.differential.pair import scores

key = keys(b"x", b"y", b"n")

TRANSACTIONS = [
    Command("MULTI", weight=5),
    Command("EXEC", weight=5, check=scores),
    Command("DISCARD"),
    Command("WATCH", some(key), weight=3),
    Command("UNWATCH"),
    Command("RESET", mangle=False),
    Command("SET", key, values, weight=3),
    Command("GET", key),
    Command("INCR", key, weight=2),
    Command("RPUSH", key, some(values)),
    Command("LPOP", key, optional(counts)),
    Command("DEL", some(key), weight=2),
    Command("TOUCH", key),
    Command("EXPIRE", key, b"1000"),
    Command("PEXPIREAT", key, among(b"1", b"4000000000000")),
    Command("PERSIST", key),
    Command("RENAME", key, key),
    Command("SELECT", among(b"0", b"1", b"x")),
    Command("SWAPDB", b"0", b"1"),
    Command("COPY", key, key, optional(b"REPLACE")),
    Command("FLUSHDB", mangle=False),
    Command("FLUSHALL", mangle=False),
    Command("SUBSCRIBE", mangle=False),
    Command("NOSUCH", key),
    Command("GET"),
    Command("DBSIZE"),
]
