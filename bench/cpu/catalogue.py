"""The data of a shop, and everyday requests for them.

Requests are templates, in which `$name` stands for a value from FIELDS. All requests of one row get
the same values, and together leave the data about as large as they were. Keys that are used
together have a hash tag, so that the same requests work in cluster mode.
"""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from hashlib import sha1
from typing import Final

Request = list[bytes]

KEYS: Final = 100_000  # of strings and small hashes, and the members of the leaderboard
GROUPS: Final = 2_000  # of lists, sets, sorted sets and streams
MEMBERS: Final = 100  # of each of those

_SERIALS: Final = itertools.count(1)
_TURNS: Final = itertools.cycle(range(GROUPS))
FIELDS: Final[dict[bytes, Callable[[random.Random], bytes]]] = {
    b"key": lambda draw: b"%d" % draw.randrange(KEYS),
    b"group": lambda draw: b"%d" % draw.randrange(GROUPS),
    b"member": lambda draw: b"%d" % draw.randrange(MEMBERS),
    b"serial": lambda _: b"%d" % next(_SERIALS),
    b"turn": lambda _: b"%d" % next(_TURNS),  # a group that no other client is using
    b"score": lambda draw: b"%.2f" % draw.uniform(0, 10_000),
    b"time": lambda draw: b"%.6f" % draw.uniform(1.7e9, 1.8e9),
    b"east": lambda draw: b"%.5f" % draw.uniform(13.0, 13.8),
    b"north": lambda draw: b"%.5f" % draw.uniform(52.3, 52.7),
    b"cursor": lambda draw: b"%d" % draw.getrandbits(17),
    b"word": lambda draw: draw.randbytes(draw.randrange(4, 12)).hex().encode(),
    b"value": lambda draw: draw.randbytes(draw.randrange(30, 70)).hex().encode(),
    b"page": lambda draw: draw.randbytes(2048).hex().encode(),
}
_FIELD: Final = re.compile(rb"\$([a-z]+)")

LIMITER: Final = (
    b"local count = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], ARGV[1]) "
    b"return count <= tonumber(ARGV[2]) and 1 or 0"
)
UNLOCK: Final = (
    b"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"
)
PROFILE: Final = (
    b"local flat, user = redis.call('HGETALL', KEYS[1]), {} "
    b"for i = 1, #flat, 2 do user[flat[i]] = flat[i + 1] end return cjson.encode(user)"
)
LIBRARY: Final = (
    b"#!lua name=shop\nredis.register_function('visit', function(keys, args) "
    b"return redis.call('HINCRBY', keys[1], 'visits', args[1]) end)"
)


@dataclass(frozen=True, slots=True)
class Row:
    """Requests that are measured together. ``templates`` separates them by semicolons."""

    name: str
    templates: str

    def draw(self, draw: random.Random) -> list[Request]:
        """Return the row's requests, with random values."""
        return expand(self.templates, draw)


def expand(templates: str, draw: random.Random, **given: int) -> list[Request]:
    """Return the requests of templates. Fields that are not ``given`` are drawn."""
    values = {name.encode(): b"%d" % value for name, value in given.items()}

    def fill(match: re.Match[bytes]) -> bytes:
        if match[1] not in values:
            values[match[1]] = FIELDS[match[1]](draw)
        return values[match[1]]

    return [text.split() for text in _FIELD.sub(fill, templates.encode()).split(b";")]


def _digest(script: bytes) -> str:
    return sha1(script).hexdigest()


def _repeat(template: str, count: int) -> str:
    """Return ``count`` copies of a template, in which # stands for the copy's number."""
    return " ".join(template.replace("#", str(number)) for number in range(count))


def generate_data() -> Iterator[Request]:
    """Yield the requests that create the data, which take about 100 MB."""
    draw = random.Random(1)
    yield from ([b"SCRIPT", b"LOAD", script] for script in (LIMITER, UNLOCK, PROFILE))
    yield [b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]
    for key in range(KEYS):
        yield from expand(
            "SET session:$key $value EX 86400; SET views:$key $member; ZADD board $score user:$key;"
            "HSET user:$key name $word mail $word@shop.test visits $member born $cursor plan free",
            draw,
            key=key,
        )
    for group in range(GROUPS):
        members = [b"user:%d" % draw.randrange(1000) for _ in range(2 * MEMBERS)]
        tag = b"{%d}" % group
        yield [b"RPUSH", tag + b"feed", *(FIELDS[b"value"](draw) for _ in range(MEMBERS))]
        yield [b"SADD", tag + b"fans", *members[:MEMBERS]]
        yield [b"SADD", tag + b"stars", *members[MEMBERS:]]
        yield [b"SADD", tag + b"ids", *(b"%d" % draw.randrange(KEYS) for _ in range(MEMBERS))]
        for name, field in ((b"top", b"score"), (b"due", b"time")):
            pairs = [(FIELDS[field](draw), b"item:%d" % number) for number in range(MEMBERS)]
            yield [b"ZADD", tag + name, *itertools.chain(*pairs)]
        yield [b"PFADD", tag + b"seen", *members]
        yield from expand(
            f"MSET {_repeat('{$group}part:# $value', 10)}; SET page:$group $page;"
            f"HSET {{$group}}cart {_repeat('item:# $member', MEMBERS)};"
            "SETBIT {$group}days 9999 1; XGROUP CREATE {$group}jobs workers 0 MKSTREAM;"
            + ";".join(["XADD {$group}log * event $word user $key"] * 20),
            draw,
            group=group,
        )
    for key in range(10_000):
        yield from expand("GEOADD shops $east $north shop:$key", draw, key=key)


