"""RedisJSON's dialect of JSONPath, and the limits on hostile paths."""

from __future__ import annotations

import json
from typing import Final

import pytest

from sentrio.modules import ReplyError
from sentrio.node.modules.json.path import compile_path, evaluation
from tests.support.clients.wire import render
from tests.support.engine.inprocess import LocalClient

SHOP: Final = {
    "items": [
        {"id": 1, "name": "Tea", "price": 4, "sale": False, "tags": ["hot"]},
        {"id": 2, "name": "Pot", "price": 20.0, "sale": True, "tags": [], "note": None},
        {"id": 3, "name": "Steam", "price": "ask", "part": {"id": 4}},
    ],
    "id": 0,
    "limit": 10,
    "pattern": "^P",
    "a-b:$c": 5,
    "it's \\": 6,
}


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("$..id", [0, 1, 2, 3, 4]),
        ("items[0].id", [1]),
        ('["items"].[ -1 ] .id', [3]),
        ("$.items[-9,9].id", [1]),
        ("$.items[::2].id", [1, 3]),
        ("$.items[-2:9].id", [2, 3]),
        ("$.items[:0]", []),
        ("$.items.0", []),
        ("$.a-b:$c", [5]),
        (r"$['it\'s \\','id']", [6, 0]),
        ("$.items[?(@.price < $.limit)].id", [1]),
        ("$.items[?@.price == 20].id", [2]),
        ("$.items[?(@.sale)].id", [1, 2]),
        ("$.items[?(@.sale == 1)].id", []),
        ("$.items[?(@.sale != true)].id", [1, 3]),
        ("$.items[?(@.note == null)].id", [2]),
        ("$.items[?(@.no == @.no)].id", []),
        ("$.items[?(@.tags == $.items[1].tags)].id", [2]),
        ("$.items[?(@.tags[?(@ == 'hot')])].id", [1]),
        ("$.items[?(@.id == 1 || @.id > 1 && @.name >= 'S')].id", [1, 3]),
        ("$.items[?((@.id == 1 || @.id > 1) && @.name < 'S')].id", [2]),
        ('$.items[?(@.name =~ "(?i)tea")].id', [1, 3]),
        ("$.items[?(@.name =~ $.pattern)].id", [2]),
        ("$.items[?(@.name =~ '(')].id", []),
        ("$[?(@ > 5.5)]", [10, 6]),
        ("$.limit[?(@ > 5)]", [10]),
    ],
)
def test_matches(path: str, expected: list[int]) -> None:
    assert compile_path(path.encode()).find_values(SHOP) == expected


@pytest.mark.parametrize(
    "path", ["", "$.", "$..", "$[", "$[01]", "$[::0]", "$[0,'a']", "$.a b", "$[?(@ = 1)]", "$['a]"]
)
def test_syntax_errors(path: str) -> None:
    with pytest.raises(ReplyError) as caught:
        compile_path(path.encode())
    assert caught.value.text.startswith(b"Error occurred on position")


@pytest.mark.parametrize(
    ("step", "expected"),
    [("|| @ == {}", [0, 7]), ("&& @ != {}", [0]), ("&& @ > 0 || @ == {0} && @ < 9", [7])],
)
def test_a_chain_may_nest_once_for_each_operand(step: str, expected: list[int]) -> None:
    chain = "(" * 1500 + "@ == 0" + "".join(f" {step.format(n + 1)})" for n in range(1500))
    assert compile_path(f"$[?{chain}]".encode()).find_values([-1, 0, 7]) == expected


HOSTILE: Final = {
    "descents": (["GET", "$" + "..*" * 12], "too many steps"),
    "unions": (["DEL", "$.deep" + "[0,0,0,0]" * 30], "too many steps"),
    "filters": (["GET", "$" + "..[?($" * 8 + ")]" * 8], "too many steps"),
    "repeated value": (["GET", "$[" + "'text'," * 999 + "'text']"], "too many steps"),
    "repeated path": (["GET", *["$.text"] * 999], "too many steps"),
    "parentheses": (["GET", "$[?" + "(@||" * 9999], "nested more than"),
    "length": (["GET", "$" + ".a" * 50_000], "longer than"),
    "backtracking": (["GET", "$[?(@ =~ '(a+)+b')]"], "'[]'"),
    "program": (["GET", "$[?(@ =~ '(a{999}){999}')]"], "too large"),
    "copies": (["ARRAPPEND", "$..*", json.dumps("x" * 1_000_000)], "would exceed"),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_hostile_path(client: LocalClient, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(evaluation, "BASE_STEPS", 1000)  # saves time unless it is compiled
    text = b'{"deep":%b%b,"text":"%b"}' % (b"[" * 40, b"]" * 40, b"a" * 8000)
    (command, *words), expected = HOSTILE[name]
    client("JSON.SET", "k", "$", text)
    assert expected in render(client(f"JSON.{command}", "k", *words))
    assert client("JSON.GET", "k") == text


def test_the_limit_grows_with_the_document() -> None:
    numbers = [0] * (evaluation.BASE_STEPS + 1)
    assert compile_path(b"$[*]").find_values(numbers) == numbers
