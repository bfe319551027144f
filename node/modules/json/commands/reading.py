"""JSON.GET, JSON.MGET and JSON.RESP."""

from __future__ import annotations

from typing import Final

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError
from sentrio.node.modules.json.cache import PARSE_NS_PER_BYTE
from sentrio.node.modules.json.commands.formats import expand, take_format, to_resp
from sentrio.node.modules.json.commands.targets import (
    CONVERT_NS_PER_BYTE,
    NO_PATH,
    SERIALIZE_NS_PER_BYTE,
    get_first,
    load_for_paths,
    offload_result,
    read_values,
)
from sentrio.node.modules.json.document import Document, to_text
from sentrio.node.modules.json.layout import Layout
from sentrio.node.modules.json.path import ROOTS, Evaluation, compile_path, is_legacy
from sentrio.node.modules.json.registration import DOCUMENT
from sentrio.node.modules.json.text import serialize
from sentrio.node.modules.json.tree import Json

LAYOUT_OPTIONS: Final = (b"indent", b"newline", b"space")
# The maximum length of INDENT, NEWLINE and SPACE. These strings are repeated for each value, and
# INDENT also for each level.
MAX_LAYOUT_BYTES: Final = 32
MAX_UNCHECKED_BYTES: Final = 1024 * 1024  # a shorter reply is checked once it is complete
WRONG_ARITY: Final = b"ERR wrong number of arguments for 'json.get' command"


def get(ctx: Context, key: bytes, words: tuple[bytes, ...]) -> Reply:
    path = words[0] if words else b"."
    if len(words) > 1 or (path not in ROOTS and path.isalpha()):
        return _get_with_options(ctx, key, Arguments(list(words), 0))
    document = ctx.get(key, DOCUMENT)
    if document is None:
        return None
    text = _read_text(ctx, document, path)
    if text is None:
        raise ReplyError(NO_PATH)
    return text


def get_many(ctx: Context, keys: list[bytes], path: bytes) -> Reply:
    documents = [_find_document(ctx, key) for key in keys]
    if path not in ROOTS:
        ctx.offload(sum(len(each) for each in documents if _is_cold(each)) * PARSE_NS_PER_BYTE)
    texts: list[bytes | None] = []
    size = 0
    for document in documents:
        text = _read_text(ctx, document, path) if document else None
        size += len(text or b"")
        if size > MAX_UNCHECKED_BYTES:
            ctx.check_reply_size(size)
        texts.append(text)
    return texts


def get_resp(ctx: Context, key: bytes, path: bytes) -> Reply:
    document = ctx.get(key, DOCUMENT)
    if document is None:
        return None
    values = read_values(ctx, document, path)
    offload_result(ctx, document, values, CONVERT_NS_PER_BYTE)
    return to_resp(get_first(values)) if is_legacy(path) else [to_resp(each) for each in values]


def _find_document(ctx: Context, key: bytes) -> Document:
    """Return a key's document, or empty bytes if the key is missing or has another type."""
    try:
        return ctx.get(key, DOCUMENT) or b""
    except ReplyError:
        return b""


def _is_cold(document: Document) -> bool:
    return isinstance(document, bytes) or not document.is_hot


def _read_text(ctx: Context, document: Document, path: bytes) -> bytes | None:
    """Return the JSON at a path, or None if a legacy path has no match."""
    if path in ROOTS:
        if not isinstance(document, bytes):
            ctx.offload(0 if document.text else document.size * SERIALIZE_NS_PER_BYTE)
            document = to_text(document)
        return document if path == b"." else b"[" + document + b"]"
    values = read_values(ctx, document, path)
    offload_result(ctx, document, values, SERIALIZE_NS_PER_BYTE)
    if is_legacy(path):
        return serialize(values[0]) if values else None
    return serialize(values)


def _get_with_options(ctx: Context, key: bytes, args: Arguments) -> Reply:
    paths, layout, expansion = _take_options(ctx, args)
    if max(map(len, layout)) > MAX_LAYOUT_BYTES:
        raise ReplyError(f"ERR INDENT, NEWLINE and SPACE can have at most {MAX_LAYOUT_BYTES} bytes")
    document = ctx.get(key, DOCUMENT)
    if document is None:
        return None
    results = _read_paths(ctx, document, paths)
    is_converted = expansion is not None or any(layout)
    ns_per_byte = CONVERT_NS_PER_BYTE if is_converted else SERIALIZE_NS_PER_BYTE
    offload_result(ctx, document, results, ns_per_byte)
    if expansion is not None:
        return [[expand(value, expansion, layout) for value in values] for values in results]
    if all(map(is_legacy, paths)):
        results = [get_first(values) for values in results]
    if len(paths) == 1:
        return layout.format(results[0])
    return layout.format(dict(zip(map(bytes.decode, paths), results, strict=True)))


def _take_options(ctx: Context, args: Arguments) -> tuple[list[bytes], Layout, bytes | None]:
    paths = []
    layout = {}
    expansion = None
    while args.remaining():
        keyword = args.take_keyword()
        if keyword in LAYOUT_OPTIONS:
            layout[keyword.decode()] = args.take(WRONG_ARITY)
        elif keyword == b"format":
            expansion = take_format(ctx, args, b"STRING")
        elif keyword != b"noescape":  # NOESCAPE is ignored: it is the default since RedisJSON 2
            paths.append(args.previous())
    return paths or [b"."], Layout(**layout), expansion


def _read_paths(ctx: Context, document: Document, paths: list[bytes]) -> list[Json]:
    """Return the list of values for each path. All paths share one work limit (`Evaluation`)."""
    queries = [compile_path(path) for path in paths]
    evaluation = Evaluation(load_for_paths(ctx, document, queries))
    results = []
    for query in queries:
        values = [match.value for match in query.evaluate(evaluation)]
        offload_result(ctx, document, values, SERIALIZE_NS_PER_BYTE)
        evaluation.charge_size(values)
        results.append(values)
    return results
