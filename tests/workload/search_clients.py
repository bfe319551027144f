"""Clients that change documents, query them, and create, alter and drop indexes."""

from __future__ import annotations

from functools import cached_property
from typing import Final

import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply
from tests.workload.clients import REFUSALS, Client, Link
from tests.workload.deployment import TAGS
from tests.workload.platform import Broken

KINDS: Final = (b"HASH", b"JSON")  # each is also the name of its index, and a part of its keys
MAX_PRICE: Final = 9
PAGES_PER_CURSOR: Final = 4
DICTIONARY: Final = b"words"
FIRST_WORDS: Final = 200  # enough for changes of the metadata to be logged as deltas
ALL_NAMES: Final[tuple[Word, ...]] = ("NOCONTENT", "LIMIT", 0, 10_000, "TIMEOUT", 0)


def make_definition(name: bytes, kind: bytes) -> list[Word]:
    """Return the request that creates an index of the documents of one kind."""
    prefixes = [tag + kind for tag in TAGS]
    root = "$." if kind == b"JSON" else ""
    fields = f"{root}price AS price NUMERIC {root}place AS place GEOSHAPE FLAT".split()
    return ["FT.CREATE", name, "ON", kind, "PREFIX", len(prefixes), *prefixes, "SCHEMA", *fields]


def make_query(index: bytes, min_price: int) -> list[Word]:
    """Return the request for the documents that cost at least so much.

    A document's place is a point at the height of its price. Odd prices are queried by place.
    """
    if min_price % 2:
        low = min_price - 0.5
        area = ("PARAMS", 2, "area", f"POLYGON((-1 {low}, 1 {low}, 0 99, -1 {low}))", "DIALECT", 3)
        return ["FT.SEARCH", index, "@place:[WITHIN $area]", *area, *ALL_NAMES]
    return ["FT.SEARCH", index, f"@price:[{min_price} +inf]", *ALL_NAMES]


def read_hits(reply: Reply) -> set[bytes]:
    """Return the keys in a reply to FT.SEARCH. Raises Broken if one is counted twice."""
    total, *keys = reply
    if not total == len(keys) == len(set(keys)):
        raise Broken(f"a query finds {total} documents: {sorted(keys)}")
    return set(keys)


def make_aggregations(index: bytes, min_price: int) -> list[list[Word]]:
    """Return requests for the same documents as groups, and as the only page of a cursor."""
    start: list[Word] = ["FT.AGGREGATE", index, f"@price:[{min_price} +inf]", "TIMEOUT", 0]
    start += ["LOAD", 1, "@__key"]
    return [
        [*start, "GROUPBY", 1, "@__key", "REDUCE", "COUNT", 0],
        [*start, "WITHCURSOR", "COUNT", 10_000],
    ]


def read_rows(reply: Reply) -> set[bytes]:
    """Return the keys in a reply to :func:`make_aggregations`. Raises Broken for a duplicate."""
    _, *rows = reply[0] if isinstance(reply[0], list) else reply
    keys = [row[1] for row in rows for _ in range(int(row[3]) if row[2:] else 1)]
    return read_hits([len(keys), *keys])


