"""Subscriptions and messages, including keyspace events."""

from __future__ import annotations

from tests.differential.families.transactions import key
from tests.differential.grammar import (
    Command,
    among,
    either,
    integers,
    members,
    optional,
    sequence,
    some,
    values,
)

channels = among(b"a", b"b", b"news.it", b"news.art", b"")
channel_patterns = among(b"a", b"news.*", b"*", b"[ab]", b"?")

PUBSUB = [
    Command("SUBSCRIBE", some(channels), weight=3),
    Command("UNSUBSCRIBE", some(channels, least=0), weight=2),
    Command("PSUBSCRIBE", some(channel_patterns), weight=3),
    Command("PUNSUBSCRIBE", some(channel_patterns, least=0)),
    Command("SSUBSCRIBE", some(channels), weight=2),
    Command("SUNSUBSCRIBE", some(channels, least=0)),
    Command("PUBLISH", channels, values, weight=5),
    Command("SPUBLISH", channels, values, weight=3),
    Command("PUBSUB NUMSUB", some(channels, least=0)),
    Command("PUBSUB SHARDNUMSUB", some(channels, least=0)),
    Command("PUBSUB NUMPAT"),
    Command("GET", key),
    Command("RESET", mangle=False),
    Command("MULTI", mangle=False),
    Command("EXEC", mangle=False),
    Command("DISCARD", mangle=False),
    # Keyspace events are messages, too.
    Command("PSUBSCRIBE", among(b"__key*__:*", b"__keyevent@0__:*"), weight=3, mangle=False),
    Command("SUBSCRIBE", among(b"__keyspace@0__:x", b"__keyevent@0__:del"), mangle=False),
    Command("SET", key, values, optional(b"EX", b"1000"), weight=2),
    Command("DEL", some(key)),
    Command("RPUSH", key, some(values)),
    Command("RPOPLPUSH", key, key),
    Command("LPOP", key),
    Command("SADD", key, some(members)),
    Command("SMOVE", key, key, members),
    Command("SINTERSTORE", key, some(key)),
    Command("ZADD", key, b"1", members),
    Command("ZINCRBY", key, among(b"1", b"0.5", b"-2", b"x"), members),
    Command("ZREMRANGEBYRANK", key, b"0", b"0"),
    Command("HSET", key, members, values),
    Command("HDEL", key, some(members)),
    Command("HINCRBY", key, members, integers),
    Command("EXPIRE", key, among(b"1000", b"-1")),
    Command("PERSIST", key),
    Command("RENAME", key, key),
    Command("COPY", key, key, optional(b"REPLACE")),
    Command("MOVE", key, b"1"),
    Command("APPEND", key, values),
    Command("SETRANGE", key, among(b"0", b"3"), values),
    Command("INCRBYFLOAT", key, integers),
    Command("GETDEL", key),
    Command("GETEX", key, either(b"PERSIST", sequence(b"EX", among(b"1000", b"-1")))),
    Command("SETBIT", key, among(b"0", b"9"), b"1"),
    Command("SORT", key, b"ALPHA", b"STORE", key),
]
