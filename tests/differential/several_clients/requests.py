"""Draws requests from a seed. Those with several keys follow their commands' declared syntax."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from sentrio.cluster.router.client import INITIAL_WINDOW
from sentrio.cluster.router.planning.gathering import MAX_HELD_BYTES
from sentrio.cluster.router.planning.scripts import MAX_UNSENT_STEPS
from sentrio.cluster.transactions.shard.transfers import MAX_COPIED_ELEMENTS
from sentrio.node.composition import DATA_GROUPS
from sentrio.node.engine.command import BLOCKING
from sentrio.node.engine.syntax import ArgumentSyntax, parse

# With three shards, the suffixes give keys that share a slot, only a shard, or nothing.
SHARDS: Final = {"{b}0": 0, "{b}1": 0, "{f}": 0, "{c}": 1, "{a}": 2}
CHANNELS: Final = ("news:{a}", "news:{b}", "other")
# The number and the width of a value's elements. Beyond the first, the sizes exceed a listpack,
# what is fetched or copied at once, the default chunk, and what a router holds or batches.
SIZES: Final = [(3, 1), (130, 1), (MAX_COPIED_ELEMENTS + 50, 12), (40, 4000)]
HUGE: Final = (20, MAX_HELD_BYTES // 16)
LENGTHS: Final = [1, 2, 3, 4, 6, 9] * 12 + [INITIAL_WINDOW + 5, MAX_UNSENT_STEPS + 5]

# Single-key requests by group, the first of which adds an element. K is the key, N a small number,
# and I a growing one.
TEMPLATES: Final = {
    "string": "SET K N; GET K; GET K; INCR K; APPEND K N; STRLEN K; GETDEL K",
    "bitmap": "SETBIT K N 1; BITCOUNT K; GETBIT K N",
    "hyperloglog": "PFADD K I; PFADD K N",
    "list": "RPUSH K I; LPUSH K I N; LPOP K; LLEN K; LRANGE K 0 3; LTRIM K 1 0",
    "set": "SADD K N; SREM K N; SCARD K; SISMEMBER K N; SMEMBERS K",
    "sorted-set": "ZADD K N I; ZINCRBY K N N; ZPOPMIN K; ZCARD K; ZRANGE K 0 3",
    "geo": "GEOADD K N N N; ZCARD K",
    "stream": "XADD K I f v; XTRIM K MAXLEN 0; XLEN K; XGROUP CREATE K g 0 MKSTREAM; XPENDING K g",
    "hash": "HSET K N I; HGET K N; HDEL K N; HLEN K",
}
GENERIC: Final = "DEL K; DEL K; TYPE K; PEXPIREAT K 9000000000000; PERSIST K; SET K N"
# The values of arguments, by name. Any other is a small number.
VALUES: Final = {
    "timeout": ["0"],
    "seconds": ["900000"],
    "milliseconds": ["900000000"],
    "min-idle-time": ["900000000"],
    "unix-time-seconds": ["9000000000"],
    "unix-time-milliseconds": ["9000000000000"],
    "destination-db": ["0", "1"],
    "group": ["g"],
    "min": ["0", "1"],
    "max": ["-1", "2", "1000"],
    "radius": ["300"],
    "by-pattern": ["string:{b}*", "hash:{b}*->1"],
    "get-pattern": ["#", "string:{b}*"],
}
# Combinations of words and groups for which even a single node may differ from Redis 8.8.
LEFT_OUT: Final = (
    *({"BY", "ALPHA"}, {"geo", "COUNT"}),  # the server chooses among equal elements
    *({"WITHCOORD"}, {"STOREDIST"}),  # the last digits differ between versions of Redis
    {"GET", "string:{b}*", "STORE"},  # stores empty elements, which Redis 8 refuses to sort
    {"CLAIM", "0", ">"},  # after a stream's history, Redis ignores CLAIM for the next streams
)


def _is_in_oracle(since: str) -> bool:
    return not since or [int(part) for part in since.split(".")] <= [8, 8, 0]


SPECS: Final = {spec.name: spec for group in DATA_GROUPS for spec in group.specs}
MULTI_KEY: Final = [
    spec.name
    for spec in SPECS.values()
    if _is_in_oracle(spec.since)
    and (len(spec.keys) > 1 or any(each.last or each.keynum is not None for each in spec.keys))
]


@dataclass
class DrawnRequest:
    """The words of a request."""

    words: list[str]

    @property
    def keys(self) -> list[str]:
        """The words that are keys."""
        return [word for word in self.words if word in ALL_KEYS]

    @property
    def is_spread(self) -> bool:
        """Whether the keys are on several shards."""
        return len({SHARDS[key.partition(":")[2]] for key in self.keys}) > 1

    def has_flag(self, flag: int) -> bool:
        """Return whether this is a data command with a flag."""
        spec = SPECS.get(self.words[0].lower())
        return spec is not None and spec.flags & flag != 0

    @property
    def may_block(self) -> bool:
        """Whether the request waits if it finds no data."""
        return self.has_flag(BLOCKING) and ("BLOCK" in self.words or "STREAMS" not in self.words)

    @property
    def is_unordered(self) -> bool:
        """Whether the order of the reply's elements is unspecified."""
        spec = SPECS.get(self.words[0].lower())
        return spec is not None and spec.group in ("set", "geo")


