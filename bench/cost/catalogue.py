"""What unchanged applications send: no hash tags, hot and cold keys, small and large ones.

Hot keys that are used together have names that put them on different shards of three.
"""

from __future__ import annotations

import re
from hashlib import sha1
from typing import Final

from bench.cost.operation import (
    BULK,
    GROUPS,
    INTEGER,
    KEYS,
    OK,
    Data,
    Operation,
    array,
    bulks,
    capture,
    integer,
    send,
    store,
    transact,
)
from bench.cpu.catalogue import LIMITER, UNLOCK
from bench.exchanges import Consumers
from tests.support.clients.wire import encode

LARGE: Final = 100_000
VALUE: Final = "v" * 100
PAGE: Final = "p" * 10_000
ONE: Final = integer(1)


class Script:
    """The data that load a script, and the first words of a request that calls it."""

    def __init__(self, source: str) -> None:
        self.data = Data(("SCRIPT", "LOAD", source))
        self.call = f"EVALSHA {sha1(source.encode()).hexdigest()}"


def repeat(template: str, count: int, separator: str = " ") -> str:
    """Return ``count`` copies of a template, in which # stands for the copy's number."""
    return separator.join(template.replace("#", str(number)) for number in range(count))


LIMIT: Final = Script(LIMITER.decode())
RELEASE: Final = Script(UNLOCK.decode())
SCORE: Final = Script(
    "local score = redis.call('ZINCRBY', KEYS[1], 1, ARGV[1]) "
    "redis.call('HSET', KEYS[2], 'score', score) return score"
)
# Like BullMQ's scripts, it gets a prefix, and learns the name of the job's key while it runs.
ROTATE: Final = Script(
    "local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[1]) local job = ARGV[1] .. id "
    "redis.call('HINCRBY', job, 'attempts', 1) "
    "redis.call('XADD', ARGV[1] .. 'events', 'MAXLEN', '~', 1000, '*', 'active', id) return id"
)
LIBRARY: Final = (
    "#!lua name=bank\nredis.register_function('transfer', function(keys, args) "
    "redis.call('DECRBY', keys[1], args[1]) redis.call('INCRBY', keys[2], args[1]) return 1 end)"
)
BANK: Final = Data(("FUNCTION", "LOAD", "REPLACE", LIBRARY))

SESSIONS: Final = store(f"SET session:$key {VALUE}", keys=KEYS)
PAGES: Final = store(f"SET page:$key {PAGE}", keys=GROUPS)
USERS: Final = store("HSET user:$key", "field:# value:#", 5, keys=KEYS)
FRIENDS: Final = store("SADD friends:$key", "user:#", 20, keys=GROUPS)
CUSTOMERS: Final = store("SADD customers", "user:#", LARGE)
BOARD: Final = store("ZADD board", "# user:#", LARGE)
BACKLOG: Final = store("RPUSH backlog", "#", LARGE)
VISITORS: Final = store("PFADD visitors:$key", "user:#", 100, keys=GROUPS)
SHOPS: Final = store("GEOADD shops:$key", "13.4# 52.5# shop:#", 20, keys=GROUPS)
LOGS: Final = store("XADD log:$key * event created", keys=GROUPS)
ORDERS: Final = store("XGROUP CREATE orders workers 0 MKSTREAM")

_STREAM: Final = array(BULK, array(array(BULK, bulks(2))))

