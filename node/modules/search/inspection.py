"""FT.INFO, FT.TAGVALS and FT.EXPLAIN."""

from __future__ import annotations

from collections import Counter
from typing import Final

from msgspec import Struct, msgpack

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import UNKNOWN_INDEX, catch_up, find_index, open_index
from sentrio.node.modules.search.indexer import Indexer
from sentrio.node.modules.search.query.explanation import explain
from sentrio.node.modules.search.query.matching import find_visible
from sentrio.node.modules.search.query.terms import LOOKUP_NS
from sentrio.node.modules.search.schema import FLAGS, INDEX_FLAGS, Field, Schema
from sentrio.node.modules.search.searching.request import parse_request
from sentrio.node.modules.search.words import DEFAULT_STOPWORDS

# How long FT.INFO waits for a scan of the existing keys. After that it reports the progress.
MAX_SCAN_WAIT_MS: Final = 10
MEGABYTE: Final = 1 << 20


class _Report(Struct):
    """One shard's index statistics. ``counts`` and ``sizes`` (bytes) are summed over all shards."""

    counts: dict[str, int]
    sizes: dict[str, int]
    word_count: int
    progress: float
    last_error: tuple[bytes, bytes]


async def describe_index(ctx: Context, name: bytes) -> Reply:
    """Execute FT.INFO."""
    index = find_index(ctx, name, UNKNOWN_INDEX)
    schema = index.schema
    replies = await ctx.gather(shard_functions.DESCRIBE_SHARD, index.name)
    info = {
        "index_name": index.name,
        "index_options": [flag for flag in INDEX_FLAGS if flag in schema.flags],
        "index_definition": _describe_definition(schema),
        "attributes": [_describe_field(field, ctx.protocol) for field in schema.fields.values()],
        **_summarize([msgpack.decode(reply, type=_Report) for reply in replies]),
    }
    if schema.stopwords is not DEFAULT_STOPWORDS:
        info["stopwords_list"] = sorted(schema.stopwords)
    return info


def _describe_definition(schema: Schema) -> Reply:
    definition = {
        "key_type": "JSON" if schema.is_json else "HASH",
        "prefixes": schema.prefixes,
        "filter": schema.filter_text,
        "default_language": b"" if schema.language == b"english" else schema.language,
        "language_field": schema.language_field,
        "default_score": schema.score,
        "score_field": schema.score_field,
        "payload_field": schema.payload_field,
        "indexes_all": "true" if schema.indexes_all else "false",
    }
    return {name: value for name, value in definition.items() if value != b""}


def _describe_field(field: Field, protocol: int) -> Reply:
    pairs: dict[str, object] = {
        "identifier": field.identifier,
        "attribute": field.name,
        "type": field.type,
    }
    if field.type == "TEXT":
        pairs["WEIGHT"] = field.weight
    elif field.type == "TAG":
        pairs["SEPARATOR"] = field.separator
    elif field.type == "GEOSHAPE":
        pairs["coord_system"] = "FLAT" if field.is_flat else "SPHERICAL"
    elif field.vector is not None:
        pairs.update(field.vector.describe())
    flags = [flag for flag in FLAGS[field.type] if flag in field.flags]
    if protocol == 3:
        return {**pairs, "flags": flags}
    return [*(part for pair in pairs.items() for part in pair), *flags]


def _summarize(reports: list[_Report]) -> dict[str, object]:
    counts: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    for report in reports:
        counts.update(report.counts)
        sizes.update(report.sizes)
    records, words = max(1, counts["num_records"]), sum(report.word_count for report in reports)
    reason, key = max(reports, key=lambda each: each.counts["hash_indexing_failures"]).last_error
    return {
        **counts,
        **{name: size / MEGABYTE for name, size in sizes.items()},
        "records_per_doc_avg": counts["num_records"] / max(1, counts["num_docs"]),
        "bytes_per_record_avg": sizes["inverted_sz_mb"] / records,
        "offsets_per_term_avg": words / records,
        "offset_bits_per_record_avg": 8 * sizes["offset_vectors_sz_mb"] / max(1, words),
        "indexing": int(any(report.progress < 1 for report in reports)),
        "percent_indexed": sum(report.progress for report in reports) / len(reports),
        "Index Errors": {
            "indexing failures": counts["hash_indexing_failures"],
            "last indexing error": reason,
            "last indexing error key": key,
            "background indexing status": "OK",
        },
    }


async def describe_shard(ctx: Context, name: bytes) -> bytes:
    """Return one shard's part of FT.INFO."""
    indexer = await catch_up(ctx, name, MAX_SCAN_WAIT_MS)
    index = indexer.index
    postings = [field.postings for fields in (index.texts, index.tags) for field in fields.values()]
    counts = {
        "num_docs": len(find_visible(ctx, index, Budget(ctx, 0))),
        "max_doc_id": len(index.keys),
        "num_terms": sum(len(text.postings.terms) for text in index.texts.values()),
        "num_records": sum(each.records for each in postings),
        "hash_indexing_failures": indexer.failures,
        "number_of_uses": indexer.uses,
        "vector_backlog": sum(field.index.backlog for field in index.vectors.values()),
    }
    word_count = sum(text.word_count for text in index.texts.values())
    report = _Report(counts, _measure(indexer), word_count, indexer.progress, indexer.last_error)
    return msgpack.encode(report)


def _measure(indexer: Indexer) -> dict[str, int]:
    index = indexer.index
    texts = index.texts.values()
    sizes = {
        "vector_index_sz_mb": sum(field.memory for field in index.vectors.values()),
        "offset_vectors_sz_mb": sum(text.memory - text.postings.memory for text in texts),
        "doc_table_size_mb": indexer.memory - index.memory + index.scores.memory,
        "sortable_values_size_mb": sum(keys.memory for keys in index.sort_keys.values())
        + sum(column.memory for column in index.strings.values()),
        "key_table_size_mb": index.key_memory,
        "geoshapes_sz_mb": sum(shapes.memory for shapes in index.shapes.values()),
    }
    rest = indexer.memory - sum(sizes.values())
    return {"inverted_sz_mb": rest, **sizes, "total_index_memory_sz_mb": indexer.memory}


async def list_tags(ctx: Context, name: bytes, field_name: bytes) -> Reply:
    """Execute FT.TAGVALS."""
    field = find_index(ctx, name).schema.fields.get(field_name)
    if field is None or field.type != "TAG":
        raise ReplyError("No such field" if field is None else "Not a tag field")
    replies = await ctx.gather(shard_functions.LIST_SHARD_TAGS, msgpack.encode((name, field_name)))
    tags = {tag for reply in replies for tag in msgpack.decode(reply, type=list[bytes])}
    return tags if ctx.protocol == 3 else sorted(tags)


async def list_shard_tags(ctx: Context, request: bytes) -> bytes:
    """Return one shard's part of FT.TAGVALS."""
    name, field_name = msgpack.decode(request, type=tuple[bytes, bytes])
    index = await open_index(ctx, name, lambda _: {field_name})
    if field_name not in index.tags:
        return msgpack.encode([])
    postings, budget = index.tags[field_name].postings, Budget(ctx, 0)
    budget.charge(LOOKUP_NS * len(postings.terms))
    visible = find_visible(ctx, index, budget)
    return msgpack.encode([tag for tag in postings.terms if postings.find(tag).intersect(visible)])


def explain_query(ctx: Context, name: bytes, text: bytes, args: Arguments) -> list[bytes]:
    """Return the lines of FT.EXPLAIN, of which the last is empty."""
    index = find_index(ctx, name)
    return [*explain(index.parse(text, parse_request(ctx, name, text, args).options)), b""]
