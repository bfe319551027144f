"""FT.SUGADD, FT.SUGDEL and FT.SUGGET, after Redis's `suggest.c`."""

from __future__ import annotations

from functools import partial
from math import isnan
from typing import Final

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError, parse_float
from sentrio.node.modules.search.errors import MISSING, NOT_CONVERTIBLE, OUT_OF_BOUNDS
from sentrio.node.modules.search.registration import SUGGESTIONS
from sentrio.node.modules.search.suggestions.completion import Completion, round_to_single
from sentrio.node.modules.search.suggestions.dictionary import (
    Suggestion,
    SuggestionDictionary,
    decode_entry,
    encode_entry,
)

MAX_PREFIX_CHARACTERS: Final = 99  # below Redis's TRIE_MAX_PREFIX
MAX_PREFIX_BYTES: Final = 199
MAX_COUNT: Final = (1 << 32) - 1
DEFAULT_COUNT: Final = 5
TRIM_FACTOR: Final = 10
_FLAGS: Final = (b"fuzzy", b"withscores", b"withpayloads", b"trim", b"optimize")


def add(ctx: Context, key: bytes, string: bytes, number: bytes, args: Arguments) -> int:
    """Execute FT.SUGADD. As in Redis, a score of 0 and an empty or long string add nothing."""
    is_increment, payload = _take_addition(args)
    existing = ctx.get(key, SUGGESTIONS)
    given = parse_float(number)
    if given is None:
        raise ReplyError("ERR invalid score")
    text, amount = decode_entry(string), round_to_single(given)
    old = existing.find(text) if existing else None
    score = round_to_single(old.score + amount) if old and is_increment else amount
    if isnan(score):
        raise ReplyError("ERR resulting score is not a number (NaN)")
    dictionary = ctx.edit(key, SUGGESTIONS, create=SuggestionDictionary)
    if text and amount:
        ctx.on_rollback(partial(dictionary.replace, text, old))
        dictionary.replace(text, Suggestion(text, score, payload or (old.payload if old else b"")))
    return len(dictionary)


def _take_addition(args: Arguments) -> tuple[bool, bytes]:
    """Return whether INCR is given, and the argument of PAYLOAD or b""."""
    is_increment, payload = False, b""
    while args.remaining():
        if args.accept(b"incr"):
            is_increment = True
        elif args.accept(b"payload"):
            payload = args.take(b"Invalid payload: " + MISSING)
        else:
            raise ReplyError(b"Unknown argument `%b`" % args.take())
    return is_increment, payload


def delete(ctx: Context, key: bytes, string: bytes) -> int:
    """Execute FT.SUGDEL. The key is deleted with its last entry."""
    existing, text = ctx.get(key, SUGGESTIONS), decode_entry(string)
    if existing is None:
        return 0
    old = existing.find(text)
    if len(existing) == (old is not None):
        ctx.delete(key)
    elif old is not None:
        dictionary = ctx.edit(key, SUGGESTIONS)
        ctx.on_rollback(partial(dictionary.replace, text, old))
        dictionary.replace(text, None)
    return int(old is not None)


def complete(ctx: Context, key: bytes, string: bytes, args: Arguments) -> Reply:
    """Execute FT.SUGGET."""
    if len(string) > MAX_PREFIX_BYTES:
        raise ReplyError("Invalid query length")
    flags, count = _take_options(args)
    dictionary, prefix = ctx.get(key, SUGGESTIONS), decode_entry(string)
    if not dictionary:
        return []
    if len(prefix) > MAX_PREFIX_CHARACTERS:
        raise ReplyError("Invalid query")
    best = Completion(dictionary, prefix, b"fuzzy" in flags, ctx.offload).find_best(count)
    if b"trim" in flags and best and best[0].score > 0:
        best = [each for each in best if each.score >= best[0].score / TRIM_FACTOR]
    reply: list[object] = []
    for text, score, payload in best:
        reply.append(encode_entry(text))
        if b"withscores" in flags:
            reply.append(score)
        if b"withpayloads" in flags:
            reply.append(payload or None)
    return reply


def _take_options(args: Arguments) -> tuple[set[bytes], int]:
    """Return the flags of FT.SUGGET in lower case, and the argument of MAX."""
    flags, count = set(), DEFAULT_COUNT
    while args.remaining():
        keyword = args.take_keyword()
        if keyword in _FLAGS:
            flags.add(keyword)
        elif keyword == b"max":
            number = parse_float(args.take(b"MAX: " + MISSING))
            if number is None or not 1 <= number <= MAX_COUNT:
                raise ReplyError(b"MAX: " + (NOT_CONVERTIBLE if number is None else OUT_OF_BOUNDS))
            count = int(number)
        else:
            raise ReplyError(b"Unrecognized argument: " + args.previous())
    return flags, count
