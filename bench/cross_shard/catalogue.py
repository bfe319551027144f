"""Operations that take a client one round trip, and the targets for their latencies."""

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

# Each operation has the most round trips that it should take, or None if it has no target.
SINGLE_KEYS: Final[dict[Operation, float | None]] = {_COMMON["GET"]: None, _COMMON["SET EX"]: None}
PIPELINES: Final[dict[Operation, float | None]] = {
    _make_pipeline(100, "GETs", "GET session:$key#", [BULK], SESSIONS): 4.5,
    _make_pipeline(20, "SETs", _SET, [OK]): 6,
    _make_pipeline(20, "one-key scripts", _LIMIT, [INTEGER], LIMIT.data): 8,
    _make_pipeline(100, "one-key scripts", _LIMIT, [INTEGER], LIMIT.data): 8,
    _make_pipeline(10, "times SET and PUBLISH", _ANNOUNCE, [OK, INTEGER]): 8,
    _make_pipeline(50, "times SET and PUBLISH", _ANNOUNCE, [OK, INTEGER]): 8,
    _COMMON["pipeline that stores a job and enqueues it"]: 6,
}
ATOMIC_REQUESTS: Final[dict[Operation, float | None]] = {
    _COMMON["MGET of 10"]: 3.5,
    Operation("EXISTS of 3", send(f"EXISTS {repeat('session:$key#', 3)}", INTEGER)): 3.5,
    _COMMON["XREAD of 2 streams"]: None,
    _COMMON["PFCOUNT of 2"]: None,
    _COMMON["SINTER of 20 members with 100,000"]: None,
    Operation("MSET of 10", send(f"MSET {repeat(f'session:$key# {VALUE}', 10)}", OK)): 5,
    _COMMON["DEL of 3"]: 5,
    Operation("COPY", send("COPY session:$key1 copy:$key2 REPLACE", INTEGER), data=[SESSIONS]): 5,
    _COMMON["SUNIONSTORE of 20 members and 20"]: 5,
    Operation(
        "MULTI on two cold keys", transact("INCR sent:$key1; INCR got:$key2", INTEGER, INTEGER)
    ): 5,
    _COMMON["MULTI that enqueues a job: two hot keys and one cold"]: 5,
    Operation(
        "script on two cold keys",
        send(f"{TRANSFER.call} 2 sent:$key1 got:$key2", INTEGER),
        data=[TRANSFER.data],
    ): 8,
    _COMMON["function: transfer between two cold keys"]: 8,
    _COMMON["script: ZINCRBY among 100,000 members, and an HSET"]: 10,
    _COMMON["script with undeclared keys: takes one of 100,000 jobs"]: 10,
}
OPERATIONS: Final = SINGLE_KEYS | PIPELINES | ATOMIC_REQUESTS
