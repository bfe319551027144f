"""Merges the masters' diagnostic reports (logs, statistics and advice) into one reply.

Each function takes the encoded replies as its last argument, and preserves their protocol: a RESP3
map stays a map, and a RESP2 map stays a flat array.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.router.administration.command_logs import list_log_merges
from sentrio.cluster.router.administration.info import RouterInfo
from sentrio.cluster.router.encoded import (
    NULLS,
    read_items,
    read_number,
    read_pairs,
    read_text,
    write_items,
    write_number,
    write_pairs,
    write_text,
)
from sentrio.cluster.router.planning.broadcasts import ReportMerge
from sentrio.cluster.router.planning.merging import merge_max, merge_min, merge_sum
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.node.config import Scope
from sentrio.node.config.directives import find_scope
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import encode, encode_error
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.services.diagnostics.hotkeys import MAX_KEYS
from sentrio.node.services.diagnostics.latency import SPIKES_TITLE

TEXT_REPORTS: Final = (
    b"latency|graph",
    b"memory|doctor",
    b"memory|malloc-stats",
)
AGGREGATES: Final = b"*%"
INTEGER: Final = ord(":")
DOUBLE: Final = ord(",")
DEFAULT_LOG_COUNT: Final = 10
MAX_LATENCY_SAMPLES: Final = 160  # per event, the same limit as on a single server
# The numbers in HOTKEYS GET that are not summed.
HOT_KEYS_MERGES: Final = {
    b"tracking-active": merge_max,
    b"sample-ratio": merge_max,
    b"collection-start-time-unix-ms": merge_min,
    b"collection-duration-ms": merge_max,
}
# The ratios in MEMORY STATS, as field name -> (dividend, divisor, factor).
MEMORY_QUOTIENTS: Final = {
    b"dataset.percentage": (b"dataset.bytes", b"net", 100),
    b"peak.percentage": (b"total.allocated", b"peak.allocated", 100),
    b"allocator-fragmentation.ratio": (b"allocator.active", b"allocator.allocated", 1),
    b"allocator-rss.ratio": (b"allocator.resident", b"allocator.active", 1),
    b"rss-overhead.ratio": (b"rss", b"allocator.resident", 1),
    b"fragmentation": (b"rss", b"total.allocated", 1),
}


def list_report_merges(dispatcher: Dispatcher, info: RouterInfo) -> dict[bytes, ReportMerge]:
    """Return the function that merges each report, by the name of its command."""

    def list_masters() -> list[str]:
        return [str(master) for _, master in dispatcher.slots.masters() if not master.is_failed]

    return {
        b"info": info.merge,
        b"debug": lambda argv, parts: merge_debug(list_masters(), argv, parts),
        b"config|get": lambda argv, parts: merge_directives(
            dispatcher.slots.has_one_shard, argv, parts
        ),
        b"module|list": lambda _, parts: merge_modules(parts),
        b"acl|log": merge_acl_log,
        **list_log_merges(dispatcher.engine),
        b"function|stats": lambda _, parts: merge_function_stats(parts),
        b"hotkeys|get": lambda _, parts: merge_hot_keys(parts),
        b"latency|doctor": lambda _, parts: merge_diagnoses(list_masters(), parts),
        b"latency|history": lambda _, parts: merge_latency_history(parts),
        b"latency|latest": lambda _, parts: merge_latency_latest(parts),
        b"memory|stats": lambda _, parts: merge_memory_stats(parts),
        **dict.fromkeys(TEXT_REPORTS, lambda _, parts: merge_texts(list_masters(), parts)),
    }


def merge_directives(has_one_shard: bool, argv: list[bytes], parts: list[bytes]) -> bytes:
    """Merge CONFIG GET, keeping only the values that hold for the whole cluster.

    A pattern leaves out the other directives. Asking for one of them by name returns an error.
    """
    named = {word.lower() for word in argv[2:]}
    fields = {}
    for name, values in _group(list(dict.fromkeys(parts))).items():
        scope = find_scope(name.decode("latin-1"))
        if scope is Scope.FILES and not has_one_shard:
            refusal = refusals.FILES_OF_ONE_NODE
        elif len(set(values)) > 1 and not scope.governs_routers:
            refusal = refusals.MASTERS_DIFFER
        else:
            fields[name] = values[0]
            continue
        if name.lower() in named:
            return encode_error(refusal % name.lower())
    return write_pairs(fields, parts[0])


def merge_modules(parts: list[bytes]) -> bytes:
    """Merge MODULE LIST: the oldest version of each module that all masters have."""
    modules: dict[bytes, list[tuple[int, bytes]]] = {}
    for part in parts:
        for item in read_items(part):
            fields = read_pairs(item)
            modules.setdefault(fields[b"name"], []).append((read_number(fields[b"ver"]), item))
    return write_items([min(each)[1] for each in modules.values() if len(each) == len(parts)])


def merge_acl_log(argv: list[bytes], parts: list[bytes]) -> bytes:
    """Merge ACL LOG, newest first. Entries about the same denial become one."""
    if parts[0][0] not in AGGREGATES:  # the OK reply to ACL LOG RESET
        return parts[0]
    items = [item for part in parts for item in read_items(part)]
    entries: dict[tuple[bytes, ...], dict[bytes, bytes]] = {}
    for fields in sorted(map(read_pairs, items), key=_get_age):
        denial = tuple(fields[name] for name in (b"reason", b"context", b"object", b"username"))
        newest = entries.setdefault(denial, fields)
        if newest is not fields:
            for name, merge in ((b"count", merge_sum), (b"timestamp-created", merge_min)):
                if name in newest and name in fields:
                    newest[name] = merge([newest[name], fields[name]])
    count = max(0, int(argv[2])) if len(argv) > 2 else DEFAULT_LOG_COUNT
    return write_items([write_pairs(fields, items[0]) for fields in entries.values()][:count])


def _get_age(fields: dict[bytes, bytes]) -> float:
    return float(read_text(fields[b"age-seconds"]))


def merge_memory_stats(parts: list[bytes]) -> bytes:
    """Sum the sizes in the masters' MEMORY STATS, and recompute the ratios from the sums."""
    fields = read_pairs(_add_maps(parts))
    sizes = {name: read_number(wire) for name, wire in fields.items() if wire[0] == INTEGER}
    sizes[b"net"] = sizes[b"total.allocated"] - sizes[b"startup.allocated"]
    sizes[b"rss"] = sizes[b"total.allocated"] + sizes[b"fragmentation.bytes"]
    keys = sizes[b"keys.count"]
    fields[b"keys.bytes-per-key"] = write_number(sizes[b"net"] // keys if keys else 0)
    for name, (dividend, divisor, factor) in MEMORY_QUOTIENTS.items():
        text = b"%.17g" % (factor * sizes[dividend] / max(1, sizes[divisor]))
        model = fields[name]
        fields[name] = b",%b\r\n" % text if model[0] == DOUBLE else write_text(text, model)
    # Sort the databases. Otherwise a database that the first master lacks would be listed last.
    names = [name for name in fields if not _is_database(name)]
    at = names.index(b"overhead.total")
    names[at:at] = sorted(filter(_is_database, fields), key=lambda name: int(name[3:]))
    return write_pairs({name: fields[name] for name in names}, parts[0])


def _is_database(name: bytes) -> bool:
    return name.startswith(b"db.") and name[3:].isdigit()


def _add_maps(parts: list[bytes]) -> bytes:
    """Sum the integers in nested maps. Take all other values from the first map."""
    if parts[0][0] == INTEGER:
        return merge_sum(parts)
    if parts[0][0] not in AGGREGATES:
        return parts[0]
    return write_pairs({name: _add_maps(each) for name, each in _group(parts).items()}, parts[0])


def _group(parts: list[bytes]) -> dict[bytes, list[bytes]]:
    """Return, for each field name, the list of its values in the encoded maps."""
    values: dict[bytes, list[bytes]] = {}
    for part in parts:
        for name, value in read_pairs(part).items():
            values.setdefault(name, []).append(value)
    return values


def merge_function_stats(parts: list[bytes]) -> bytes:
    """Return the FUNCTION STATS of a master that is running a function, or the first reply."""
    running = (part for part in parts if read_pairs(part)[b"running_script"] not in NULLS)
    return next(running, parts[0])


def merge_hot_keys(parts: list[bytes]) -> bytes:
    """Merge HOTKEYS GET: the sums of the masters' totals, and the heaviest of all their keys."""
    reports = [report for part in parts for report in read_items(part)]
    if not reports:
        return parts[0]
    values = _group(reports)
    count = max(map(read_number, values.pop(b"count", [write_number(MAX_KEYS)])))
    fields = {}
    for name, each in values.items():
        if name == b"selected-slots":
            fields[name] = encode([[0, SLOTS - 1]], 2)
        elif name.startswith(b"by-"):
            items = [item for ranking in each for item in read_items(ranking)]
            pairs = sorted(zip(items[::2], items[1::2], strict=True), key=_get_weight, reverse=True)
            fields[name] = write_items([item for pair in pairs[:count] for item in pair])
        else:
            fields[name] = HOT_KEYS_MERGES.get(name, merge_sum)(each)
    return write_items([write_pairs(fields, reports[0])])


def _get_weight(pair: tuple[bytes, bytes]) -> int:
    return read_number(pair[1])


def merge_latency_latest(parts: list[bytes]) -> bytes:
    """Merge LATENCY LATEST: each event's latest spike and worst duration over all masters."""
    events: dict[bytes, list[list[bytes]]] = {}
    for part in parts:
        for fields in map(read_items, read_items(part)):
            events.setdefault(fields[0], []).append(fields)
    items = []
    for reports in events.values():
        latest = max(reports, key=lambda fields: list(map(read_number, fields[1:3])))
        worst = merge_max([fields[3] for fields in reports])
        items.append(write_items([*latest[:3], worst]))
    return write_items(items)


def merge_latency_history(parts: list[bytes]) -> bytes:
    """Merge LATENCY HISTORY: keep the worst spike of each second, oldest first."""
    items = [item for part in parts for item in read_items(part)]
    samples = dict(sorted((read_number(at), read_number(ms)) for at, ms in map(read_items, items)))
    pairs = [write_items(list(map(write_number, sample))) for sample in samples.items()]
    return write_items(pairs[-MAX_LATENCY_SAMPLES:])


def merge_diagnoses(masters: Sequence[str], parts: list[bytes]) -> bytes:
    """Merge LATENCY DOCTOR. A report of spikes always appears under its master's address."""
    has_spikes = read_text(parts[0]).startswith(SPIKES_TITLE.encode())
    return _label_texts(masters, parts) if has_spikes else merge_texts(masters, parts)


def merge_texts(masters: Sequence[str], parts: list[bytes]) -> bytes:
    """Merge text reports: one copy if all are equal, or each under its master's address."""
    return parts[0] if len(set(parts)) == 1 else _label_texts(masters, parts)


def _label_texts(masters: Sequence[str], parts: list[bytes]) -> bytes:
    names = masters if len(masters) == len(parts) else ["One of the masters"] * len(parts)
    texts = [
        b"# %b\n%b\n" % (name.encode(), read_text(part).rstrip(b"\n"))
        for name, part in zip(names, parts, strict=True)
    ]
    return write_text(b"\n".join(texts), parts[0])


def merge_debug(masters: Sequence[str], argv: list[bytes], parts: list[bytes]) -> bytes:
    """Merge DEBUG: combine digests, and list the texts that differ.

    As on a single server, the digest of an empty data set or of a missing key is zero.
    """
    if argv[1].lower() == b"digest-value":
        return write_items([max(each) for each in zip(*map(read_items, parts), strict=True)])
    if argv[1].lower() != b"digest":
        return merge_texts(masters, parts)
    digest = 0
    for part in parts:
        digest ^= int(read_text(part), 16)
    return b"+%040x\r\n" % digest
