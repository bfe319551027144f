"""The commands that select series by their labels, on all shards.

The coordinator checks the request, and sends its words to each shard. A shard returns one *entry*
for each of its matching series: the key, the value of the GROUPBY label, and the data. Without
GROUPBY the data are the series' part of the reply in RESP, so the coordinator only sorts and joins
them. With GROUPBY they are a block of samples. TS.QUERYLABELS has an entry for each name or value
instead.

LATEST needs the open bucket of a destination's source, which may be on another shard. The shards
name such rules, and the coordinator then fetches their buckets and asks again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby, takewhile
from operator import itemgetter
from typing import Final, TypeAlias

from msgspec import msgpack

from sentrio.node.module_api import (
    Context,
    Encoded,
    Observer,
    Reply,
    ReplyError,
    Server,
    encode_reply,
    key_slot,
)
from sentrio.node.modules.timeseries.aggregators import (
    AGGREGATOR_NAMES,
    AGGREGATORS,
    FIRST,
    LAST,
    TWA,
)
from sentrio.node.modules.timeseries.chunks import SAMPLE_BYTES
from sentrio.node.modules.timeseries.grouping import GroupReducer
from sentrio.node.modules.timeseries.labels import LabelFilter, LabelIndex, parse_filters
from sentrio.node.modules.timeseries.links import is_remote, pack_open
from sentrio.node.modules.timeseries.options import (
    OptionWords,
    make_arity_error,
    make_error,
    parse_range,
)
from sentrio.node.modules.timeseries.ranges import (
    RangeBudget,
    RangeQuery,
    SampleScan,
    compute_rows,
    make_rows_reply,
)
from sentrio.node.modules.timeseries.reading import (
    make_labels_reply,
    make_last_reply,
    select_latest,
)
from sentrio.node.modules.timeseries.registration import FIND_OPEN_BUCKETS, SELECT_SERIES, SERIES
from sentrio.node.modules.timeseries.series import Labels, Series
from sentrio.node.modules.timeseries.values import encode_rows

Entry: TypeAlias = tuple[bytes, bytes, bytes]
Sources: TypeAlias = dict[bytes, bytes]  # the source of each of some destinations
Buckets: TypeAlias = dict[bytes, bytes]  # a block with the open bucket of each of some destinations

MAX_SELECTED_LABELS: Final = 50
# The words that end the list after SELECTED_LABELS.
KEYWORDS: Final = frozenset(
    b"withlabels aggregation limit groupby reduce filter filter_by_value filter_by_ts count "
    b"excludeempty".split()
)
NO_PERMISSION: Final = (
    "NOPERM TSDB: current user doesn't have read permission to one or more keys that match the "
    "specified filter"
)
# Estimates of the work in nanoseconds: to test one key, and to describe one matching series.
CANDIDATE_NS: Final = 1500
ENTRY_NS: Final = 8000


class LabelIndexes(Observer):
    """The label indexes of a server, for the databases that have been queried."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._indexes: dict[int, LabelIndex] = {}
        server.observe(self)

    async def get(self, ctx: Context) -> LabelIndex:
        """Return the complete index of the selected database, after building it if necessary."""
        while True:
            if (index := self._indexes.get(ctx.db)) is None:
                index = self._indexes[ctx.db] = LabelIndex(self._server.database(ctx.db))
            if index.is_complete:
                return index
            index.scan()
            self._report_memory()
            await ctx.checkpoint()

    def key_changed(self, db: int, key: bytes) -> None:
        if (index := self._indexes.get(db)) is not None and index.update(key):
            self._report_memory()

    def database_replaced(self, db: int) -> None:
        self._indexes.pop(db, None)
        self._report_memory()

    def _report_memory(self) -> None:
        self._server.set_memory(sum(index.memory for index in self._indexes.values()))


