"""The arguments of FT.SEARCH."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from sentrio.node.module_api import Arguments, Context, ReplyError, parse_integer
from sentrio.node.modules.search.errors import refuse, take_list
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.options import QueryOptions, make_options, take_option
from sentrio.node.modules.search.query.statistics import Statistics
from sentrio.node.modules.search.registration import MAX_RESULTS
from sentrio.node.modules.search.searching.markup import Markup, take_markup

_FLAGS: Final = {
    b"nocontent": "omits_content",
    b"withscores": "with_scores",
    b"withpayloads": "with_payloads",
    b"withsortkeys": "with_sort_keys",
}
_FILTER_ARITIES: Final = {b"filter": 3, b"geofilter": 5}
_UNSUPPORTED: Final = b"explainscore format withcursor".split()


class SearchRequest(Struct):
    """The parsed arguments of FT.SEARCH, which are also sent to the shards."""

    index: bytes
    text: bytes
    options: QueryOptions
    offset: int = 0
    count: int = 10
    sort_by: bytes | None = None
    is_descending: bool = False
    # The RETURN clause, which maps each name in the reply to the field or path to load.
    returned: dict[bytes, bytes] | None = None
    markup: Markup | None = None  # HIGHLIGHT and SUMMARIZE
    omits_content: bool = False
    with_scores: bool = False
    with_payloads: bool = False
    with_sort_keys: bool = False
    statistics: Statistics | None = None
    is_lookup: bool = False  # see :mod:`.lookup`
    with_count: bool | None = None  # WITHCOUNT, WITHOUTCOUNT, or None to let the dialect decide

    @property
    def reports_total(self) -> bool:
        """Whether the reply counts all matches, and not only those that it lists."""
        return self.options.dialect < 4 if self.with_count is None else self.with_count

    @property
    def has_summaries(self) -> bool:
        """Whether the request has SUMMARIZE."""
        return self.markup is not None and self.markup.has_summaries

    @property
    def reads_documents(self) -> bool:
        """Whether the reply has any of the documents' content."""
        return not self.omits_content or self.with_payloads

    def list_fields(self, index: Index) -> set[bytes]:
        """Return the names of the indexed fields that the search reads. Raises ReplyError."""
        fields = index.parse(self.text, self.options).fields
        return fields if self.sort_by is None else fields | {self.sort_by}


def parse_request(ctx: Context, index: bytes, text: bytes, args: Arguments) -> SearchRequest:
    """Parse the arguments after the query. Raises ReplyError."""
    request = SearchRequest(index, text, make_options(ctx))
    while args.remaining():
        keyword = args.take_keyword()
        if keyword in _FLAGS:
            setattr(request, _FLAGS[keyword], True)
        elif keyword == b"limit":
            request.offset, request.count = _take_limit(args, ctx.server.get(MAX_RESULTS))
        elif keyword == b"sortby":
            _take_sorting(request, args)
        elif keyword == b"return":
            _take_returned(request, args)
        elif keyword in (b"highlight", b"summarize"):
            request.markup = request.markup or Markup()
            take_markup(request.markup, keyword, args)
        elif keyword in _FILTER_ARITIES:
            arity = _FILTER_ARITIES[keyword]
            words = args.take_many(arity, b"%b requires %d arguments" % (keyword.upper(), arity))
            request.options.filters += (tuple(words),)
        elif keyword in (b"withcount", b"withoutcount"):
            request.with_count = keyword == b"withcount"
        elif not take_option(request.options, keyword, args):
            raise _reject_option(args)
    return request


def _reject_option(args: Arguments) -> ReplyError:
    word = args.previous()
    if word.lower() in _UNSUPPORTED:
        return refuse(word)
    return ReplyError(
        b"Unknown argument `%b` at position %d for <main>" % (word, args.position - 3)
    )


def _take_limit(args: Arguments, maximum: int) -> tuple[int, int]:
    offset, count = map(parse_integer, args.take_many(2, b"LIMIT requires two arguments"))
    if offset is None or count is None or offset < 0 or count < 0:
        raise ReplyError("LIMIT needs two numeric arguments")
    if offset and not count:
        raise ReplyError("The `offset` of the LIMIT must be 0 when `num` is 0")
    if count > maximum or offset > maximum:
        raise ReplyError(f"{'LIMIT' if count > maximum else 'OFFSET'} exceeds maximum of {maximum}")
    return offset, count


def _take_sorting(request: SearchRequest, args: Arguments) -> None:
    if request.sort_by is not None:
        raise ReplyError("Multiple SORTBY steps are not allowed")
    request.sort_by = args.take(b"Bad SORTBY arguments").removeprefix(b"@")
    request.is_descending = not args.accept(b"asc") and args.accept(b"desc")


def _take_returned(request: SearchRequest, args: Arguments) -> None:
    words = Arguments(take_list(args, b"return"), 0)
    returned = request.returned = request.returned or {}
    while words.remaining():
        name = source = words.take()
        if words.accept(b"as"):
            name = words.take(b"RETURN path AS name - must be accompanied with NAME")
        returned[name] = source
    if not returned:
        request.omits_content = True
