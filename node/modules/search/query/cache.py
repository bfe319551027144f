"""Caches the parse trees of recent queries.

Vector queries benefit from the cache, because they usually differ only in the value of a parameter.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.modules.search.query.nodes import Query
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.query.parser import QueryParser
from sentrio.node.modules.search.schema import Schema

MAX_QUERIES: Final = 64
MAX_CACHED_BYTES: Final = 512


class QueryCache:
    """The parsed queries of one index."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._queries: dict[object, Query] = {}

    def parse(self, text: bytes, options: QueryOptions) -> Query:
        """Return the tree of a query. Raises ReplyError."""
        if options.fields or options.filters or options.keeps_stopwords:
            return QueryParser(self._schema, text, options).parse()
        key = (
            text,
            options.dialect,
            options.verbatim,
            options.expander,
            self._schema.synonyms.version,
            options.language,
            options.slop,
            options.in_order,
        )
        query = self._queries.get(key)
        if query is None or not query.params.items() <= options.params.items():
            query = QueryParser(self._schema, text, options).parse()
            if len(self._queries) == MAX_QUERIES:
                self._queries.clear()
            if len(text) + sum(map(len, query.params.values())) <= MAX_CACHED_BYTES:
                self._queries[key] = query
        return query
