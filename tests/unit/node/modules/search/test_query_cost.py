"""The work that a query accounts for follows its result, and not the size of the index."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import pytest

from sentrio.node.modules.search import budget
from sentrio.node.modules.search.searching import command
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalServer

DOCUMENTS = 3000
SCHEMA = "$.t AS t TEXT $.g AS g TAG $.n[*] AS n NUMERIC $.p[*] AS p GEO"


def make_document(number: int) -> str:
    places = [f"0,{number / 100}", f"90,-{number / 100}"]
    name = f"user{number:04}x"
    return json.dumps({"t": name, "g": f"ü-{name}", "n": [number, -number], "p": places})


@pytest.mark.parametrize(
    "query",
    [
        *("@t:user1234*", "w'user1234?'", r"@g:{ü\-user1234*}", r"@g:{w'ü\-user1234?'}"),
        *("@n:[-1234 -1234]", "@p:[90 -12.34 9 m]"),
    ],
)
def test_one_match_among_thousands_is_cheap(
    server: LocalServer, query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client: Any = server.connect()
    assert client("FT.CREATE", "i", "ON", "JSON", "SCHEMA", *SCHEMA.split()) == OK
    for number in range(DOCUMENTS):
        client("JSON.SET", number, "$", make_document(number))
    budgets: list[budget.Budget] = []

    def make_budget(*args: Any, **options: Any) -> budget.Budget:
        budgets.append(budget.Budget(*args, **options))
        return budgets[-1]

    monkeypatch.setattr(command, "Budget", make_budget)
    options = ("NOCONTENT", "SCORER", "DOCSCORE", "DIALECT", 2)
    assert client("FT.SEARCH", "i", query, *options) == [1, b"1234"]
    assert sum(each._spent_ns for each in budgets) < 250_000


def test_prefixes_follow_every_change(server: LocalServer) -> None:
    client: Any = server.connect()
    assert client("FT.CREATE", "i", "SCHEMA", "g", "TAG", "CASESENSITIVE") == OK
    random, tags = Random(0), {}
    for _ in range(400):
        key, tag = b"%d" % random.randrange(30), bytes(random.choices(b"ab\xff", k=4))
        tags[key] = tag
        client("HSET", key, "g", tag)
        if tags.pop(key := b"%d" % random.randrange(90), None):
            client("DEL", key)
        prefix = tag[: random.randint(2, 4)]
        options = ("PARAMS", 2, "p", prefix, "NOCONTENT", "LIMIT", 0, 99, "DIALECT", 2)
        _, *keys = client("FT.SEARCH", "i", "@g:{$p*}", *options)
        assert set(keys) == {key for key, each in tags.items() if each.startswith(prefix)}


def test_any_value_of_an_array_matches(server: LocalServer) -> None:
    client: Any = server.connect()
    assert client("FT.CREATE", "i", "ON", "JSON", "SCHEMA", *SCHEMA.split()) == OK
    random = Random(0)
    arrays: dict[bytes, list[int]] = {}
    for _ in range(300):
        key = b"%d" % random.randrange(20)
        numbers = arrays[key] = random.choices(range(20), k=random.randrange(6))
        places = [f"{number % 2},{number // 2}" for number in numbers]
        client("JSON.SET", key, "$", json.dumps({"n": numbers, "p": places}))
        if arrays.pop(key := b"%d" % random.randrange(60), None) is not None:
            client("DEL", key)
        low = random.randrange(20)
        queries = {
            f"@n:[{low} {low + 2}]": {low, low + 1, low + 2},
            f"@n:[{low} +inf]": set(range(low, 20)),
            f"@p:[{low % 2} {low // 2} 1 km]": {low},
        }
        for query, wanted in queries.items():
            _, *keys = client("FT.SEARCH", "i", query, "NOCONTENT", "LIMIT", 0, 99)
            assert set(keys) == {key for key, each in arrays.items() if wanted & set(each)}
