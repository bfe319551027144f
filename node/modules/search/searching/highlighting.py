"""Applies HIGHLIGHT and SUMMARIZE to the hits of a search.

The index stores no offsets in bytes. The returned texts are split into words again, and each word
is compared with the terms by which its document has matched. As in Redis, a term is marked wherever
it occurs: also outside of a phrase, and in other fields than the query names.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import floor, log2
from typing import Final

from sentrio.node.modules.search.chinese import CHINESE, cut_token
from sentrio.node.modules.search.fields.text import STEM_MARK
from sentrio.node.modules.search.index import READ_NS
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.nodes import Combination, Node, Optional, TextMatch
from sentrio.node.modules.search.query.statistics import measure
from sentrio.node.modules.search.query.terms import list_words
from sentrio.node.modules.search.schema import Field
from sentrio.node.modules.search.searching import excerpts
from sentrio.node.modules.search.searching.excerpts import MarkedWord
from sentrio.node.modules.search.searching.hits import Hit
from sentrio.node.modules.search.searching.markup import Markup, Style, list_styled
from sentrio.node.modules.search.searching.request import SearchRequest
from sentrio.node.modules.search.source import Source
from sentrio.node.modules.search.words import (
    LANGUAGES,
    MIN_STEMMED_BYTES,
    decode,
    find_stem,
    split_words,
)

BYTE_NS: Final = 400
TERM_NS: Final = 200


class Highlighter:
    """Styles the fields of one search's hits. Creating it raises ReplyError for invalid fields."""

    def __init__(self, matches: Matches, request: SearchRequest, markup: Markup) -> None:
        index = matches.index
        self._matches = matches
        self._schema = index.schema
        self._markup = markup
        self._styled = list_styled(markup, index.schema, request.returned)
        self._has_return = bool(request.returned)
        self._statistics = request.statistics or measure(index, index.docs, matches.terms)

    def apply(self, hits: list[Hit]) -> None:
        """Replace the fields of the hits by their styled forms. Raises ReplyError on a timeout."""
        self._matches.budget.charge(READ_NS * len(hits))
        for hit in hits:
            if hit.content:
                self._style_hit(hit)

    def _style_hit(self, hit: Hit) -> None:
        source = self._matches.index.read(hit.doc)
        terms = list(self._iter_terms(self._matches.query.root, hit.doc))
        styled = {name: name for name in hit.content} if self._styled is None else self._styled
        if self._styled and not self._has_return:
            # Redis loads the fields that the clauses name before the rest of the hash.
            named = {name: text for name in styled if (text := source.load(name)) is not None}
            hit.content = {**named, **hit.content}
        for name, origin in styled.items():
            text, field = hit.content.get(name), self._schema.fields.get(origin)
            if text and self._schema.is_json and origin != b"__key":
                text = source.load(origin)  # from dialect 3 on, the hit has an array of matches
            if text and origin not in self._matches.distances and _is_string(source, field, text):
                self._matches.budget.charge(BYTE_NS * len(text))
                marks = self._find_marks(text, field, terms, source) if field else []
                if (result := _style(text, marks, self._markup.find_style(name))) is not None:
                    hit.content[name] = result

    def _iter_terms(self, node: Node, doc: int) -> Iterator[bytes]:
        """Yield the terms by which a document has matched a node."""
        matches = self._matches
        # The root has no entry if its conditions were evaluated only for the first page.
        if node in matches.found and doc not in matches.found[node]:
            return
        if isinstance(node, TextMatch):
            matches.budget.charge(TERM_NS * len(matches.terms[node]))
            yield from (term for term, docs in matches.terms[node].items() if doc in docs)
        elif isinstance(node, Optional):
            yield from self._iter_terms(node.child, doc)
        elif isinstance(node, Combination):
            for child in node.children:
                yield from self._iter_terms(child, doc)

    def _find_marks(
        self, text: bytes, field: Field, terms: list[bytes], source: Source
    ) -> list[MarkedWord]:
        index = self._matches.index
        if field.name not in index.texts or not terms:
            return []
        # The number of the first term that each word or stem matches.
        numbers = {
            word: number
            for number, term in reversed(list(enumerate(terms)))
            for word in list_words(index, field.name, term)
        }
        has_stems = b"NOSTEM" not in field.flags and any(t.startswith(STEM_MARK) for t in terms)
        language = self._find_language(source)
        marks = []
        for position, (word, start, stop) in enumerate(self._iter_words(text, language)):
            number = numbers.get(word)
            if number is None and has_stems and len(word) >= MIN_STEMMED_BYTES:
                number = numbers.get(STEM_MARK + find_stem(word, language))
            if number is not None:
                marks.append(
                    MarkedWord(start, stop, position, number, self._compute_idf(terms[number]))
                )
        return marks

    def _iter_words(self, text: bytes, language: bytes) -> Iterator[tuple[bytes, int, int]]:
        """Yield the indexed words of a text, each with its first and its end offset in bytes."""
        stopwords = self._schema.stopwords
        for token in excerpts.iter_tokens(text):
            stop = token.start()
            for part in cut_token(token[0]) if language == CHINESE else [token[0]]:
                start = text.index(part, stop)
                stop = start + len(part)
                for word in split_words(part)[:1]:
                    if word not in stopwords:
                        yield word, start, stop

    def _find_language(self, source: Source) -> bytes:
        schema = self._schema
        own = source.load(schema.language_field) if schema.language_field else None
        return own.lower() if own and own.lower() in LANGUAGES else schema.language

    def _compute_idf(self, term: bytes) -> float:
        """Return a term's inverse document frequency, as Redis's scorer TFIDF defines it."""
        having = self._statistics.frequencies.get(term) or 1
        return floor(log2(1 + (self._statistics.doc_count + 1) / having))


def _is_string(source: Source, field: Field | None, text: bytes) -> bool:
    """Return whether a returned value is a string, and not a number, an array or an object."""
    if field is None:
        return True
    return field.type != "NUMERIC" and source.extract(field) in ([text], [decode(text)])


def _style(text: bytes, marks: list[MarkedWord], style: Style) -> bytes | None:
    """Return the styled text, or None if the style does not apply to the text."""
    if not marks:
        # Redis shortens a text without matches only if the text is not also to be highlighted.
        return excerpts.abridge(text, style.summary) if style.summary and not style.tags else None
    tags = style.tags or (b"", b"")
    if style.summary:
        return excerpts.summarize(text, marks, tags, style.summary)
    return excerpts.highlight(text, marks, tags, range(len(text)))