OPERATIONS: Final = (
    # Strings and keys.
    Operation("GET", send("GET session:$key", BULK), data=[SESSIONS]),
    Operation("GET of 10 kB", send("GET page:$group", BULK), data=[PAGES]),
    Operation("SET EX", send(f"SET session:$key {VALUE} EX 86400", OK)),
    Operation("INCR of a hot key", send("INCR hits", INTEGER)),
    Operation(
        "MGET of 10", send(f"MGET {repeat('session:$key#', 10)}", bulks(10)), data=[SESSIONS]
    ),
    Operation("MSET of 5", send(f"MSET {repeat(f'session:$key# {VALUE}', 5)}", OK)),
    Operation(
        "SET, then RENAME",
        send(f"SET draft:$serial {VALUE}", OK),
        send("RENAME draft:$serial post:$key", OK),
    ),
    Operation("DEL of 3", send(f"DEL {repeat('cached:$key#', 3)}", INTEGER)),
    Operation("SETBIT in a hot bitmap", send("SETBIT active 1$key 1", INTEGER)),
    Operation(
        "PFCOUNT of 2", send("PFCOUNT visitors:$group1 visitors:$group2", INTEGER), data=[VISITORS]
    ),
    # Hashes.
    Operation("HGETALL of 5", send("HGETALL user:$key", bulks(10)), data=[USERS]),
    Operation("HINCRBY in a hot hash", send("HINCRBY views page:$key 1", INTEGER)),
    # Lists.
    Operation(
        "LPUSH, then BRPOP on three lists",
        send(f"LPUSH queue:default {VALUE}", INTEGER),
        send("BRPOP queue:mail queue:default queue:low 0", bulks(2)),
    ),
    Operation(
        "LPUSH for 16 workers that block on three lists",
        send(f"LPUSH tasks:default {VALUE}", INTEGER),
        consumers=Consumers(
            16,
            encode(["BRPOP", "tasks:urgent", "tasks:default", "tasks:low", 0]),
            re.compile(bulks(2)),
            is_subscriber=False,
        ),
    ),
    Operation(
        "LMOVE from a list of 100,000, and back",
        send("LMOVE backlog working RIGHT LEFT", BULK),
        send("LMOVE working backlog RIGHT LEFT", BULK),
        data=[BACKLOG],
    ),
    # Sets and sorted sets.
    Operation(
        "SINTER of 20 members with 100,000",
        send("SINTER friends:$group customers", bulks(20)),
        data=[FRIENDS, CUSTOMERS],
    ),
    Operation(
        "SUNIONSTORE of 20 members and 20",
        send("SUNIONSTORE circle:$key friends:$group1 friends:$group2", integer(20)),
        data=[FRIENDS],
    ),
    Operation(
        "ZADD among 100,000, then ZREVRANGE of 10",
        send("ZADD board $key user:$member", integer(0)),
        send("ZREVRANGE board 0 9 WITHSCORES", bulks(20)),
        data=[BOARD],
        size=LARGE,
    ),
    Operation(
        "ZINTERSTORE of 20 members with 100,000",
        send("ZINTERSTORE ranking:$key 2 friends:$group board", integer(20)),
        data=[FRIENDS, BOARD],
    ),
    Operation(
        "GEOSEARCH",
        send("GEOSEARCH shops:$group FROMLONLAT 13.4 52.5 BYRADIUS 1 km ASC COUNT 5", bulks(5)),
        data=[SHOPS],
    ),
    # Streams.
    Operation(
        "XADD, XREADGROUP and XACK on a hot stream",
        send(f"XADD orders MAXLEN ~ 10000 * order {VALUE}", BULK),
        send(
            "XREADGROUP GROUP workers worker:$client COUNT 1 STREAMS orders >",
            array(array(BULK, array(array(capture("id"), bulks(2))))),
        ),
        send("XACK orders workers @id", ONE),
        data=[ORDERS],
    ),
    Operation(
        "XREAD of 2 streams",
        send("XREAD COUNT 1 STREAMS log:$group1 log:$group2 0 0", array(_STREAM, _STREAM)),
        data=[LOGS],
    ),
    # Messages.
    Operation("PUBLISH", send(f"PUBLISH room:$key {VALUE}", integer(0))),
    Operation(
        "PUBLISH to a subscriber",
        send(f"PUBLISH news {VALUE}", INTEGER),
        consumers=Consumers(
            1, encode(["SUBSCRIBE", "news"]), re.compile(bulks(3)), is_subscriber=True
        ),
    ),
    # Pipelines.
    Operation(
        "pipeline of 10 GETs",
        send(repeat("GET session:$key#", 10, ";"), *[BULK] * 10),
        data=[SESSIONS],
    ),
    Operation(
        "pipeline of 10 SETs", send(repeat(f"SET session:$key# {VALUE}", 10, ";"), *[OK] * 10)
    ),
    Operation(
        "pipeline that stores a job and enqueues it",
        send(f"HSET mail:$serial data {VALUE}; LPUSH mails $serial", ONE, INTEGER),
    ),
    # Transactions.
    Operation(
        "MULTI with INCR and EXPIRE of one key",
        transact("INCR rate:$key; EXPIRE rate:$key 600", INTEGER, ONE),
    ),
    Operation(
        "MULTI that enqueues a job: two hot keys and one cold",
        transact(
            f"SADD queues jobs; HSET job:$serial data {VALUE}; LPUSH jobs $serial",
            *(INTEGER, ONE, INTEGER),
        ),
    ),
    Operation(
        "WATCH, GET, then MULTI on two keys",
        send("WATCH cart:$client:$group", OK),
        send("GET cart:$client:$group", rb"(?:%s|\$-1\r\n)" % BULK),
        transact(f"SET cart:$client:$group {VALUE}; INCR sold:$key", OK, INTEGER),
    ),
    # Scripts and functions.
    Operation(
        "script: rate limiter",
        send(f"{LIMIT.call} 1 limit:$key 600000 100", INTEGER),
        data=[LIMIT.data],
    ),
    Operation(
        "SET NX, then a script that unlocks",
        send("SET lock:$serial $client NX PX 30000", OK),
        send(f"{RELEASE.call} 1 lock:$serial $client", ONE),
        data=[RELEASE.data],
    ),
    Operation(
        "script: ZINCRBY among 100,000 members, and an HSET",
        send(f"{SCORE.call} 2 board player:$key user:$member", BULK),
        data=[SCORE.data, BOARD],
        size=LARGE,
    ),
    Operation(
        "script with undeclared keys: takes one of 100,000 jobs",
        send(f"{ROTATE.call} 1 backlog bull:", BULK),
        data=[ROTATE.data, BACKLOG],
    ),
    Operation(
        "function: transfer between two cold keys",
        send("FCALL transfer 2 account:$key1 account:$key2 5", ONE),
        data=[BANK],
    ),
)


def list_small_changes(size: int) -> list[Operation]:
    """Return operations that change one element of a key of ``size`` elements, and a cold key."""
    board, backlog, members = (f"{name}:{size}" for name in ("board", "backlog", "members"))
    jobs = store(f"RPUSH {backlog}", "#", size)
    return [
        Operation(
            "by size: script with ZINCRBY and HSET",
            send(f"{SCORE.call} 2 {board} player:$key user:$member", BULK),
            data=[SCORE.data, store(f"ZADD {board}", "# user:#", size)],
            size=size,
        ),
        Operation(
            "by size: script that takes a job from a list",
            send(f"{ROTATE.call} 1 {backlog} bull:", BULK),
            data=[ROTATE.data, jobs],
        ),
        Operation(
            "by size: MULTI with SADD, SREM and SET",
            transact(
                f"SADD {members} $serial; SREM {members} $serial; SET seen:$key 1", ONE, ONE, OK
            ),
            data=[store(f"SADD {members}", "user:#", size)],
        ),
    ]