class SeriesSelection:
    """A parsed request that selects series by their labels. Raises ReplyError.

    is_set     the reply is a set of keys, label names or label values
    listed     the label whose values TS.QUERYLABELS lists, or None for the names of all labels
    query      the range, or None for a command without one
    selected   the names after SELECTED_LABELS
    group      the label after GROUPBY, or None. ``reducer`` is then the aggregator after REDUCE
    """

    def __init__(self, command: str, words: Sequence[bytes], protocol: int) -> None:
        self.protocol = protocol
        self.command = command
        self.is_set = command in ("ts.queryindex", "ts.querylabels")
        self.listed: bytes | None = None
        self.filters: list[LabelFilter] = []
        self.query: RangeQuery | None = None
        self.group: bytes | None = None
        self.reducer = 0
        self.has_all_labels = self.wants_latest = self.excludes_empty = False
        self.selected: list[bytes] = []
        if command == "ts.queryindex":
            self.filters = parse_filters(words)
        elif command == "ts.querylabels":
            self._parse_listing(OptionWords(command, words))
        elif command == "ts.mget":
            self._parse_selection(OptionWords(command, words))
        else:
            options = OptionWords(command, words[2:])
            self.query = parse_range(words[0], words[1], options)
            self.excludes_empty = b"excludeempty" in options.lowered
            self._parse_selection(options)

    def _parse_listing(self, options: OptionWords) -> None:
        if options.lowered[0] not in (b"labels", b"values"):
            raise make_error("unknown subtype, must be one of LABELS|VALUES")
        rest = options.words[1:]
        if options.lowered[0] == b"values":
            if not rest:
                raise make_arity_error(self.command)
            self.listed, *rest = rest
        if rest and rest[0].lower() != b"filter":
            raise make_error("unknown argument, expected FILTER")
        if len(rest) == 1:
            raise make_error("FILTER given with no filter expressions")
        self.filters = parse_filters(rest[1:]) if rest else []

    def _parse_selection(self, options: OptionWords) -> None:
        if (filter_at := options.find(b"filter")) is None:
            missing = make_error("missing FILTER argument")
            raise missing if self.query else make_arity_error(self.command)
        self.wants_latest = b"latest" in options.lowered
        self._parse_label_options(options)
        group_at = options.find(b"groupby") if self.query else None
        if group_at is not None and group_at < filter_at:
            raise make_error("GROUPBY should always come after filter")
        expressions = options.words[filter_at + 1 : group_at]
        if not expressions:
            raise make_error("missing labels for filter argument")
        self.filters = parse_filters(expressions)
        if group_at is not None:
            self._parse_grouping(options, group_at)

    def _parse_label_options(self, options: OptionWords) -> None:
        self.has_all_labels = b"withlabels" in options.lowered
        if (at := options.find(b"selected_labels")) is None:
            return
        if self.has_all_labels:
            raise make_error("cannot accept WITHLABELS and SELECT_LABELS together")
        rest = options.words[at + 1 :]
        self.selected = list(takewhile(lambda word: word.lower() not in KEYWORDS, rest))
        if not self.selected:
            raise make_error("SELECT_LABELS should have at least 1 parameter")
        if len(self.selected) > MAX_SELECTED_LABELS:
            raise make_error("reached max size for SELECT_LABELS")

    def _parse_grouping(self, options: OptionWords, at: int) -> None:
        if self.excludes_empty:
            raise make_error("EXCLUDEEMPTY is not allowed with GROUPBY")
        if len(options.words) != at + 4 or options.lowered[at + 2] != b"reduce":
            raise make_arity_error(options.command)
        self.group = options.words[at + 1]
        self.reducer = AGGREGATORS.get(options.lowered[at + 3], 0)
        if self.reducer in (0, FIRST, LAST, TWA):
            raise make_error("Invalid reducer type")
        if self.query is not None and self.query.columns > 1:
            raise make_error("GROUPBY is not allowed when multiple aggregators are specified")

    def list_members(self, key: bytes, labels: Labels) -> list[bytes]:
        """Return what a series adds to a reply that is a set."""
        if self.command == "ts.queryindex":
            return [key]
        if self.listed is None:
            return [name for name, _ in labels]
        return [value for name, value in labels if name == self.listed]

    def show_labels(self, labels: Labels) -> Reply:
        """Return the labels that the request asks for. SELECTED_LABELS ignores the case."""
        if self.has_all_labels:
            return make_labels_reply(labels, self.protocol)
        by_name = {label[0].lower(): label for label in reversed(labels)} if self.selected else {}
        shown = [by_name.get(name.lower(), (name, None)) for name in self.selected]
        return make_labels_reply(shown, self.protocol)

    def encode_item(self, name: bytes, parts: list[Reply]) -> bytes:
        """Return one element of the reply: a pair of its map in RESP3, and an array in RESP2."""
        if self.protocol == 3:
            return encode_reply(name, 3) + encode_reply(parts, 3)
        return encode_reply([name, *parts], 2)


