"""How an operation is declared: its data, its requests, and the replies that it must get.

Requests are templates. Semicolons separate the requests of a pipeline, and these fields stand for
numbers, which are drawn again for each operation:

| Field | Value |
| --- | --- |
| `$key` | One of KEYS, for cold keys |
| `$group` | One of GROUPS, for collections of moderate size |
| `$member` | One of the operation's ``size``, for the elements of a large key |
| `$serial` | A number that has not been used before |
| `$client` | The number of the client |

`$key1`, `$key2` and so on are drawn independently. All numbers have seven digits, so a template is
encoded only once. The word `@name` stands for a bulk string that :func:`capture` has taken from an
earlier reply.
"""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from bench.cpu.catalogue import Request
from bench.exchanges import Consumers, Fields, RoundTrip, Routine

KEYS: Final = 10_000
GROUPS: Final = 200
DIGITS: Final = 7
ITEMS_PER_REQUEST: Final = 1000

# Patterns of replies.
OK: Final = rb"\+OK\r\n"
INTEGER: Final = rb":\d+\r\n"
BULK: Final = rb"\$\d+\r\n[^\r]*\r\n"

_FIELD: Final = re.compile(r"\$([a-z]+\d*)")
_SERIALS: Final = itertools.cycle(range(10**DIGITS))


def integer(value: int) -> bytes:
    """Return the pattern of this integer."""
    return rb":%d\r\n" % value


def array(*elements: bytes) -> bytes:
    """Return the pattern of an array with these elements."""
    return rb"\*%d\r\n" % len(elements) + b"".join(elements)


def bulks(count: int) -> bytes:
    """Return the pattern of an array of ``count`` bulk strings."""
    return rb"\*%d\r\n(?:%s){%d}" % (count, BULK, count)


def capture(name: str) -> bytes:
    """Return the pattern of a bulk string that later requests contain as `@name`."""
    return b"(?P<%s>%s)" % (name.encode(), BULK)


def send(templates: str, *replies: bytes) -> RoundTrip:
    """Return a round trip of requests, with the pattern of the reply to each."""
    requests = [text.split() for text in templates.split(";")]
    assert len(requests) == len(replies), templates
    lines = []
    for words in requests:
        lines += [f"*{len(words)}\r\n", *map(_encode_word, words)]
    return RoundTrip("".join(lines).encode(), re.compile(b"".join(replies)), len(replies))


def _encode_word(word: str) -> str:
    if word.startswith("@"):
        return f"%({word[1:]})s"
    length = len(_FIELD.sub("0" * DIGITS, word))
    text = _FIELD.sub(rf"%(\1)0{DIGITS}d", word)
    return f"${length}\r\n{text}\r\n"


def transact(templates: str, *replies: bytes) -> RoundTrip:
    """Like :func:`send`, but inside MULTI and EXEC."""
    queued = [rb"\+QUEUED\r\n"] * len(replies)
    return send(f"MULTI; {templates}; EXEC", OK, *queued, array(*replies))


@dataclass(frozen=True, slots=True)
class Data:
    """Requests that store data, or load code.

    ``head`` is sent for each of ``keys`` keys, with `$key` replaced by the key's number. It is
    followed by ``items`` copies of ``item``, with `#` replaced by the number of the copy.
    """

    head: tuple[str, ...]
    keys: int = 1
    item: str = ""
    items: int = 0

    def generate(self) -> Iterator[Request]:
        """Yield the requests. A large key gets several."""
        for key in range(self.keys):
            head = [word.replace("$key", f"{key:0{DIGITS}}").encode() for word in self.head]
            for start in range(0, max(self.items, 1), ITEMS_PER_REQUEST):
                numbers = range(start, min(start + ITEMS_PER_REQUEST, self.items))
                items = " ".join(self.item.replace("#", f"{each:0{DIGITS}}") for each in numbers)
                yield head + items.encode().split()


def store(head: str, item: str = "", items: int = 0, *, keys: int = 1) -> Data:
    """Return the :class:`Data` whose head consists of these words."""
    return Data(tuple(head.split()), keys, item, items)


class Operation:
    """Round trips that are measured as one. They must leave their ``data`` usable for others."""

    def __init__(
        self,
        name: str,
        *trips: RoundTrip,
        data: Sequence[Data] = (),
        size: int = 0,
        consumers: Consumers | None = None,
    ) -> None:
        self.name = name
        self.trips = trips
        self.data = data
        self.size = size
        self.consumers = consumers

    def make_routine(self, client: int) -> Routine:
        """Return what the client with this number repeats."""
        formats = b"".join(trip.requests for trip in self.trips)
        counts = {b"key": KEYS, b"group": GROUPS, b"member": self.size}
        names = re.findall(rb"%\(((key|group|member)\d*)\)", formats)
        drawn = {name: counts[kind] for name, kind in names}.items()
        draw = random.Random(f"{self.name} {client}").random

        def draw_fields() -> Fields:
            fields: Fields = {name: int(draw() * count) for name, count in drawn}
            fields[b"client"], fields[b"serial"] = client, next(_SERIALS)
            return fields

        return Routine(self.trips, draw_fields)
