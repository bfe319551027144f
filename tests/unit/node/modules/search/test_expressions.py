"""The language of APPLY and FILTER."""

from __future__ import annotations

import random
from contextlib import suppress
from datetime import UTC, datetime
from functools import reduce
from math import inf
from types import SimpleNamespace
from typing import cast

import pytest

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.columnar.arrays import make_partial_array
from sentrio.node.modules.search.expressions import arithmetic, compile_expression, evaluation
from sentrio.node.modules.search.expressions.admission import _evaluate, admits
from sentrio.node.modules.search.expressions.operations import _SIGNATURES, COMPARISONS, FUNCTIONS
from sentrio.node.modules.search.expressions.text_kernels import TEXT_KERNELS
from sentrio.node.modules.search.expressions.values import Value

ROW: dict[bytes, Value] = {b"n": 7.0, b"s": b"Hello", b"t": 1517417144.0, b"a": (b"x", 1.0)}
VALUES = {
    "1 + 2 * 3 - 4 / 2": 5,
    "2 ^ 3 ^ 2": 512,
    "@n-1 - -1": 7,
    "-7 % 4": -3,
    "-1 / 0": -inf,
    "10 ^ 999": inf,
    "'2' * $p": 6,
    "1 || 0 && 0": 1,
    "0 && @missing": 0,
    "!(@n >= 8) && !''": 1,
    "'10' < '9' && '10' > 9 && NULL < -inf": 1,
    "@s != 1": 1,
    "case(exists(@missing), @missing, 'it\\'s')": b"it's",
    "floor(log2(9)) + CEIL(sqrt(2)) + abs(-1) + exp(log(1))": 7,
    "format('%s %s%% %s', upper(@s), 1 / 3, lower(1))": b"HELLO 0.333333333333% (null)",
    "substr(@s, -4, 2)": b"el",
    "contains('aaaa', 'aa') + contains(@s, '')": 9,
    "startswith(@s, 'He') + strlen(to_str(@n)) + to_number('1e1')": 12,
    "split('a, b;;c', ',;')": (b"a", b"b", b"c"),
    "timefmt(@t)": b"2018-01-31T16:45:44Z",
    "parsetime(timefmt(@t), '%FT%TZ') - @t": 0,
    "timefmt(parsetime('31 01', '%d %m'))": b"1900-01-31T00:00:00Z",
    "timefmt(month(@t))": b"2018-01-01T00:00:00Z",
    "minute(@t) - hour(@t)": 45 * 60,
    "format('%s %s %s', dayofweek(@t), dayofyear(@t), monthofyear(@t))": b"3 30 0",
    "year(-1)": None,
    "floor(geodistance('13.361389,38.115556', 15.087269, 37.502669))": 166274,
}
ERRORS = {
    "": "Syntax error at offset 0",
    "1 2": "Syntax error at offset 2",
    "n": "Unknown symbol 'n'",
    "f(1)": "Unknown function name 'f'",
    "abs()": "number of arguments",
    "$q": "No such parameter",
    "@missing": "consider using EXISTS",
    "@s + 1": "Could not convert",
    "format('%s')": "Not enough arguments",
    "matched_terms()": "MATCHED_TERMS is not supported",
    "1+(" * 100: "nested",
    "1+" * 5000: "tokens",
    f"contains('{'a' * 2000}', '{'a' * 1000}')": "Too many occurrences",
}


def evaluate_rows(text: str, rows: list[dict[bytes, Value]]) -> list[Value]:
    expression = compile_expression(text.encode(), {b"p": b"3"})
    columns = {
        name: make_partial_array([row.get(name) for row in rows]) for name in expression.properties
    }
    budget = SimpleNamespace(charge=lambda _: None, check_timeout=lambda: None)
    return evaluation.evaluate(expression, columns, len(rows), cast("Budget", budget)).to_list()


def evaluate(text: str) -> Value:
    return evaluate_rows(text, [ROW])[0]


@pytest.mark.filterwarnings("error::DeprecationWarning")
@pytest.mark.parametrize("text", VALUES)
def test_values(text: str) -> None:
    assert evaluate(text) == VALUES[text]


@pytest.mark.parametrize("text", ERRORS, ids=list(ERRORS.values()))
def test_errors(text: str) -> None:
    with pytest.raises(ReplyError, match=ERRORS[text]):
        evaluate(text)


@pytest.mark.parametrize("template", ["{} || {}", "({} || {})", "({} + ({}))"])
def test_a_long_chain_is_not_too_deep(template: str) -> None:
    text = reduce(template.format, [f"@n == {number}" for number in range(1000)])
    assert evaluate_rows(text, [{b"n": 999.0}, {b"n": -1.0}]) == [1, 0]
    assert admits(compile_expression(text.encode(), {}), {b"n": 999.0})