def list_keys(group: str) -> list[str]:
    """Return the keys that usually have the type of a group of commands."""
    return [f"{group}:{suffix}" for suffix in SHARDS]


# LCS takes quadratic time, so it has keys of its own, which stay short.
TEXTS: Final = list_keys("text")
ALL_KEYS: Final = frozenset(key for group in (*TEMPLATES, "text") for key in list_keys(group))


class RequestSource:
    """Draws requests for only two ``groups`` of commands, so that clients often meet at a key."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self._blocking_group = ("list", "stream", "sorted-set", "list")[seed % 4]
        self.groups = [list(TEMPLATES)[seed % len(TEMPLATES)], self._blocking_group]
        self.keys = [key for group in self.groups for key in list_keys(group)]
        self._serial = 0

    def _count(self) -> str:
        self._serial += 1
        return str(self._serial)

    def _draw_number(self) -> str:
        return self.random.choice("0111223")

    def draw_value(self, key: str, count: int, width: int) -> list[DrawnRequest]:
        """Return requests that replace a key's value. Two values may or may not share elements."""
        first = self.random.choice([0, 1, count // 2, count, 1000])
        elements = [str(first + at).zfill(width) for at in range(count)]
        pairs = [word for at, each in enumerate(elements) for word in (str(at % 7), each)]
        words = {
            "hyperloglog": ["PFADD", key, *elements],
            "list": ["RPUSH", key, *elements],
            "set": ["SADD", key, *elements],
            "sorted-set": ["ZADD", key, *pairs],
            "geo": ["ZADD", key, *pairs],
            "stream": ["XADD", key, self._count(), *pairs],
            "hash": ["HSET", key, *reversed(pairs)],
        }.get(key.partition(":")[0], ["SET", key, "".join(elements)])
        return [DrawnRequest(["DEL", key]), DrawnRequest(words)]

    def draw_single(self, key: str, *, adds: bool = False) -> DrawnRequest:
        """Return a request for one key. With ``adds``, it adds an element."""
        templates = TEMPLATES[key.partition(":")[0]].split(";")
        if not adds and self.random.random() < 0.15:
            templates = GENERIC.split(";")
        template = templates[0] if adds else self.random.choice(templates)
        makers = {"K": lambda: key, "N": self._draw_number, "I": self._count}
        return DrawnRequest([makers[w]() if w in makers else w for w in template.split()])

    def draw(self, *, is_atomic: bool) -> DrawnRequest:
        """Return a request that does not block. ``is_atomic``: it is in MULTI or a script."""
        random = self.random
        chance = random.random()
        if chance < 0.5:
            return self.draw_single(random.choice(self.keys))
        if chance < 0.58:
            name = random.choice(["PUBLISH", "PUBLISH", "SPUBLISH"])
            return DrawnRequest([name, random.choice(CHANNELS), self._count()])
        if chance < 0.6:
            return DrawnRequest(["DBSIZE" if chance < 0.597 else "FLUSHDB"])
        while True:
            request = self.draw_multi_key(random.choice([*self.groups * 2, "generic"]))
            if is_atomic or not request.may_block:
                return request

    def draw_blocking(self) -> DrawnRequest:
        """Return a request that blocks unless it finds data. Most have their keys on one shard."""
        is_local = self.random.random() < 0.8
        while True:
            request = self.draw_multi_key(self._blocking_group)
            if request.may_block and not (is_local and request.is_spread):
                return request

    def draw_multi_key(self, group: str) -> DrawnRequest:
        """Return a request of a group's multi-key commands, or else of the generic ones."""
        names = [name for name in MULTI_KEY if SPECS[name].group == group]
        if not names:
            return self.draw_multi_key("generic")
        return self.draw_command(self.random.choice(names))

    def draw_command(self, name: str) -> DrawnRequest:
        """Return a request of a multi-key command, with at most three different keys."""
        random, spec = self.random, SPECS[name]
        group = spec.group
        keys = list_keys(random.choice(self.groups) if group == "generic" else group)
        if spec.name == "lcs":
            keys = TEXTS
        elif random.random() < 0.05:
            keys = self.keys
        repeats = random.randint(1, 3)
        values = VALUES | {
            "key": random.sample(keys, 3),  # so few that they often repeat
            "numkeys": [str(repeats)],
            "id": [">", ">", "0"] if spec.name == "xreadgroup" else ["$", "$", "0"],
        }
        words = [spec.name.upper()]
        for argument in parse(spec.syntax, len(spec.keys)):
            words += self._expand(argument, values, repeats)
        if any(options <= {group, *words} for options in LEFT_OUT):
            return self.draw_command(name)
        return DrawnRequest(words)

    def _expand(
        self, argument: ArgumentSyntax, values: dict[str, list[str]], repeats: int
    ) -> list[str]:
        random = self.random
        if not _is_in_oracle(argument.since) or (argument.optional and random.random() < 0.55):
            return []
        words: list[str] = []
        for at in range(repeats if argument.multiple else 1):
            if argument.token and (at == 0 or argument.multiple_token):
                words.append(argument.token)
            parts = argument.arguments
            if argument.kind == "oneof":
                parts = [random.choice([each for each in parts if _is_in_oracle(each.since)])]
            for part in parts:
                words += self._expand(part, values, repeats)
            if not parts and argument.kind != "pure-token":
                choices = values.get("key" if argument.kind == "key" else argument.display)
                words.append(random.choice(choices) if choices else self._draw_number())
        return words
