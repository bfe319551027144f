"""The cursor over the arguments of a request."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol.resp import ReplyError


def cursor(arguments: bytes) -> ArgumentCursor:
    return ArgumentCursor([b"COMMAND", *arguments.split()], 1)


def test_keywords_are_in_lower_case_and_values_are_as_written() -> None:
    args = cursor(b"MaTcH\xc4 MaTcH")
    assert args.take_keyword() == b"match\xc4"
    assert args.previous() == b"MaTcH\xc4"
    assert (args.position, args.remaining()) == (2, 1)
    assert args.peek() == args.take() == b"MaTcH"
    assert args.peek() == b""
    args.expect_end()


def test_the_position_never_passes_the_end() -> None:
    assert ArgumentCursor([b"HELLO"], 2).remaining() == 0
    args = cursor(b"a b")
    args.skip(3)
    assert (args.position, args.remaining()) == (3, 0)


def test_several_values() -> None:
    args = cursor(b"a b 1 -2 03 c")
    assert args.take_many(0) == []
    assert args.take_many(2) == [b"a", b"b"]
    assert args.take_integers() == [1, -2]
    assert args.take_rest() == [b"03", b"c"]
    assert args.take_integers() == []


def test_accept_takes_only_its_keyword() -> None:
    args = cursor(b"COUNT")
    assert not args.accept(b"match")
    assert args.accept(b"count")
    assert not args.accept(b"count")


def test_flags_end_at_the_first_other_argument() -> None:
    args = cursor(b"NX ch nx 1 xx")
    assert args.take_flags({b"nx": 1, b"xx": 2, b"ch": 4}) == 5
    assert args.take() == b"1"


def test_take_choice_can_return_false() -> None:
    assert cursor(b"RIGHT").take_choice({b"left": True, b"right": False}) is False


@pytest.mark.parametrize(
    ("arguments", "step", "error"),
    [
        (b"", lambda args: args.take(), SYNTAX_ERROR),
        (b"", lambda args: args.take(b"ERR own"), b"ERR own"),
        (b"", lambda args: args.take_keyword(), SYNTAX_ERROR),
        (b"a", lambda args: args.take_many(2), SYNTAX_ERROR),
        (b"a", lambda args: args.take_many(1 << 64, b"ERR own"), b"ERR own"),
        (b"a", lambda args: args.take_choice({b"b": 1}, b"ERR own"), b"ERR own"),
        (b"", lambda args: args.take_choice({b"b": 1}, b"ERR own"), SYNTAX_ERROR),
        (b"a", lambda args: args.expect(b"b"), SYNTAX_ERROR),
        (b"", lambda args: args.expect(b"b", b"ERR own"), b"ERR own"),
        (b"a", lambda args: args.expect_end(), SYNTAX_ERROR),
    ],
)
def test_errors(arguments: bytes, step: Callable[[ArgumentCursor], object], error: bytes) -> None:
    with pytest.raises(ReplyError) as raised:
        step(cursor(arguments))
    assert raised.value.text == error
