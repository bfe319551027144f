"""FT.SPELLCHECK, after Redis's `spell_check.c`.

Each shard lists its words that are similar to those of the query. The node that has received the
command adds up their document counts, so the scores equal those of a single server.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from msgspec import Struct, field, msgpack
from pyroaring import BitMap

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError, Status, parse_integer
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.errors import refuse
from sentrio.node.modules.search.fields.text import STEM_MARK
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.matching import find_visible
from sentrio.node.modules.search.query.nodes import (
    Combination,
    Node,
    Not,
    Optional,
    Scope,
    Tags,
    TextMatch,
)
from sentrio.node.modules.search.query.options import QueryOptions, make_options, take_option
from sentrio.node.modules.search.query.patterns import SimilarWords
from sentrio.node.modules.search.query.terms import LOOKUP_NS, find_docs, list_lookups
from sentrio.node.modules.search.word_commands import open_dictionary
from sentrio.node.modules.search.words import decode, fold_case

MAX_DISTANCE: Final = 4
MAX_WORD_CHARACTERS: Final = 100  # Redis's TRIE_MAX_PREFIX. A longer word gets no suggestions


class _SpellingRequest(Struct):
    """The parsed arguments of FT.SPELLCHECK. ``words`` has the query's words and their fields."""

    index: bytes
    options: QueryOptions
    words: list[tuple[bytes, Scope]] = field(default_factory=list)
    distance: int = 1
    included: list[bytes] = field(default_factory=list)
    excluded: list[bytes] = field(default_factory=list)


class _Candidates(Struct, array_like=True):
    """What a shard knows about a word of the query.

    is_known   the word is in the index, or in an excluded dictionary
    counts     the number of documents with each similar word, in any field
    in_scope   the similar words that occur in the fields to which the query restricts the word
    listed     the similar words of the included dictionaries
    """

    is_known: bool = False
    counts: dict[bytes, int] = field(default_factory=dict)
    in_scope: set[bytes] = field(default_factory=set)
    listed: list[bytes] = field(default_factory=list)


async def check(ctx: Context, name: bytes, text: bytes, args: Arguments) -> Reply:
    """Execute FT.SPELLCHECK."""
    index = find_index(ctx, name)
    request = _parse_request(ctx, index.name, args)
    request.words = list(_iter_words(index.parse(text, request.options).root))
    for dictionary in (*request.included, *request.excluded):
        if not open_dictionary(ctx, dictionary).list_entries():
            raise ReplyError(b"Dict does not exist: " + dictionary)
    replies = await ctx.gather(shard_functions.CHECK_SHARD_SPELLING, msgpack.encode(request))
    shards = [msgpack.decode(reply, type=tuple[int, list[_Candidates]]) for reply in replies]
    doc_count = max(1, sum(count for count, _ in shards))
    results = []
    for at, (word, _) in enumerate(request.words):
        parts = [candidates[at] for _, candidates in shards]
        if not any(part.is_known for part in parts):
            results.append((word, [(count / doc_count, each) for each, count in _rank(parts)]))
    if ctx.protocol == 2:
        return [[Status(b"TERM"), word, ranked] for word, ranked in results]
    maps = {word: [{each: score} for score, each in ranked] for word, ranked in results}
    return {b"results": maps}


def _parse_request(ctx: Context, index: bytes, args: Arguments) -> _SpellingRequest:
    """Parse the arguments after the query. As in Redis, unknown arguments are ignored."""
    request = _SpellingRequest(index, make_options(ctx))
    request.options.verbatim = True
    while args.remaining():
        keyword = args.take_keyword()
        if keyword == b"distance":
            request.distance = _take_distance(args)
        elif keyword == b"terms":
            mode, name = args.take_many(2, b"TERM arg is given but no TERM params comes after")
            if mode.lower() not in (b"include", b"exclude"):
                raise ReplyError("bad format, exclude/include operation was not given")
            (request.included if mode.lower() == b"include" else request.excluded).append(name)
        elif keyword in (b"dialect", b"params"):
            take_option(request.options, keyword, args)
        elif keyword == b"fullscoreinfo":
            raise refuse(keyword)
    return request