# The part of each shard.


async def select_here(ctx: Context, request: bytes) -> bytes:
    """Return this shard's entries for a request, and the remote sources that LATEST needs.

    Raises ReplyError if a key is not permitted.
    """
    command, words, protocol, buckets = msgpack.decode(
        request, type=tuple[str, list[bytes], int, Buckets]
    )
    selection = SeriesSelection(command, words, protocol)
    index = await ctx.server.state(LabelIndexes).get(ctx)
    budget = RangeBudget(ctx)
    entries: list[Entry] = []
    remote: Sources = {}
    for key, series in _find_matches(ctx, index, selection, budget):
        if ctx.may_read_key(key):
            budget.spend(ENTRY_NS)
            bucket = buckets.get(key, b"")
            if selection.wants_latest and series.source is not None:
                if is_remote(ctx, key, series.source):
                    remote[key] = series.source
                else:
                    bucket = _find_open_bucket(ctx, series.source, key)
            entries += _describe(key, series, select_latest(series, bucket), selection, budget)
        elif not selection.is_set:
            raise ReplyError(NO_PERMISSION)
    return msgpack.encode((sorted(set(entries) if selection.is_set else entries), remote))


def find_buckets_here(ctx: Context, request: bytes) -> bytes:
    """Return the Buckets for those of the requested Sources that this shard has."""
    sources = msgpack.decode(request, type=Sources)
    ctx.offload(CANDIDATE_NS * len(sources))
    excluded = ctx.find_exclusions()
    slots, keys = set(excluded[0]), set(excluded[1])
    buckets = {
        key: bucket
        for key, source in sources.items()
        if (bucket := _find_open_bucket(ctx, source, key))
        and not (source in keys or key_slot(source) in slots)
    }
    return msgpack.encode(buckets)


def _find_open_bucket(ctx: Context, source: bytes, destination: bytes) -> bytes:
    series = _find_unexpired(ctx, source)
    rule = None if series is None else series.find_rule(destination)
    return b"" if rule is None else pack_open(rule)


def _find_matches(
    ctx: Context, index: LabelIndex, selection: SeriesSelection, budget: RangeBudget
) -> Iterator[tuple[bytes, Series]]:
    candidates = index.find_candidates(selection.filters)
    budget.spend(CANDIDATE_NS * sum(map(len, candidates)))
    slots, keys = ctx.find_exclusions()
    excluded_slots = set(slots)
    for key in set[bytes]().union(*candidates).difference(keys):
        if not (excluded_slots and key_slot(key) in excluded_slots):
            series = _find_unexpired(ctx, key)
            if series is not None and all(
                each.matches(series.labels) for each in selection.filters
            ):
                yield key, series


def _find_unexpired(ctx: Context, key: bytes) -> Series | None:
    view = ctx.server.database(ctx.db)
    deadline = view.deadline(key)
    return view.get(key, SERIES) if deadline is None or deadline > ctx.now else None