ROWS: Final = (
    # Strings.
    Row("GET", "GET session:$key"),
    Row("GET, a miss", "GET none:$key"),
    Row("GET of 4 kB", "GET page:$group"),
    Row("SET", "SET views:$key $member"),
    Row("SET EX", "SET session:$key $value EX 86400"),
    Row("SETEX of 4 kB", "SETEX page:$group 86400 $page"),
    Row("SET NX PX, DEL", "SET lock:$key $word NX PX 30000; DEL lock:$key"),
    Row("GETEX", "GETEX session:$key EX 86400"),
    Row("INCR", "INCR views:$key"),
    Row("INCRBYFLOAT", "INCRBYFLOAT total:$group $score"),
    Row("MGET of 10", f"MGET {_repeat('{$group}part:#', 10)}"),
    Row("MSET of 10", f"MSET {_repeat('{$group}part:# $value', 10)}"),
    Row("APPEND, GETDEL", "APPEND note:$key $value; GETDEL note:$key"),
    Row("GETRANGE", "GETRANGE page:$group 100 299"),
    Row("SETBIT", "SETBIT {$group}days $member 1"),
    Row("BITCOUNT of 1 kB", "BITCOUNT {$group}days"),
    Row("BITFIELD INCRBY", "BITFIELD {$group}days INCRBY u8 #$member 1"),
    Row("PFADD", "PFADD {$group}seen user:$member"),
    Row("PFCOUNT", "PFCOUNT {$group}seen"),
    # Keys.
    Row("EXISTS", "EXISTS user:$key"),
    Row("EXPIRE", "EXPIRE session:$key 86400"),
    Row("TTL", "TTL session:$key"),
    Row("TYPE", "TYPE user:$key"),
    Row("SET, RENAME, UNLINK", "SET {$key}a $word; RENAME {$key}a {$key}b; UNLINK {$key}b"),
    Row("SCAN with MATCH", "SCAN $cursor MATCH user:1*"),
    Row("SCAN of 100", "SCAN $cursor COUNT 100"),
    Row("SORT of 100", "SORT {$group}ids LIMIT 0 10"),
    # Hashes.
    Row("HGET", "HGET user:$key mail"),
    Row("HMGET of 3", "HMGET user:$key name mail visits"),
    Row("HGETALL of 5", "HGETALL user:$key"),
    Row("HGETALL of 100", "HGETALL {$group}cart"),
    Row("HSET", "HSET user:$key name $word"),
    Row("HINCRBY", "HINCRBY user:$key visits 1"),
    Row("HINCRBYFLOAT", "HINCRBYFLOAT totals:$group sum $score"),
    Row("HSET, HDEL", "HSET {$group}cart new 1; HDEL {$group}cart new"),
    Row("HSET of 5, EXPIRE, DEL", f"HSET job {_repeat('f# $word', 5)}; EXPIRE job 60; DEL job"),
    Row("HSCAN of 100", "HSCAN {$group}cart 0"),
    Row("HEXPIRE", "HEXPIRE totals:$group 86400 FIELDS 1 sum"),
    # Lists.
    Row("LPUSH, RPOP", "LPUSH {$group}feed $value; RPOP {$group}feed"),
    Row("LPUSH, LTRIM", "LPUSH {$group}feed $value; LTRIM {$group}feed 0 99"),
    Row("RPUSH, BLPOP", "RPUSH queue:$group $value; BLPOP queue:$group 1"),
    Row("LMOVE", "LMOVE {$group}feed {$group}feed RIGHT LEFT"),
    Row("RPUSH, LREM", "RPUSH {$group}feed $word; LREM {$group}feed -1 $word"),
    Row("LRANGE of 20", "LRANGE {$group}feed 0 19"),
    Row("LINDEX", "LINDEX {$group}feed $member"),
    Row("LLEN", "LLEN {$group}feed"),
    # Sets.
    Row("SADD, SREM", "SADD {$group}fans $word; SREM {$group}fans $word"),
    Row("SISMEMBER", "SISMEMBER {$group}fans user:$member"),
    Row("SMISMEMBER of 5", f"SMISMEMBER {{$group}}ids {_repeat('$member#', 5)}"),
    Row("SMEMBERS of 100", "SMEMBERS {$group}fans"),
    Row("SRANDMEMBER of 5", "SRANDMEMBER {$group}fans 5"),
    Row("SADD, SPOP", "SADD {$group}stars $word; SPOP {$group}stars"),
    Row("SINTER of 100", "SINTER {$group}fans {$group}stars"),
    Row("SUNIONSTORE of 100", "SUNIONSTORE {$group}all {$group}fans {$group}stars"),
    # Sorted sets.
    Row("ZADD among 100,000", "ZADD board $score user:$key"),
    Row("ZINCRBY among 100", "ZINCRBY {$group}top 1 item:$member"),
    Row("ZSCORE", "ZSCORE board user:$key"),
    Row("ZREVRANK", "ZREVRANK board user:$key"),
    Row("ZREVRANGE of 10 WITHSCORES", "ZREVRANGE board 0 9 WITHSCORES"),
    Row("ZRANGE of 20 with times", "ZRANGE {$group}due 0 19 WITHSCORES"),
    Row("ZRANGEBYSCORE of 10", "ZRANGEBYSCORE board $score +inf LIMIT 0 10"),
    Row("ZCOUNT", "ZCOUNT {$group}due -inf $time"),
    Row("ZADD, ZPOPMIN", "ZADD {$group}due $time $word; ZPOPMIN {$group}due"),
    Row("ZADD, ZREMRANGEBYSCORE", "ZADD {$group}top -1 $word; ZREMRANGEBYSCORE {$group}top -1 -1"),
    Row("ZUNIONSTORE of 100", "ZUNIONSTORE {$group}sum 2 {$group}top {$group}due"),
    Row("GEOADD", "GEOADD shops $east $north shop:$group"),
    Row("GEODIST", "GEODIST shops shop:$group shop:$member km"),
    Row("GEOSEARCH", "GEOSEARCH shops FROMLONLAT $east $north BYRADIUS 1 km ASC COUNT 10 WITHDIST"),
    # Streams.
    Row("XADD MAXLEN", "XADD {$group}log MAXLEN ~ 100 * event $word user $key"),
    Row("XREVRANGE of 10", "XREVRANGE {$group}log + - COUNT 10"),
    Row("XREAD of 10", "XREAD COUNT 10 STREAMS {$group}log 0"),
    Row(
        "XADD, XREADGROUP, XACK",
        "XADD {$turn}jobs MAXLEN ~ 100 $serial-1 task $value;"
        "XREADGROUP GROUP workers one COUNT 1 STREAMS {$turn}jobs >;"
        "XACK {$turn}jobs workers $serial-1",
    ),
    # Transactions, scripts and the rest.
    Row("MULTI, INCR, EXPIRE, EXEC", "MULTI; INCR rate:$key; EXPIRE rate:$key 600; EXEC"),
    Row(
        "WATCH, GET, MULTI, SET, EXEC", "WATCH w:$group; GET w:$group; MULTI; SET w:$group 1; EXEC"
    ),
    Row("Lua: rate limiter", f"EVALSHA {_digest(LIMITER)} 1 rate:$key 600000 100"),
    Row("SET, Lua: unlock", f"SET lock:$key $word; EVALSHA {_digest(UNLOCK)} 1 lock:$key $word"),
    Row("Lua: hash as JSON", f"EVALSHA {_digest(PROFILE)} 1 user:$key"),
    Row("FCALL", "FCALL visit 1 user:$key 1"),
    Row("PUBLISH", "PUBLISH news:$group $value"),
    Row("PING", "PING"),
)