def make_expression(rng: random.Random, depth: int) -> str:
    if depth == 0 or rng.random() < 0.3:
        atoms = (
            "@n @s @t @a @x $p NULL 0 -1.5 1e308 -inf (0/0) '' '%s' '%Y%Y' '%' '1,2' 'é\0' -6e10"
        )
        return rng.choice(atoms.split())
    operands = [make_expression(rng, depth - 1) for _ in range(rng.choice([1, 1, 2, 2, 3]))]
    if rng.random() < 0.3:
        return (
            rng.choice([*COMPARISONS, *arithmetic.OPERATORS, b"&&", b"||"]).decode().join(operands)
        )
    return f"{rng.choice(list(_SIGNATURES)).decode()}({','.join(operands)})"


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("count", [2000, pytest.param(200_000, marks=pytest.mark.long)])
def test_any_text_gives_a_value_or_an_error(count: int) -> None:
    rng = random.Random(count)
    for _ in range(count):
        text = make_expression(rng, rng.randint(1, 3))
        at = rng.randrange(len(text))
        for variant in (text, text[:at] + chr(rng.randrange(130)) + text[at + 1 :]):
            with suppress(ReplyError):
                assert isinstance(evaluate(variant), bytes | float | tuple | None)


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
def test_many_rows_at_once_equal_single_documents() -> None:
    rng, compared = random.Random(1), 0
    numbers: list[Value] = [0.0, -1.5, 7.0, 1517417144.0, inf]
    values: list[Value] = [*numbers, b"", b"7", b"a,b", (b"x", 1.0)]
    for _ in range(2000):
        text = make_expression(rng, rng.randint(1, 3))
        choices = {b"n": numbers, b"t": numbers, b"s": values[5:8], b"a": values, b"x": values}
        rows = [{name: rng.choice(each) for name, each in choices.items()} for _ in range(5)]
        try:
            root = compile_expression(text.encode(), {b"p": b"3"}).root
            expected = [_evaluate(root, row) for row in rows]
        except ReplyError:
            with pytest.raises(ReplyError):
                evaluate_rows(text, rows)
        else:
            # Compare the texts, because NaN differs from itself.
            assert repr(evaluate_rows(text, rows)) == repr(expected), text
            compared += 1
    assert compared > 500


def test_parts_of_dates_agree_with_the_calendar() -> None:
    times = [0, 951782400, 253402300799, *random.Random(0).sample(range(1 << 32), 200)]
    text = "format('%s %s %s %s %s %s', year(@t), monthofyear(@t) + 1, dayofmonth(@t), "
    text += "dayofweek(@t), dayofyear(@t) + 1, @t - day(@t) - (@t - hour(@t)))"
    found = evaluate_rows(text, [{b"t": float(each)} for each in times])
    for line, date in zip(
        found, (datetime.fromtimestamp(each, UTC) for each in times), strict=True
    ):
        parts = (*map(int, date.strftime("%Y %m %d %w %j").split()), 3600 * date.hour)
        assert line == b"%d %d %d %d %d %d" % parts


@pytest.mark.parametrize(
    ("text", "is_admitted"),
    [
        ("@n > 1 || @gone > 1", True),
        ("@gone > 1 || @n > 1", True),
        ("1 < @gone || @n > 1", True),
        ("(@gone == 1 && @n == 7) || (@n == 7 && @s == 'Hello')", True),
        ("@gone || @n", True),
        ("!(@gone && @n)", True),
        ("!(@gone == 'x')", True),
        ("!exists(@gone)", True),
        ("case(@gone > 1, 0, 1)", True),
        ("@gone != 1", False),
        ("@gone < 1", False),
        ("@gone == @gone", False),
        ("@gone", False),
        ("!@gone", False),
        ("@gone + 1 > 0 || @n", False),
        ("startswith(@gone, 'x') || @n", False),
        ("@s > 1 || @n", False),
    ],
)
def test_the_filter_of_an_index_with_missing_fields(text: str, is_admitted: bool) -> None:
    assert admits(compile_expression(text.encode(), {}), ROW) == is_admitted


def test_text_kernels_equal_their_functions() -> None:
    texts = [b"", b"a", b"aB\xff", b"Hello, world"]
    numbers = (-1e30, -5.0, -1.5, 0.0, 1.0, 3.0, 1e30)
    cases: dict[bytes, list[tuple[Value, ...]]] = {
        b"substr": [(offset, length) for offset in numbers for length in numbers],
        b"startswith": [(b"",), (b"a",)],
    }
    for name, kernel in TEXT_KERNELS.items():
        for constants in cases.get(name, [()]):
            expected = [FUNCTIONS[name](text, *constants) for text in texts]
            assert kernel(texts, *constants).to_list() == expected
