"""Reads the clauses that FT.AGGREGATE and FT.HYBRID share.

The meaning of a clause depends on PARAMS, which may come last. So the clauses are only parsed here,
and :mod:`.plan` interprets them afterwards.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct

from sentrio.node.module_api import Arguments, ReplyError
from sentrio.node.modules.search.errors import take_integer, take_list, take_value

SortKeys: TypeAlias = list[tuple[bytes, bool]]
"""The properties to sort by, each as (name, is descending)."""

MAX_CLAUSES: Final = 128
MAX_CLAUSE_WORDS: Final = 4096
MAX_LIMIT: Final = 1 << 31


class LoadClause(Struct, tag=True):
    fields: dict[bytes, bytes] | None  # the field or JSONPath for each name; None for `*`


class ExpressionClause(Struct, tag=True):
    text: bytes
    name: bytes | None  # None for FILTER
    shown: list[bytes] = []  # the properties that it returns as their JSON arrays of matches


class SortClause(Struct, tag=True):
    keys: SortKeys
    count: int  # 0 without MAX


class LimitClause(Struct, tag=True):
    offset: int
    count: int


class Reduction(Struct):
    function: bytes
    words: list[bytes]
    name: bytes


class GroupClause(Struct, tag=True):
    names: list[bytes]
    reductions: list[Reduction]


Clause: TypeAlias = LoadClause | ExpressionClause | SortClause | LimitClause | GroupClause


def take_clause(clauses: list[Clause], keyword: bytes, args: Arguments) -> bool:
    """Parse and append the clause that ``keyword`` begins. Return False for other keywords.

    Raises ReplyError if the clause is invalid.
    """
    match keyword:
        case b"load":
            clauses.append(LoadClause(None if args.accept(b"*") else _take_fields(args)))
        case b"apply":
            text = take_value(args, keyword)
            clauses.append(ExpressionClause(text, _take_alias(args, text)))
        case b"filter":
            clauses.append(ExpressionClause(take_value(args, keyword), None))
        case b"sortby":
            clauses.append(_take_sort(args))
        case b"limit":
            clauses.append(_take_limit(args))
        case b"groupby":
            clauses.append(_take_group(args))
        case _:
            return False
    _check_limit(b"The number of steps", len(clauses), MAX_CLAUSES)
    return True


def reject_unknown(word: bytes, clause: bytes) -> ReplyError:
    """Return the error for an unknown argument of a clause or command."""
    return ReplyError(b"Unknown argument `%b` for %b" % (word, clause.upper()))


def take_words(args: Arguments, clause: bytes) -> list[bytes]:
    """Take a count of at most MAX_CLAUSE_WORDS, and then that many arguments."""
    words = take_list(args, clause)
    _check_limit(b"The number of arguments of " + clause.upper(), len(words), MAX_CLAUSE_WORDS)
    return words


def _check_limit(subject: bytes, number: int, maximum: int) -> None:
    if number > maximum:
        raise ReplyError(b"%b exceeds maximum of %d" % (subject, maximum))


def _take_alias(args: Arguments, default: bytes) -> bytes:
    return take_value(args, b"as") if args.accept(b"as") else default


def _take_fields(args: Arguments) -> dict[bytes, bytes]:
    words = Arguments(take_words(args, b"load"), 0)
    fields: dict[bytes, bytes] = {}
    while words.remaining():
        path = words.take().removeprefix(b"@")
        fields.setdefault(_take_alias(words, path), path)
    return fields


def _take_sort(args: Arguments) -> SortClause:
    keys: SortKeys = []
    for word in take_words(args, b"sortby"):
        if word.startswith(b"@"):
            keys.append((word[1:], False))
        elif keys and word.lower() in (b"asc", b"desc"):
            keys[-1] = keys[-1][0], word.lower() == b"desc"
        else:
            raise ReplyError(b"MISSING ASC or DESC after sort field (%b)" % word)
    return SortClause(keys, take_integer(args, b"max") if args.accept(b"max") else 0)


def _take_limit(args: Arguments) -> LimitClause:
    offset, count = take_integer(args, b"limit"), take_integer(args, b"limit")
    if offset and not count:
        raise ReplyError("The `offset` of the LIMIT must be 0 when `num` is 0")
    _check_limit(b"LIMIT", count, MAX_LIMIT)
    _check_limit(b"OFFSET", offset, MAX_LIMIT)
    return LimitClause(offset, count)


def _take_group(args: Arguments) -> GroupClause:
    clause = GroupClause([], [])
    for word in take_words(args, b"groupby"):
        if not word.startswith(b"@"):
            raise ReplyError(
                b"Bad arguments for GROUPBY: Unknown property `%b`. Did you mean `@%b`?"
                % (word, word)
            )
        clause.names.append(word[1:])
    while args.accept(b"reduce"):
        function = take_value(args, b"reduce").upper()
        words = take_words(args, function)
        default = b"__generated_alias" + function + b",".join(word.lstrip(b"@") for word in words)
        clause.reductions.append(Reduction(function, words, _take_alias(args, default.lower())))
        _check_limit(b"The number of reducers", len(clause.reductions), MAX_CLAUSES)
    return clause
