"""Operations that take a client one round trip."""

from __future__ import annotations

from typing import Final

from bench.cost import catalogue
from bench.cost.catalogue import LIMIT, SESSIONS, VALUE, Script, repeat
from bench.cost.operation import BULK, INTEGER, OK, Data, Operation, send, transact

TRANSFER: Final = Script(
    "if tonumber(redis.call('GET', KEYS[1]) or 0) > 1e9 then return 0 end "
    "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"
)
_COMMON: Final = {each.name: each for each in catalogue.OPERATIONS}


def _make_pipeline(
    count: int, what: str, text: str, replies: list[bytes], *data: Data
) -> Operation:
    trip = send(repeat(text, count, ";"), *replies * count)
    return Operation(f"pipeline of {count} {what}", trip, data=data)


_SET: Final = f"SET session:$key# {VALUE}"
_LIMIT: Final = f"{LIMIT.call} 1 limit:$key# 600000 100"
_ANNOUNCE: Final = f"{_SET}; PUBLISH room:$key# changed"

SINGLE_KEYS: Final = (_COMMON["GET"], _COMMON["SET EX"])
PIPELINES: Final = (
    _make_pipeline(100, "GETs", "GET session:$key#", [BULK], SESSIONS),
    _make_pipeline(20, "SETs", _SET, [OK]),
    _make_pipeline(20, "one-key scripts", _LIMIT, [INTEGER], LIMIT.data),
    _make_pipeline(100, "one-key scripts", _LIMIT, [INTEGER], LIMIT.data),
    _make_pipeline(10, "times SET and PUBLISH", _ANNOUNCE, [OK, INTEGER]),
    _make_pipeline(50, "times SET and PUBLISH", _ANNOUNCE, [OK, INTEGER]),
    _COMMON["pipeline that stores a job and enqueues it"],
)
ATOMIC_REQUESTS: Final = (
    _COMMON["MGET of 10"],
    Operation("EXISTS of 3", send(f"EXISTS {repeat('session:$key#', 3)}", INTEGER)),
    _COMMON["XREAD of 2 streams"],
    _COMMON["PFCOUNT of 2"],
    _COMMON["SINTER of 20 members with 100,000"],
    Operation("MSET of 10", send(f"MSET {repeat(f'session:$key# {VALUE}', 10)}", OK)),
    _COMMON["DEL of 3"],
    Operation("COPY", send("COPY session:$key1 copy:$key2 REPLACE", INTEGER), data=[SESSIONS]),
    _COMMON["SUNIONSTORE of 20 members and 20"],
    Operation(
        "MULTI on two cold keys", transact("INCR sent:$key1; INCR got:$key2", INTEGER, INTEGER)
    ),
    _COMMON["MULTI that enqueues a job: two hot keys and one cold"],
    Operation(
        "script on two cold keys",
        send(f"{TRANSFER.call} 2 sent:$key1 got:$key2", INTEGER),
        data=[TRANSFER.data],
    ),
    _COMMON["function: transfer between two cold keys"],
    _COMMON["script: ZINCRBY among 100,000 members, and an HSET"],
    _COMMON["script with undeclared keys: takes one of 100,000 jobs"],
)
OPERATIONS: Final = SINGLE_KEYS + PIPELINES + ATOMIC_REQUESTS
