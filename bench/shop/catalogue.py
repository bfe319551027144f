"""The shop's data and requests, in the templates of :mod:`bench.cost.operation`.

No key has a hash tag. `$user` is uniformly distributed, while `$product` favors a few popular ones.
A stored value begins with the number of its key, so that a reply for the wrong key is noticed.
"""

from __future__ import annotations

import functools
import random
import re
from collections.abc import Callable, Iterator, Sequence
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
VALUE: Final = rb"\$\d+\r\n(\d{%d})-*\r\n" % DIGITS
"""The pattern of a stored value. Its group must match the number of the key."""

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


class RequestKind(NamedTuple):
    """A share of the traffic, its commands, and the pattern of the reply to each."""

    percent: int
    templates: str
    replies: Sequence[bytes]
    is_transaction: bool = False
    is_read: bool = False


MIX: Final = (
    RequestKind(35, "GET session:$user", [VALUE], is_read=True),
    RequestKind(10, "HGETALL user:$user", [array(BULK, VALUE, BULK, BULK)], is_read=True),
    RequestKind(5, "ZREVRANGE leaderboard 0 9", [bulks(10)], is_read=True),
    RequestKind(12, f"SET session:$user $user{_PADDING} EX 86400", [OK]),
    RequestKind(7, "EVAL @limiter 1 limit:$user", [INTEGER]),
    RequestKind(3, "PUBLISH room:$room @payload", [INTEGER]),
    RequestKind(
        10, f"MGET {repeat('product:$product#', 10)}", [array(*[VALUE] * 10)], is_read=True
    ),
    RequestKind(
        8,
        "GET session:$user; HGETALL cart:$user; HGET user:$user name",
        [VALUE, _CART, VALUE],
        is_read=True,
    ),
    RequestKind(
        7,
        "HSET cart:$user $position 1; EXPIRE session:$user 86400; INCR views:$product",
        [INTEGER, ONE, INTEGER],
    ),
    RequestKind(
        3,
        "DECR stock:$product; DEL cart:$user; ZINCRBY leaderboard 5 $user; "
        "LPUSH email_queue @payload",
        [rb":-\d+\r\n", INTEGER, BULK, INTEGER],
        is_transaction=True,
    ),
)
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
    """Encoded commands, their templates, and what the groups in the pattern of replies must match.

    If the request ``has_payload``, which is a job or a message, ``data`` is a format for the
    payload's serial number.
    """

    data: bytes
    kind: RequestKind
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
    for kind in MIX:
        trip = (transact if kind.is_transaction else send)(kind.templates, *kind.replies)
        names = dict(re.findall(rb"%\((([a-z]+)\d*)\)0", trip.requests))
        checked = list(_list_checked_fields(kind))
        for _ in range(users * REQUESTS_PER_USER * kind.percent // 100):
            fields = {name: sources[source]() for name, source in names.items()}
            groups = tuple(b"%0*d" % (DIGITS, fields[name]) for name in checked)
            data = trip.requests % (_CONSTANTS | fields)
            requests.append(ShopRequest(data, kind, trip, groups, b"%(payload)" in trip.requests))
    draw.shuffle(requests)
    return requests


def _list_checked_fields(kind: RequestKind) -> Iterator[bytes]:
    """Yield the field that numbers the key of each value in the replies."""
    for template, reply in zip(kind.templates.encode().split(b";"), kind.replies, strict=True):
        if VALUE in reply:
            yield from re.findall(rb":\$(\w+)", template)
