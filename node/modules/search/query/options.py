"""The options that all commands with a query share."""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

from sentrio.node.module_api import Arguments, Context, ReplyError, parse_integer
from sentrio.node.modules.search.errors import refuse, take_integer, take_list, take_value
from sentrio.node.modules.search.registration import DEFAULT_DIALECT, TIMEOUT
from sentrio.node.modules.search.schema import take_language

SCORERS: Final = (
    b"BM25STD BM25STD.NORM BM25STD.TANH BM25 TFIDF TFIDF.DOCNORM DISMAX DOCSCORE HAMMING".split()
)
# The default expander does the work of all others: stems, synonyms and phonetic codes.
EXPANDERS: Final = (b"DEFAULT", b"SBSTEM", b"SYNONYM", b"PHONETIC")


class QueryOptions(Struct):
    """How a query is parsed, matched and scored."""

    dialect: int = 1
    timeout_ms: int = 0
    params: dict[bytes, bytes] = field(default_factory=dict)
    scorer: bytes = b"BM25STD"
    scores_tags: bool = True
    payload: bytes = b""  # what the scorer HAMMING compares with the documents' payloads
    verbatim: bool = False
    expander: bytes = b"DEFAULT"  # one of EXPANDERS
    keeps_stopwords: bool = False
    language: bytes = b""  # empty for the language of the index
    slop: int = -1  # -1 means no limit
    in_order: bool = False
    fields: tuple[bytes, ...] | None = None  # INFIELDS
    keys: list[bytes] | None = None  # INKEYS
    filters: tuple[tuple[bytes, ...], ...] = ()  # the arguments of each FILTER and GEOFILTER


def make_options(ctx: Context) -> QueryOptions:
    """Return the default options, as the server's directives define them."""
    return QueryOptions(ctx.server.get(DEFAULT_DIALECT), ctx.server.get(TIMEOUT))


def take_option(options: QueryOptions, keyword: bytes, args: Arguments) -> bool:
    """Parse the option ``keyword`` into ``options``. Return False if it is not a query option."""
    match keyword:
        case b"dialect":
            options.dialect = _take_dialect(args)
        case b"params":
            _take_params(options.params, args)
        case b"timeout":
            options.timeout_ms = take_integer(args, keyword)
        case b"scorer":
            options.scorer = _take_scorer(args)
        case b"payload":
            options.payload = take_value(args, keyword)
        case b"inkeys":
            options.keys = take_list(args, keyword)
        case _:
            return _take_text_option(options, keyword, args)
    return True


def _take_text_option(options: QueryOptions, keyword: bytes, args: Arguments) -> bool:
    match keyword:
        case b"verbatim":
            options.verbatim = True
        case b"expander":
            options.expander = take_value(args, keyword)
            if options.expander not in EXPANDERS:
                raise refuse(b"EXPANDER " + options.expander)
        case b"nostopwords":
            options.keeps_stopwords = True
        case b"language":
            options.language = take_language(args, b"No such language")
        case b"slop":
            options.slop = take_integer(args, keyword, -1)
        case b"inorder":
            options.in_order = True
        case b"infields":
            options.fields = tuple(take_list(args, keyword)) or None
        case _:
            return False
    return True


def _take_dialect(args: Arguments) -> int:
    dialect = parse_integer(args.take(b"Need an argument for DIALECT"))
    if dialect is None or not 1 <= dialect <= 4:
        raise ReplyError("DIALECT requires a non negative integer >=1 and <= 4")
    return dialect


def _take_params(params: dict[bytes, bytes], args: Arguments) -> None:
    words = take_list(args, b"params")
    if params:
        raise ReplyError("Multiple PARAMS are not allowed. Parameters can be defined only once")
    if not words or len(words) % 2:
        raise ReplyError("Parameters must be specified in PARAM VALUE pairs")
    for at in range(0, len(words), 2):
        if words[at] in params:
            raise ReplyError(b"Duplicate parameter `%b`" % words[at])
        params[words[at]] = words[at + 1]


def _take_scorer(args: Arguments) -> bytes:
    scorer = take_value(args, b"scorer")
    if scorer not in SCORERS:
        raise ReplyError(b"No such scorer %b" % scorer)
    return scorer
