"""The shop's data and requests, in the templates of :mod:`bench.cost.operation`.

No key has a hash tag. `$user` is uniformly distributed, while `$product` favors a few popular ones.
A stored value begins with the number of its key, so that a reply for the wrong key is noticed.
"""

from __future__ import annotations

import functools
import random
import re
from collections.abc import Callable
from typing import Final, NamedTuple

from bench.cost.catalogue import ONE, repeat
from bench.cost.operation import (
    BULK,
    DIGITS,
    INTEGER,
    OK,
    Data,
    array,
    bulks,
    send,
    store,
    transact,
)
from bench.exchanges import Consumers, Fields, RoundTrip
from tests.support.clients.wire import encode

ROOMS: Final = 4
WORKERS: Final = 4
CART_POSITIONS: Final = 8
POPULARITY_SHAPE: Final = 0.4  # of a Pareto distribution, which gives one product a quarter of all
REQUESTS_PER_USER: Final = 5  # that are drawn in advance

_PADDING: Final = "-" * (100 - DIGITS)
_LIMITER: Final = (
    b"local count = redis.call('INCR', KEYS[1]) "
    b"if count == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return count"
)
_CONSTANTS: Final[Fields] = {
    b"limiter": b"$%d\r\n%b\r\n" % (len(_LIMITER), _LIMITER),
    b"payload": b"$100\r\n%0100d\r\n",
}
_PAYLOAD: Final = rb"\$100\r\n(\d{100})\r\n"
_CART: Final = rb"(?:%b)" % b"|".join(bulks(2 * size) for size in range(CART_POSITIONS + 1))


def _value_of(field: str) -> bytes:
    """Return the pattern of a value that must begin with the number in this field."""
    return rb"\$\d+\r\n(?P<%b>\d{%d})-*\r\n" % (field.encode(), DIGITS)


# Each request has its share of the traffic, in percent.
MIX: Final[dict[RoundTrip, int]] = {
    send("GET session:$user", _value_of("user")): 35,
    send("HGETALL user:$user", array(BULK, _value_of("user"), BULK, BULK)): 10,
    send("ZREVRANGE leaderboard 0 9", bulks(10)): 5,
    send(f"SET session:$user $user{_PADDING} EX 86400", OK): 12,
    send("EVAL @limiter 1 limit:$user", INTEGER): 7,
    send("PUBLISH room:$room @payload", INTEGER): 3,
    send(
        f"MGET {repeat('product:$product#', 10)}",
        array(*(_value_of(f"product{number}") for number in range(10))),
    ): 10,
    send(
        "GET session:$user; HGETALL cart:$user; HGET user:$user name",
        _value_of("user"),
        _CART,
        rb"\$\d+\r\n(?P=user)\r\n",
    ): 8,
    send(
        "HSET cart:$user $position 1; EXPIRE session:$user 86400; INCR views:$product",
        INTEGER,
        ONE,
        INTEGER,
    ): 7,
    transact(
        "DECR stock:$product; DEL cart:$user; ZINCRBY leaderboard 5 $user; "
        "LPUSH email_queue @payload",
        rb":-\d+\r\n",
        INTEGER,
        BULK,
        INTEGER,
    ): 3,
}
CONSUMERS: Final = (
    Consumers(
        WORKERS,
        encode(["BRPOP", "email_queue", 0]),
        re.compile(array(BULK, _PAYLOAD)),
        is_subscriber=False,
    ),
    *(
        Consumers(
            1,
            encode(["SUBSCRIBE", f"room:{room:0{DIGITS}}"]),
            re.compile(array(BULK, BULK, _PAYLOAD)),
            is_subscriber=True,
        )
        for room in range(ROOMS)
    ),
)


class ShopRequest(NamedTuple):
    """Encoded commands, their template, and what the groups in its pattern of replies must match.

    If the request ``has_payload``, which is a job or a message, ``data`` is a format for the
    payload's serial number.
    """

    data: bytes
    trip: RoundTrip
    groups: tuple[bytes, ...]
    has_payload: bool


def list_data(users: int) -> list[Data]:
    """Return the data of a shop with this many users, and as many products."""
    return [
        store(f"SET session:$key $key{_PADDING}", keys=users),
        store(f"SET product:$key $key{_PADDING}", keys=users),
        store("HSET user:$key name $key email user@example.org", keys=users),
        store("ZADD leaderboard", "# #", users),
    ]


@functools.cache
def draw_requests(users: int) -> list[ShopRequest]:
    """Return a sample of the traffic. Drawing it in advance leaves the cores to the servers."""
    draw = random.Random(0)

    def draw_product() -> int:
        return min(int(draw.paretovariate(POPULARITY_SHAPE)), draw.randrange(users))

    sources: dict[bytes, Callable[[], int]] = {
        b"user": lambda: draw.randrange(users),
        b"room": lambda: draw.randrange(ROOMS),
        b"product": draw_product,
        b"position": lambda: draw_product() % CART_POSITIONS,
    }
    requests = []
    for trip, percent in MIX.items():
        names = dict(re.findall(rb"%\((([a-z]+)\d*)\)0", trip.requests))
        checked = [name.encode() for name in trip.replies.groupindex]
        for _ in range(users * REQUESTS_PER_USER * percent // 100):
            fields = {name: sources[kind]() for name, kind in names.items()}
            groups = tuple(b"%0*d" % (DIGITS, fields[name]) for name in checked)
            data = trip.requests % (_CONSTANTS | fields)
            requests.append(ShopRequest(data, trip, groups, b"%(payload)" in trip.requests))
    draw.shuffle(requests)
    return requests
