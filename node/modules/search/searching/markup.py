"""The options HIGHLIGHT and SUMMARIZE of FT.SEARCH."""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

from sentrio.node.module_api import Arguments, ReplyError, parse_integer
from sentrio.node.modules.search.schema import Schema

MAX_NUMBER: Final = (1 << 32) - 1
# A reply repeats the tags and the separator for each match, so long ones could exhaust the memory.
MAX_MARKER_BYTES: Final = 1024


class Summary(Struct):
    """The arguments of SUMMARIZE: LEN, FRAGS and SEPARATOR."""

    words: int = 20
    fragments: int = 3
    separator: bytes = b"... "


class Style(Struct):
    """How to present a field: with the tags of HIGHLIGHT, as a summary, or both."""

    tags: tuple[bytes, bytes] | None = None
    summary: Summary | None = None


class Markup(Struct):
    """The styles from all clauses of a request: those without FIELDS, and those for each field."""

    default: Style = field(default_factory=Style)
    fields: dict[bytes, Style] = field(default_factory=dict)

    @property
    def has_summaries(self) -> bool:
        """Whether there is a SUMMARIZE clause."""
        return any(style.summary for style in (self.default, *self.fields.values()))

    def find_style(self, name: bytes) -> Style:
        """Return the style of a field of the reply."""
        own = self.fields.get(name, self.default)
        return Style(own.tags or self.default.tags, own.summary or self.default.summary)


def take_markup(markup: Markup, keyword: bytes, args: Arguments) -> None:
    """Parse a clause after its ``keyword`` in lower case, into ``markup``. Raises ReplyError."""
    error = b"Bad arguments for " + keyword.upper()
    names = args.take_many(_take_number(args, error), error) if args.accept(b"fields") else []
    styles = [markup.fields.setdefault(name, Style()) for name in names] or [markup.default]
    if keyword == b"highlight":
        tags = b"<b>", b"</b>"
        while args.accept(b"tags"):
            tags = _take_marker(args, error), _take_marker(args, error)
        for style in styles:
            style.tags = tags
    else:
        summary = _take_summary(args, error)
        for style in styles:
            style.summary = summary


def _take_summary(args: Arguments, error: bytes) -> Summary:
    summary = Summary()
    while True:
        if args.accept(b"len"):
            summary.words = _take_number(args, error)
        elif args.accept(b"frags"):
            summary.fragments = _take_number(args, error)
        elif args.accept(b"separator"):
            summary.separator = _take_marker(args, error)
        else:
            return summary


def _take_number(args: Arguments, error: bytes) -> int:
    number = parse_integer(args.take(error))
    if number is None or not 0 <= number <= MAX_NUMBER:
        raise ReplyError(error)
    return number


def _take_marker(args: Arguments, error: bytes) -> bytes:
    marker = args.take(error)
    if len(marker) > MAX_MARKER_BYTES:
        raise ReplyError(
            f"REFUSED A tag or separator has {len(marker)} bytes: use at most {MAX_MARKER_BYTES}"
        )
    return marker


def list_styled(
    markup: Markup, schema: Schema, returned: dict[bytes, bytes] | None
) -> dict[bytes, bytes] | None:
    """Return the fields to style, by their names in the reply, or None for all of a hash's fields.

    ``returned`` is the RETURN clause. Raises ReplyError if Redis cannot style these fields.
    """
    if b"NOHL" in schema.flags:
        raise ReplyError(
            "Cannot use HIGHLIGHT/SUMMARIZE because NOOFSETS was specified at index level"
        )
    if schema.is_json and not returned:
        raise ReplyError(
            "HIGHLIGHT/SUMMARIZE on JSON indexes requires RETURN with explicit field names"
        )
    if not returned and not markup.fields:
        return None
    listed = returned or {name: name for name in markup.fields}
    styled = {name: origin for name, origin in listed.items() if markup.find_style(name) != Style()}
    for name, origin in styled.items():
        known = schema.fields.get(origin)
        if known is None and name in markup.fields:
            raise ReplyError(b"Property `%b` is not in schema" % name)
        if known is not None and known.path is not None and not known.path.is_static:
            raise ReplyError(
                "HIGHLIGHT/SUMMARIZE is not supported for JSON fields with multi-value JSONPath"
            )
    return styled