class SearchClient(Client):
    """The only writer of its documents, so it knows what its queries should find."""

    @cached_property
    def surprises(self) -> list[str]:
        """Results that contradict acknowledged writes. Only some deployments rule them out."""
        return []

    @cached_property
    def _prices(self) -> dict[bytes, int]:
        """By key; -1: deleted. A key leaves for good with its first unacknowledged write."""
        return {}

    queries = 0  # that have been answered

    async def act(self) -> None:
        actions = (self._write_document, self._query, self._change_indexes, self._change_words)
        (action,) = self._draw.choices(
            (*actions, self._read_cursor, self._transact), (10, 8, 1, 1, 1, 2)
        )
        await self._attempt(action, self._draw.choice(TAGS))

    async def _write_document(self, link: Link, tag: bytes) -> None:
        kind, price = self._draw.choice(KINDS), self._draw.randint(-1, MAX_PRICE)
        self._serial += 1
        new = b"%b%b:%b:%d" % (tag, kind, self.name.encode(), self._serial)
        key = self._draw.choice([new, *(k for k in self._prices if k.startswith(tag + kind))])
        place = f"POINT(0 {price})"
        request: tuple[Word, ...] = ("HSET", key, "price", price, "place", place)
        if price < 0:
            request = ("DEL", key) if self._serial % 2 else ("FT.DEL", kind, key)
        elif kind == b"JSON":
            request = ("JSON.SET", key, "$", f'{{"price":{price},"place":"{place}"}}')
        old = self._prices.pop(key, -1)
        (reply,) = await self._exchange(link, tag, [request])
        if not isinstance(reply, ErrorReply):
            self._prices[key] = price
        elif reply.text.startswith(REFUSALS):
            self._prices[key] = old

    async def _query(self, link: Link, tag: bytes) -> None:
        kind, min_price = self._draw.choice(KINDS), self._draw.randint(0, MAX_PRICE // 2)
        requests = [make_query(kind, min_price), *make_aggregations(kind, min_price)]
        request = requests[self.queries % len(requests)]
        (reply,) = await self._exchange(link, tag, [request])
        if isinstance(reply, ErrorReply):
            # A replica that has restarted empty knows no index.
            if self._router is not None and not reply.text.startswith((*REFUSALS, "UNCONFIRMED")):
                self.surprises.append(f"{self.name} gets {reply.text}")
            return
        self.queries += 1
        hits = read_hits(reply) if request[0] == "FT.SEARCH" else read_rows(reply)
        self._compare(link, hits, kind, min_price)

    async def _read_cursor(self, link: Link, tag: bytes) -> None:
        """Read a cursor so slowly that faults happen between its pages."""
        kind = self._draw.choice(KINDS)
        (reply,) = await self._exchange(link, tag, [["FT.SEARCH", kind, "*", "LIMIT", 0, 0]])
        if isinstance(reply, ErrorReply):
            return
        request = [*make_aggregations(kind, 0)[1][:-1], reply[0] // PAGES_PER_CURSOR + 1]
        rows: list[Reply] = []
        while True:
            (reply,) = await self._exchange(link, tag, [request])
            if isinstance(reply, ErrorReply):
                return
            (_, *page), cursor = reply
            rows += page
            if not cursor:
                break
            request = ["FT.CURSOR", "READ", kind, cursor]
            await trio.sleep(self._draw.random() * self._timeout / PAGES_PER_CURSOR)
        self._compare(link, read_rows([len(rows), *rows]), kind, 0)

    async def _transact(self, link: Link, tag: bytes) -> None:
        """Let a query find a document that exists only within the query's transaction."""
        if self._router is None:
            return
        self._serial += 1
        key = b"%bHASH:%b:%d" % (tag, self.name.encode(), self._serial)
        self._prices[key] = -1
        words: list[Word] = ["FT.DICTADD", DICTIONARY, f"word{self._serial % (2 * FIRST_WORDS)}"]
        requests: list[list[Word]] = [["MULTI"], *[words] * (self._serial % 2)]
        requests += [["HSET", key, "price", 0], make_query(b"HASH", 0), ["DEL", key], ["EXEC"]]
        *_, reply = await self._exchange(link, tag, requests)
        if not isinstance(reply, ErrorReply) and not isinstance(reply[-2], ErrorReply):
            hits = read_hits(reply[-2])
            if key not in hits:
                raise Broken(f"a query misses {key!r}, which its transaction has written")
            self._compare(link, hits - {key}, b"HASH", 0)

    def _compare(self, link: Link, hits: set[bytes], kind: bytes, min_price: int) -> None:
        """Note each difference between the keys that a query has found and this client's writes."""
        for key, price in self._prices.items():
            if (key in hits) != (kind in key and price >= min_price):
                fault = f"{'finds' if key in hits else 'misses'} {key!r}, which costs {price}"
                self.surprises.append(f"a query from {min_price} at {link.host} {fault}")
                self._deployment.platform.note(self.name, self.surprises[-1])

    async def _change_words(self, link: Link, tag: bytes) -> None:
        word = f"word{self._draw.randrange(2 * FIRST_WORDS)}"
        requests: list[list[Word]] = [
            ["FT.DICTADD", DICTIONARY, word],
            ["FT.DICTDEL", DICTIONARY, word],
            ["FT.SYNUPDATE", self._draw.choice(KINDS), self.name, word],
        ]
        await self._exchange(link, tag, [self._draw.choice(requests)])

    async def _change_indexes(self, link: Link, tag: bytes) -> None:
        kind = self._draw.choice(KINDS)
        name = kind + b":extra"
        field = ("$.price" if kind == b"JSON" else "price", "AS", f"cost{self._draw.randrange(9)}")
        requests: list[list[Word]] = [
            make_definition(name, kind),
            ["FT.ALTER", self._draw.choice([kind, name]), "SCHEMA", "ADD", *field, "NUMERIC"],
            ["FT.DROPINDEX", name],
        ]
        await self._exchange(link, tag, [self._draw.choice(requests)])