def _describe(
    key: bytes, series: Series, latest: bytes, selection: SeriesSelection, budget: RangeBudget
) -> list[Entry]:
    """Return the entries for a series, of which there may be none. LATEST adds ``latest``."""
    query, protocol = selection.query, selection.protocol
    if selection.is_set:
        members = selection.list_members(key, series.labels)
        return [(member, b"", encode_reply(member, protocol)) for member in members]
    if query is not None and selection.group is not None:
        values = [value for name, value in series.labels if name == selection.group]
        scan = SampleScan(series, query, budget, latest)
        return [(key, value, compute_rows(scan)) for value in values[:1]]
    parts = [selection.show_labels(series.labels)]
    if query is None:
        parts.append(make_last_reply(series, latest, protocol))
    else:
        if protocol == 3:
            parts.append({b"aggregators": [AGGREGATOR_NAMES[kind] for kind in query.aggregators]})
        rows = compute_rows(SampleScan(series, query, budget, latest))
        if selection.excludes_empty and not rows:
            return []
        parts.append(make_rows_reply(rows, query.columns, protocol, budget))
    return [(key, b"", selection.encode_item(key, parts))]


# The part of the coordinator.


async def select(ctx: Context, command: str, words: Sequence[bytes]) -> Reply:
    """Execute a command that selects series by their labels. The reply is sorted."""
    selection = SeriesSelection(command, words, ctx.protocol)
    entries, remote = await _gather_entries(ctx, command, words, {})
    if remote:
        buckets: Buckets = {}
        for result in await ctx.gather(FIND_OPEN_BUCKETS, msgpack.encode(remote)):
            buckets |= msgpack.decode(result, type=Buckets)
        entries, _ = await _gather_entries(ctx, command, words, buckets)
    entries.sort(key=itemgetter(0))
    if selection.is_set:
        items = list(dict.fromkeys(map(itemgetter(2), entries)))
    elif selection.group is None:
        items = list(map(itemgetter(2), entries))
    else:
        entries.sort(key=itemgetter(1))
        groups = groupby(entries, key=itemgetter(1))
        items = [await _reduce(ctx, selection, list(members)) for _, members in groups]
    kind = b"*" if selection.protocol == 2 else b"~" if selection.is_set else b"%"
    return Encoded(b"".join([b"%b%d\r\n" % (kind, len(items)), *items]))


async def _gather_entries(
    ctx: Context, command: str, words: Sequence[bytes], buckets: Buckets
) -> tuple[list[Entry], Sources]:
    """Return the entries of all shards, and the remote sources whose ``buckets`` LATEST needs."""
    entries: list[Entry] = []
    remote: Sources = {}
    request = msgpack.encode((command, words, ctx.protocol, buckets))
    for result in await ctx.gather(SELECT_SERIES, request):
        found, sources = msgpack.decode(result, type=tuple[list[Entry], Sources])
        entries += found
        remote |= sources
        await ctx.checkpoint()
    return entries, remote


async def _reduce(ctx: Context, selection: SeriesSelection, members: list[Entry]) -> bytes:
    """Return the element of the reply for one group."""
    query, label, protocol = selection.query, selection.group, selection.protocol
    assert query is not None
    assert label is not None
    keys, value = [entry[0] for entry in members], members[0][1]
    blocks = [entry[2] for entry in members]
    reducer = GroupReducer(blocks, selection.reducer, query.is_reversed, query.count)
    encoded: list[bytes] = []
    count = 0
    while block := reducer.step():
        encoded.append(encode_rows(block, 1, protocol))
        count += len(block) // SAMPLE_BYTES
        await ctx.checkpoint()
    samples = Encoded(b"".join([b"*%d\r\n" % count, *encoded]))
    name = AGGREGATOR_NAMES[selection.reducer]
    labels = ((label, value), (b"__reducer__", name), (b"__source__", b",".join(keys)))
    if protocol == 2:
        parts = [selection.show_labels(labels), samples]
    else:
        shown = selection.show_labels(labels[:1] if selection.has_all_labels else labels)
        parts = [shown, {b"reducers": [name]}, {b"sources": keys}, samples]
    return selection.encode_item(b"%b=%b" % (label, value), parts)
