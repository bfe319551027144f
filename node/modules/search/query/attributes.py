"""Parses the attributes of a condition, as in ``(a b)=>{$weight: 2; $slop: 1}``."""

from __future__ import annotations

from typing import Final

from sentrio.node.module_api import ReplyError, parse_float, parse_integer
from sentrio.node.modules.search.query.lexer import Tokens
from sentrio.node.modules.search.query.nodes import Intersection, Node, Similarity, TextMatch
from sentrio.node.modules.search.schema import MAX_WEIGHT

_BOOLEANS: Final = {b"true": True, b"1": True, b"false": False, b"0": False}


def take_attributes(tokens: Tokens, node: Node | None) -> None:
    """Parse any attribute lists, and apply them to ``node``, which is None for a stop word."""
    while tokens.accept("=>"):
        tokens.take("{")
        while tokens.kind != "}":
            name = tokens.take("parameter")[1:].lower()
            tokens.take(":")
            value = tokens.take_value()
            if node is not None:
                set_attribute(node, name, value)
            if not tokens.accept(";"):
                break
        tokens.take("}")


def set_attribute(node: Node, name: bytes, value: bytes) -> None:
    """Apply an attribute, whose name is in lower case. Raises ReplyError."""
    if name == b"weight":
        weight = parse_float(value)
        if weight is None or not 0 <= weight <= MAX_WEIGHT:
            raise _reject(name, value)
        node.weight = weight
    elif name in (b"slop", b"inorder"):
        _set_proximity(node, name, value)
    elif name == b"phonetic":
        _set_phonetic(node, name, value)
    elif isinstance(node, Similarity):
        _set_vector_attribute(node, name, value)
    else:
        raise ReplyError(b"Invalid attribute %b" % name)


def _set_proximity(node: Node, name: bytes, value: bytes) -> None:
    number = parse_integer(value) if name == b"slop" else _BOOLEANS.get(value.lower())
    if number is None or number < -1:
        raise _reject(name, value)
    if type(node) is Intersection:
        if name == b"slop":
            node.slop = number
        else:
            node.in_order = bool(number)


def _set_phonetic(node: Node, name: bytes, value: bytes) -> None:
    """Keep or drop a word's phonetic code. As in Redis, a group's words do not inherit this."""
    is_enabled = _BOOLEANS.get(value.lower())
    if is_enabled is None:
        raise _reject(name, value)
    if isinstance(node, TextMatch) and node.is_expanded:
        if node.sound is None:
            raise ReplyError("field does not support phonetics")
        if not is_enabled:
            node.sound = b""


def _set_vector_attribute(node: Similarity, name: bytes, value: bytes) -> None:
    if name != b"yield_distance_as":
        node.attributes[name.decode("latin-1")] = value
    elif node.alias:
        raise ReplyError(
            b"Distance field was specified twice for vector query: %b and %b" % (node.alias, value)
        )
    else:
        node.alias = value


def _reject(name: bytes, value: bytes) -> ReplyError:
    return ReplyError(b"Invalid value (%b) for `%b`" % (value, name))