def _take_distance(args: Arguments) -> int:
    distance = parse_integer(args.take(b"DISTANCE arg is given but no DISTANCE comes after"))
    if distance is None or not 1 <= distance <= MAX_DISTANCE:
        raise ReplyError(
            f"bad distance given, distance must be a natural number between 1 to {MAX_DISTANCE}"
        )
    return distance


def _iter_words(node: Node) -> Iterator[tuple[bytes, Scope]]:
    """Yield the words and tags of a query, other than patterns, each with its fields."""
    if isinstance(node, TextMatch) and isinstance(node.word, bytes):
        yield node.word, node.scope
    elif isinstance(node, Tags):
        yield from ((fold_case(tag), None) for tag in node.tags if isinstance(tag, bytes))
    elif isinstance(node, (Not, Optional)):
        yield from _iter_words(node.child)
    elif isinstance(node, Combination):
        for child in node.children:
            yield from _iter_words(child)


def _rank(parts: list[_Candidates]) -> list[tuple[bytes, int]]:
    """Return the suggestions for a word and their document counts, the most frequent first."""
    counts: Counter[bytes] = Counter()
    for part in parts:
        counts.update(part.counts)
    ranked = {word: counts[word] for part in parts for word in part.in_scope}
    seen = set(ranked)
    for word in parts[0].listed:
        if word not in counts and fold_case(word) not in seen:
            seen.add(fold_case(word))
            ranked[word] = 0
    return sorted(ranked.items(), key=lambda pair: (-pair[1], pair[0]))


async def check_shard(ctx: Context, message: bytes) -> bytes:
    """Return this shard's number of documents, and its candidates for each word of a request."""
    request = msgpack.decode(message, type=_SpellingRequest)
    index = await open_index(ctx, request.index, lambda index: set(index.texts))
    checker = _SpellChecker(ctx, index, request)
    return msgpack.encode((len(checker.docs), [checker.check(*each) for each in request.words]))


class _SpellChecker:
    """Looks up the words of one request in a shard's index, and in the dictionaries."""

    def __init__(self, ctx: Context, index: Index, request: _SpellingRequest) -> None:
        self._ctx = ctx
        self._index = index
        self._distance = request.distance
        self._budget = budget = Budget(ctx, request.options.timeout_ms)
        self.docs = find_visible(ctx, index, budget)
        self._excluded = set(map(fold_case, self._read_dictionaries(request.excluded)))
        self._included = SimilarWords(self._read_dictionaries(request.included), budget)
        self._vocabularies = [
            SimilarWords(text.postings.terms, budget) for text in index.texts.values()
        ]

    def _read_dictionaries(self, names: list[bytes]) -> list[bytes]:
        words: list[bytes] = []
        for name in dict.fromkeys(names):
            table = open_dictionary(self._ctx, name)
            self._budget.charge(table.estimate_reading_ns())
            words += table.read()
        return words

    def check(self, word: bytes, scope: Scope) -> _Candidates:
        """Return the candidates for a word in lower case. Raises ReplyError after the timeout."""
        if word in self._excluded or self._find_docs(word, None):
            return _Candidates(is_known=True)
        found = _Candidates()
        if len(decode(word)) > MAX_WORD_CHARACTERS:
            return found
        found.listed = sorted(self._included.find_similar(word, self._distance))
        similar = {
            term for each in self._vocabularies for term in each.find_similar(word, self._distance)
        }
        for term in similar:
            if term and not term.startswith(STEM_MARK) and (docs := self._find_docs(term, None)):
                found.counts[term] = len(docs)
                if scope is None or self._find_docs(term, scope):
                    found.in_scope.add(term)
        return found

    def _find_docs(self, word: bytes, scope: Scope) -> BitMap:
        lookups = list_lookups(self._index, word, scope)
        self._budget.charge(LOOKUP_NS * len(lookups))
        return find_docs(lookups) & self.docs
