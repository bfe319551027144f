"""The parse tree of an expression."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from sentrio.node.modules.search.expressions.values import Value


class LiteralValue(NamedTuple):
    """A number, a string, a parameter or NULL."""

    value: Value


class Property(NamedTuple):
    """A reference to a property: ``@name``."""

    name: bytes


class Application(NamedTuple):
    """An operator or a function, and its operands, of which there is at least one."""

    name: bytes
    operands: list[Term]


Term: TypeAlias = LiteralValue | Property | Application


class Expression(NamedTuple):
    """A parsed expression: its tree, the properties that it reads, and its token count."""

    root: Term
    properties: tuple[bytes, ...]
    size: int


def split_chain(term: Term) -> tuple[LiteralValue | Property, list[Application]]:
    """Return a term's leftmost operand, and the operations on it, innermost first.

    A chain such as ``a || b || c`` nests in its first operands, too deeply for recursion.
    """
    chain = []
    while isinstance(term, Application):
        chain.append(term)
        term = term.operands[0]
    return term, chain[::-1]