# Writes that cannot yield to other clients, since they are atomic.
LARGE_WRITES: Final = (
    Row("SORT STORE", "SORT {large}list STORE {large}result"),
    Row("SORT ALPHA STORE", "SORT {large}set0 ALPHA STORE {large}result"),
    Row("SUNIONSTORE", "SUNIONSTORE {large}result {large}set0 {large}set1"),
    Row("ZUNIONSTORE", "ZUNIONSTORE {large}result 2 {large}zset0 {large}zset1"),
    Row("ZINTERSTORE", "ZINTERSTORE {large}result 2 {large}zset0 {large}zset1"),
    Row("ZRANGESTORE", "ZRANGESTORE {large}result {large}zset0 0 -1"),
)


def generate_large_data(elements: int) -> Iterator[Request]:
    """Yield the requests that create the data for LARGE_WRITES. Half of the members are shared."""
    draw = random.Random(2)
    for start in range(0, elements, 1000):
        yield [b"RPUSH", b"{large}list", *(b"%d" % draw.getrandbits(30) for _ in range(1000))]
        for number in range(2):
            first = start + number * elements // 2
            members = [b"user:%d" % each for each in range(first, first + 1000)]
            pairs = [(FIELDS[b"score"](draw), member) for member in members]
            yield [b"SADD", b"{large}set%d" % number, *members]
            yield [b"ZADD", b"{large}zset%d" % number, *itertools.chain(*pairs)]
