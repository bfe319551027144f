"""Requests of all command families, drawn from the tables of `tests/differential/families`.

Every request of these tables that reads or writes keys takes part, so a new family joins the
workload with its table. The keys get a hash tag, which keeps each request in one slot.
"""

from __future__ import annotations

import random
from functools import cache
from typing import Final, NamedTuple

from hypothesis.control import BuildContext
from hypothesis.internal.conjecture.data import ConjectureData
from hypothesis.internal.conjecture.providers import HypothesisProvider

from sentrio.node.engine.command import BLOCKING, READONLY, WRITE, Command
from sentrio.node.engine.engine import Engine
from tests.differential.families import FAMILIES, NEWER_FAMILIES, lists, strings
from tests.differential.grammar import PROLOGUE, among, counts, optional, some, values
from tests.differential.grammar import Command as Line
from tests.support.engine.inprocess import LocalServer
from tests.workload import documents, filters, series

_HOW_MANY: Final = optional(among(b"COUNT", b"EXACTLY"), counts, among(b"OBO", b"BULK"))
_TITLE: Final = among(b"tea", b"Tea", b"teapot")
# Commands that have no table, since the servers that tests compare with do not know them.
UNCOMPARED: Final = [
    Line("RPUSH", lists.key, some(values), weight=3),
    Line("LMOVEM", lists.key, lists.key, lists.end, lists.end, _HOW_MANY, weight=2),
    Line("BLMOVEM", lists.key, lists.key, lists.end, lists.end, b"0.05", _HOW_MANY),
    Line("SET", strings.key, among(b"a", b"b")),
    Line("DELIFEQ", strings.key, among(b"a", b"b")),
    Line("FT.SUGADD", b"titles", _TITLE, counts, optional(b"INCR"), optional(b"PAYLOAD", values)),
    Line("FT.SUGDEL", b"titles", _TITLE),
    Line("FT.SUGGET", b"titles", _TITLE, optional(b"FUZZY"), b"WITHSCORES", b"WITHPAYLOADS"),
]
TABLES: Final = {
    **FAMILIES,
    **NEWER_FAMILIES,
    "filters": filters.COMMANDS,
    "json": documents.COMMANDS,
    "series": series.COMMANDS,
    "uncompared": UNCOMPARED,
}
VARIANTS: Final = 32
"""Requests of each line of a table. They are cached: drawing one is slower than running it."""
VARIANTS_PER_RUN: Final = 4
FAVOURITES: Final = 3


class Request(NamedTuple):
    """A request, the keys among its words, and whether it may block."""

    argv: list[bytes]
    keys: list[bytes]
    may_block: bool


class Template(NamedTuple):
    """A request whose keys, at ``positions``, have no hash tag yet."""

    argv: list[bytes]
    positions: list[int]
    command: Command

    def fill(self, tag: bytes) -> Request:
        """Return the request for the keys with this hash tag."""
        argv = [tag + word if at in self.positions else word for at, word in enumerate(self.argv)]
        keys = [argv[at] for at in self.positions]
        return Request(argv, keys, bool(self.command.flags & BLOCKING))

    @property
    def may_store_negative_zero(self) -> bool:
        """Whether the request may give a member of a sorted set the score -0."""
        if self.command.name in (b"zunionstore", b"zinterstore"):
            return b"WEIGHTS" in map(bytes.upper, self.argv)
        return self.command.name in (b"zadd", b"zincrby") and b"-0" in self.argv


class _Provider(HypothesisProvider):
    """Draws without the constants of imported modules, which differ from one process to another."""

    def _maybe_draw_constant(self, *_: object, **__: object) -> None:
        return None


@cache
def get_engine() -> Engine:
    """Return an engine, for the declarations of its commands."""
    with LocalServer() as server:
        return server.engine


def _make_template(argv: list[bytes]) -> Template | None:
    """Return None unless the request reads or writes keys."""
    command = get_engine().table.find(argv)
    if not isinstance(command, Command) or not command.flags & (READONLY | WRITE):
        return None
    if command.name == b"migrate":
        return None  # it needs another server; the operator sends it
    try:
        positions = command.key_positions(argv) if command.accepts(len(argv)) else []
    except ValueError:
        return None
    return Template(argv, positions, command) if positions else None


@cache
def find_template(family: str, line: int, variant: int) -> Template | None:
    """Return a request of a line of a table, the same each time, or None if it has no keys."""
    data = ConjectureData(random=random.Random(f"{family} {line} {variant}"), provider=_Provider)
    with BuildContext(data, wrapped_test=find_template):
        return _make_template(data.draw(TABLES[family][line].argv))


class Requests:
    """Draws requests. Most are of a few families, so that their commands meet each other.

    ``avoids_negative_zero`` is for tests that compare digests. As in Redis 8.8.0, a score of -0
    becomes 0 when a small sorted set is loaded, which changes the digest.
    """

    def __init__(self, draw: random.Random, *, avoids_negative_zero: bool = False) -> None:
        self._draw = draw
        self._avoids_negative_zero = avoids_negative_zero
        self._favourites = draw.sample(sorted(TABLES), FAVOURITES)
        self._variants = draw.sample(range(VARIANTS), VARIANTS_PER_RUN)
        get_engine()  # now, since real servers do not wait for it

    def draw(self, tag: bytes, count: int) -> list[Request]:
        """Return about ``count`` requests of one family, for keys with a hash tag."""
        draw = self._draw
        while True:
            family = draw.choice(self._favourites if draw.random() < 0.7 else sorted(TABLES))
            weights = [command.weight for command in TABLES[family]]
            lines = draw.choices(range(len(weights)), weights, k=count)
            found = [find_template(family, line, draw.choice(self._variants)) for line in lines]
            if draw.random() < 0.1:
                found.insert(0, _make_template(draw.choice(PROLOGUE)))
            if self._avoids_negative_zero:
                found = [each for each in found if each and not each.may_store_negative_zero]
            if any(found):
                return [template.fill(tag) for template in found if template is not None]
