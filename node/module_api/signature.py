"""Derives a command's parser, arity, key positions and documented syntax from its type hints."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeAlias, Union, get_args, get_origin

from sentrio.node.engine.command import KeySpec, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.module_api import parser as kinds
from sentrio.node.module_api.parser import (
    LIST,
    OPTIONAL,
    REQUIRED,
    REST,
    VARIADIC,
    Parameter,
    Parser,
    Word,
)

Key: TypeAlias = Annotated[bytes, "key"]
"""The type hint of a parameter that names a key. The argument is `bytes`."""

WORD_KINDS: Final[dict[object, int]] = {
    Key: kinds.KEY,
    bytes: kinds.BYTES,
    str: kinds.TEXT,
    int: kinds.INTEGER,
    float: kinds.FLOAT,
}
DOCUMENTED_TYPES: Final = {kinds.KEY: "key", kinds.INTEGER: "integer", kinds.FLOAT: "double"}


def make_parser(name: str, function: Callable[..., object]) -> Parser:
    """Build a parser from a function's parameters. Raises TypeError if they are unsupported."""
    declared = list(inspect.signature(function).parameters.values())
    if not declared or declared[0].annotation in (*WORD_KINDS, "Key", "bytes", "str", "int"):
        raise TypeError(f"The command {name} lacks its first parameter: add `ctx: Context`")
    namespace = getattr(inspect.unwrap(function), "__globals__", {})
    positional: list[Parameter] = []
    options: dict[bytes, Parameter] = {}
    for each in declared[1:]:
        hint = each.annotation
        try:
            # Evaluate each hint separately. `get_type_hints` evaluates all of them, including the
            # unused ones of `ctx` and the result, and fails on names imported under TYPE_CHECKING.
            parameter = _read_parameter(each, eval(hint, namespace) if type(hint) is str else hint)
            _check_order(parameter, each.kind is each.KEYWORD_ONLY, positional)
        except TypeError as error:
            raise TypeError(f"The parameter '{each.name}' of the command {name} {error}") from None
        if each.kind is each.KEYWORD_ONLY:
            options[each.name.replace("_", "").lower().encode()] = parameter
        else:
            positional.append(parameter)
    return Parser(name.encode(), positional, options)


def _read_parameter(declared: inspect.Parameter, hint: Any) -> Parameter:
    name, default = declared.name, declared.default
    is_option = declared.kind is declared.KEYWORD_ONLY
    occurrence = REQUIRED if default is declared.empty else OPTIONAL
    if declared.kind is declared.VAR_KEYWORD or (is_option and occurrence == REQUIRED):
        raise TypeError("is not a valid option: give each option a name and a default")
    if (
        get_origin(hint) in (Union, UnionType)
        and len(others := {*get_args(hint)} - {NoneType}) == 1
    ):
        hint = others.pop()
    if is_option and hint is bool:
        return Parameter(name, [], OPTIONAL, default)
    if declared.kind is declared.VAR_POSITIONAL:
        occurrence = VARIADIC
    elif occurrence == REQUIRED and hint is ArgumentCursor:
        return Parameter(name, [Word(kinds.BYTES)], REST, None)
    elif get_origin(hint) is list:
        if occurrence != REQUIRED:
            raise TypeError(f"is a list with a default: write `*{name}` for zero or more")
        occurrence, hint = LIST, get_args(hint)[0]
    is_tuple = get_origin(hint) is tuple and len(get_args(hint)) > 1
    words = [_read_word(each) for each in (get_args(hint) if is_tuple else [hint])]
    return Parameter(name, words, occurrence, default)


def _read_word(hint: Any) -> Word:
    if hint in WORD_KINDS:
        return Word(WORD_KINDS[hint])
    if get_origin(hint) is Literal and all(isinstance(each, str) for each in get_args(hint)):
        choices = {each.lower().encode(): each for each in get_args(hint)}
        if len(choices) < len(get_args(hint)):
            raise TypeError("has choices that differ only in case: make it a str")
        return Word(kinds.CHOICE, choices)
    raise TypeError("needs the type hint Key, bytes, str, int, float or a Literal of strings")


def _check_order(parameter: Parameter, is_option: bool, earlier: list[Parameter]) -> None:
    """Raise TypeError if requests would be ambiguous, or clients could not find their keys."""
    before = {each.occurrence for each in earlier}
    if before & {VARIADIC, REST} or (LIST in before and parameter.occurrence != REQUIRED):
        raise TypeError("follows one of variable length: move it, or parse both with Arguments")
    if any(word.kind == kinds.KEY for word in parameter.words):
        if is_option or parameter.occurrence == OPTIONAL or before - {REQUIRED}:
            raise TypeError("is a key without a fixed position: require it, and move it forward")


def find_arity(parser: Parser) -> int:
    """Return the arity as COMMAND reports it: the length of a request, or -n for at least n."""
    is_fixed = not parser.options and all(each.occurrence == REQUIRED for each in parser.positional)
    return parser.min_length if is_fixed else -parser.min_length


def find_keys(parser: Parser, flags: str) -> list[KeySpec]:
    """Return the specifications of all keys, each with these flags."""
    keys: list[KeySpec] = []
    index = parser.start
    for parameter in parser.positional:
        width = len(parameter.words)
        trailing = parser.min_length - index - width if parameter.occurrence == LIST else 0
        last, step = (0, 1) if parameter.occurrence == REQUIRED else (-1 - trailing, width)
        for word in parameter.words:
            if word.kind == kinds.KEY:
                keys.append(key(flags, index, last=last, step=step))
            index += 1
    return keys


def is_splittable(parser: Parser) -> bool:
    """Return whether a request can be split by key into parts that all parse, or all fail to."""
    keyed = [each for each in parser.positional if any(w.kind == kinds.KEY for w in each.words)]
    if len(keyed) != 1 or keyed[0].occurrence not in (LIST, VARIADIC):
        return False
    return all(word.kind == kinds.BYTES for word in keyed[0].words[1:])


def describe_syntax(parser: Parser) -> str:
    """Return the arguments in the notation of :mod:`sentrio.node.engine.syntax`.

    >>> def top(ctx, key: Key, count: int = 10, *, with_scores: bool = False): ...
    >>> describe_syntax(make_parser("top", top))
    'key:key [count:integer] [WITHSCORES]'
    """
    parts = []
    for parameter in parser.positional:
        text = " ".join(_describe_words(parameter))
        if parameter.occurrence in (LIST, VARIADIC, REST):
            text = f"{text} [{text} ...]"
        parts.append(text if parameter.occurrence in (REQUIRED, LIST) else f"[{text}]")
    for token, option in parser.options.items():
        parts.append(f"[{' '.join([token.decode().upper(), *_describe_words(option)])}]")
    return " ".join(parts)


def _describe_words(parameter: Parameter) -> list[str]:
    name = parameter.name.strip("_").replace("_", "-").lower()
    texts = []
    for number, word in enumerate(parameter.words, 1):
        label = name if len(parameter.words) == 1 else f"{name}-{number}"
        tokens = [f'"{choice.upper()}"' for choice in word.choices.values()]
        if len(tokens) > 1:
            texts.append(f"{label}=<{' | '.join(tokens)}>")
        else:
            texts += tokens or [f"{label}:{DOCUMENTED_TYPES.get(word.kind, 'string')}"]
    return texts
