"""The lexer's shortcuts for common tokens, compared with its pattern."""

from __future__ import annotations

from random import Random

import pytest

from sentrio.node.modules.search.query.lexer import _TOKENS, Tokens

PARTS = [
    *rb"""@ a w e _ 1 25 . - + * \ $ ' " ( ) { [ ] : | % => , inf isMissing""".split(),
    *(b" ", b" ", b"\t", b"\xc3"),
]


@pytest.mark.parametrize("dialect", [1, 2])
def test_tokens_are_those_of_the_pattern(dialect: int) -> None:
    random = Random(0)
    for _ in range(10_000):
        text = b"".join(random.choices(PARTS, k=random.randrange(12)))
        tokens = Tokens(text, dialect, {})
        for match in _TOKENS[dialect].finditer(text):
            assert tokens.kind == (match.lastgroup or match[0].decode()), text
            assert tokens.take(tokens.kind) == match[0], text
        assert tokens.kind == "end", text
