"""Splits multi-slot and broadcast requests, and merges the replies.

Which requests can be taken apart, and how replies are merged, follows from the command's tips,
which COMMAND shows: ``request_policy`` and ``response_policy``. The parts are executed one by one,
so the whole is not atomic.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.mode.routing import CROSS_SLOT
from sentrio.cluster.router.dispatcher import SKIPPED, UNCERTAIN
from sentrio.cluster.router.encoded import (
    read_items,
    read_number,
    read_text,
    write_items,
    write_text,
)
from sentrio.cluster.router.guard import NO_SLOT, Client, Handler, RouterGuard
from sentrio.cluster.router.upstream import (
    DISCARDED,
    NOT_EXECUTED,
    Callback,
    Identity,
    RequestGroup,
    UpstreamNode,
)
from sentrio.node.engine.command import READONLY, Command, KeySpec
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Reply

# Merges the encoded replies of all parts, none of which is an error.
Merge = Callable[[list[bytes]], bytes]
# Requests, each with the slot whose owner executes it.
Parts = list[tuple[int, list[bytes]]]

NULLS: Final = (b"$-1\r\n", b"_\r\n")
ALL_NODES: Final = "request_policy:all_nodes"
ALL_SHARDS: Final = "request_policy:all_shards"
# Broadcast commands that masters accept even while a script is running.
URGENT: Final = frozenset((b"script|kill", b"function|kill", b"function|stats"))
# Commands for all masters that are not about their data, so that failed ones can be left out.
BEST_EFFORT: Final = frozenset((b"info", b"pubsub", b"script"))


class ReplyCollector:
    """The replies to the parts of a request. ``on_end`` gets the merged one, or the first error."""

    __slots__ = ("client", "on_end", "size", "parts", "missing", "merge", "one_success_suffices")

    def __init__(
        self, client: Client, count: int, merge: Merge, on_end: Callable[[bytes], None]
    ) -> None:
        self.client = client
        self.on_end = on_end
        self.size = 0  # bytes of the parts so far
        self.parts: list[bytes] = [b""] * count
        self.missing = count
        self.merge = merge
        self.one_success_suffices = False  # one part that succeeds is enough

    def take(self, number: int, wire: bytes) -> None:
        """Take the reply to one part. If that is SKIPPED, the part is left out."""
        self.size += len(wire)
        self.parts[number] = wire if self.client.admit(self.size) else DISCARDED
        self.missing -= 1
        if self.missing:
            return
        self.parts = [part for part in self.parts if part != SKIPPED] or [SKIPPED]
        errors = [part for part in self.parts if part[0] == ERROR]
        # For SCRIPT KILL, prefer the error of the node that is running the script.
        errors.sort(key=lambda error: error.startswith(b"-NOTBUSY"))
        if errors and (not self.one_success_suffices or len(errors) == len(self.parts)):
            self.on_end(errors[0])
        else:
            self.on_end(self.merge([part for part in self.parts if part[0] != ERROR]))


class Splitting:
    """Splits multi-slot and broadcast requests. ``enabled`` is ``router-split``.

    ``cross_slot_handlers`` route multi-slot commands that have no request policy, by command name.
    ``reply_filters`` take a broadcast's arguments and merged reply, and return the client's reply.
    """

    def __init__(self, guard: RouterGuard) -> None:
        self.enabled = True
        self.cross_slot_handlers: dict[bytes, Handler] = {}
        self.reply_filters: dict[bytes, Callable[[list[bytes], bytes], bytes]] = {}
        self._guard = guard
        self._dispatcher = guard.dispatcher
        guard.handlers |= dict.fromkeys(SPECIAL_MERGES, self._broadcast)

    def split(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Route a request whose keys are in several slots, or that concerns all nodes."""
        if "request_policy:multi_shard" in command.spec.tips:
            return self._split_keys(client, command, argv)
        if self.is_broadcast(command):
            return self._broadcast(client, command, argv)
        substitute = self.cross_slot_handlers.get(command.name)
        if substitute is None or not self.enabled:
            return CROSS_SLOT
        return substitute(client, command, argv)

    # Requests with keys.

    def _split_keys(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        divided = self.split_by_slot(command, argv)
        if divided is None:
            return CROSS_SLOT
        parts, merge = divided
        self.scatter(client, parts, merge, bool(command.flags & READONLY))
        return NO_REPLY

    def split_by_slot(self, command: Command, argv: list[bytes]) -> tuple[Parts, Merge] | None:
        """Return a request for each slot, and how to merge their replies. None: impossible.

        Each request has the keys in its slot, with the arguments that follow a key.
        """
        tips = command.spec.tips
        if not self.enabled or "request_policy:multi_shard" not in tips:
            return None
        spec = command.spec.keys[0]
        step = spec.step
        positions = command.key_positions(argv)
        end = positions[-1] + step
        conditional = command.name == b"msetex" and {b"NX", b"XX"} & {w.upper() for w in argv[end:]}
        if conditional or end > len(argv):
            return None
        slots: dict[int, list[int]] = {}
        for number, at in enumerate(positions):
            slots.setdefault(key_slot(argv[at]), []).append(number)
        merge = _find_merge(command, _KeyOrder(list(slots.values())).merge)
        parts = []
        for slot, numbers in slots.items():
            words = _key_prefix(spec, argv, len(numbers))
            for number in numbers:
                words += argv[positions[number] : positions[number] + step]
            parts.append((slot, words + argv[end:]))
        return parts, merge

    def scatter(self, client: Client, parts: Parts, merge: Merge, is_retryable: bool) -> None:
        """Send a request to the owner of each slot, and promise the merged reply to the client."""
        batch, index = client.add()
        collector = ReplyCollector(client, len(parts), merge, partial(batch.fulfill, index))
        for number, (slot, words) in enumerate(parts):
            request = self._dispatcher.make(words, slot, is_retryable, client)
            if client.caching_request:
                request.group = RequestGroup([client.caching_request, words], False)
            request.receiver = Callback(partial(collector.take, number))
            self._dispatcher.send(client.pool, request)

    # Requests to all masters.

    def is_broadcast(self, command: Command) -> bool:
        """Return whether a command needs all masters."""
        if command.name in self._guard.local:
            return False
        if command.name in SPECIAL_MERGES:
            return True
        return ALL_SHARDS in command.spec.tips or ALL_NODES in command.spec.tips

    def _broadcast(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Send a request to all masters that own slots, or to all nodes."""
        is_urgent = command.name in URGENT
        if not self._guard.fence(client, command, argv, not is_urgent):
            return NO_REPLY
        parts, merge = self.fan_out(command, argv)
        if not parts:
            self._guard.forward(client, command, argv, NO_SLOT)
            return NO_REPLY
        dispatcher = self._dispatcher
        pool = client.pool
        if is_urgent:
            # A shared connection may be stuck behind the script. Use database 0, because a busy
            # node refuses SELECT.
            identity = Identity(client.user, client.password, client.session.protocol, 0)
            pool = dispatcher.open_pool(identity)
        batch, index = client.add()

        def end(wire: bytes) -> None:
            if is_urgent:
                dispatcher.close_pool(pool)
            rewrite_reply = self.reply_filters.get(command.name)
            batch.fulfill(index, wire if rewrite_reply is None else rewrite_reply(argv, wire))

        tips = command.spec.tips
        slotless_nodes = dispatcher.slotless_nodes if ALL_NODES in tips else []
        collector = ReplyCollector(client, len(parts) + len(slotless_nodes), merge, end)
        collector.one_success_suffices = "response_policy:one_succeeded" in tips
        for number, (slot, _) in enumerate(parts):
            request = dispatcher.make(argv, slot, bool(command.flags & READONLY), client)
            request.is_optional = _is_best_effort(command)
            take = partial(collector.take, number)
            request.receiver = Callback(partial(self._note_skipped, command, slot, take))
            dispatcher.send(pool, request)
        for number, target in enumerate(slotless_nodes, len(parts)):
            request = dispatcher.make(argv, 0, False)
            request.pinned = True
            take = partial(collector.take, number)
            request.receiver = Callback(partial(self._filter_slotless_reply, command, target, take))
            if target.is_failed:
                request.answer(SKIPPED)
            else:
                pool.open(target).post(request)
        return NO_REPLY

    def _note_skipped(
        self, command: Command, slot: int, take: Callable[[bytes], None], wire: bytes
    ) -> None:
        """Pass on the reply of a slot's owner, which may have failed since the request was made."""
        owner = self._dispatcher.owners[slot]
        if wire == SKIPPED and owner is not None:
            self._warn(command, owner)
        take(wire)

    def _filter_slotless_reply(
        self, command: Command, target: UpstreamNode, take: Callable[[bytes], None], wire: bytes
    ) -> None:
        """Pass on the reply of a node without slots, or skip the node if it is down.

        Its other errors matter only for commands that change settings, because a node that has just
        joined may not know the user yet.
        """
        if wire.startswith((*NOT_EXECUTED, UNCERTAIN)):
            self._warn(command, target)
            wire = SKIPPED
        elif wire[0] == ERROR and not _changes_settings(command):
            wire = SKIPPED
        take(wire)

    def _warn(self, command: Command, target: UpstreamNode) -> None:
        """Log that a node has missed a change of settings."""
        if _changes_settings(command):
            self._dispatcher.engine.log.warning(
                f"'{command.name.decode()}' has not reached {target}, which is down. Repeat it "
                "when the node is back."
            )

    def fan_out(self, command: Command, argv: list[bytes]) -> tuple[Parts, Merge]:
        """Return a request for each master, with its first slot, and how to merge their replies.

        Masters that have failed are left out if the request does not need their data. Without any
        parts, one node has to report the error.
        """
        masters = self._dispatcher.masters()
        alive = [(slot, target) for slot, target in masters if not target.is_failed]
        if alive and _is_best_effort(command):
            for _, target in masters:
                if target.is_failed:
                    self._warn(command, target)
            masters = alive
        merge = SPECIAL_MERGES.get(command.name) or _find_merge(command, concatenate)
        return [(slot, argv) for slot, _ in masters], merge


def _is_best_effort(command: Command) -> bool:
    """Return whether a request for all masters can do without those that have failed."""
    return (command.container or command).name in BEST_EFFORT or ALL_NODES in command.spec.tips


def _changes_settings(command: Command) -> bool:
    """Return whether a broadcast changes node settings. Clients reload missing scripts."""
    tips = command.spec.tips
    is_report = "nondeterministic_output" in tips
    return ALL_NODES in tips and not is_report and not command.name.startswith(b"script|")


def _find_merge(command: Command, default: Merge) -> Merge:
    """Return how the command's tips say that replies are merged."""
    for tip in command.spec.tips:
        if tip.startswith("response_policy:"):
            return MERGES.get(tip.partition(":")[2], default)
    return default


def _key_prefix(spec: KeySpec, argv: list[bytes], count: int) -> list[bytes]:
    """Return what precedes the keys in a request with ``count`` of them."""
    words = argv[: spec.index]
    if spec.keynum is not None:
        words += [b"%d" % count]
    return words


# Merging.


def merge_sum(parts: list[bytes]) -> bytes:
    return b":%d\r\n" % sum(map(read_number, parts))


def merge_min(parts: list[bytes]) -> bytes:
    return b":%d\r\n" % min(map(read_number, parts))


def merge_max(parts: list[bytes]) -> bytes:
    return b":%d\r\n" % max(map(read_number, parts))


def take_first(parts: list[bytes]) -> bytes:
    return parts[0]


def concatenate(parts: list[bytes]) -> bytes:
    """Join arrays. Of other replies, return the first."""
    if parts[0][0] not in b"*~%":
        return parts[0]
    return write_items([item for part in parts for item in read_items(part)])


def merge_logical_and(parts: list[bytes]) -> bytes:
    """Return the least number, or the least of each position in arrays."""
    if parts[0][0] != 42:
        return merge_min(parts)
    return write_items(
        [merge_min(list(each)) for each in zip(*map(read_items, parts), strict=True)]
    )


def merge_union(parts: list[bytes]) -> bytes:
    return write_items(list(dict.fromkeys(item for part in parts for item in read_items(part))))


def merge_counts(parts: list[bytes]) -> bytes:
    """Add the numbers that follow the names, which are the same in all parts."""
    columns = list(zip(*map(read_items, parts), strict=True))
    return write_items(
        [merge_sum(list(column)) if at % 2 else column[0] for at, column in enumerate(columns)]
    )


def choose_any(parts: list[bytes]) -> bytes:
    found = [part for part in parts if part not in NULLS]
    return random.choice(found) if found else parts[0]


MERGES: Final[dict[str, Merge]] = {
    "agg_sum": merge_sum,
    "agg_min": merge_min,
    "agg_max": merge_max,
    "agg_logical_and": merge_logical_and,
    "all_succeeded": take_first,
    "one_succeeded": take_first,
}


class _KeyOrder:
    """Brings the elements of several arrays into the order of the keys.

    ``places`` has the positions of each part's elements.
    """

    __slots__ = ("places",)

    def __init__(self, places: list[list[int]]) -> None:
        self.places = places

    def merge(self, parts: list[bytes]) -> bytes:
        items: list[bytes] = [b""] * sum(map(len, self.places))
        for places, part in zip(self.places, parts, strict=True):
            for place, item in zip(places, read_items(part), strict=True):
                items[place] = item
        return write_items(items)


# INFO.

ROUTER_SECTION: Final = "Router"
# Fields that are sums over all masters. Others are those of the first.
SUMMED_FIELDS: Final = frozenset(
    (
        *(b"used_memory", b"used_memory_rss", b"used_memory_peak", b"used_memory_dataset"),
        *(b"total_system_memory", b"maxmemory", b"total_commands_processed"),
        *(b"instantaneous_ops_per_sec", b"total_net_input_bytes", b"total_net_output_bytes"),
        *(b"total_connections_received", b"connected_clients", b"blocked_clients"),
        *(b"expired_keys", b"evicted_keys", b"keyspace_hits", b"keyspace_misses"),
        *(b"rdb_changes_since_last_save", b"pubsub_channels", b"pubsub_patterns"),
        *(b"used_cpu_sys", b"used_cpu_user", b"connected_slaves"),
    )
)
# What tells a client that the server belongs to a cluster.
OVERRIDDEN_FIELDS: Final = {
    b"redis_mode": b"standalone",
    b"cluster_enabled": b"0",
    b"role": b"master",
}


def merge_info(parts: list[bytes]) -> bytes:
    """Merge the texts of INFO. A section has all fields that any master's section has."""
    sections: dict[bytes, dict[bytes, list[bytes]]] = {}
    for part in parts:
        fields: dict[bytes, list[bytes]] = {}
        for line in read_text(part).split(b"\r\n"):
            if line.startswith(b"#"):
                fields = sections.setdefault(line, {})
            elif line:
                name, _, value = line.partition(b":")
                fields.setdefault(name, []).append(value)
    sections.pop(b"# " + ROUTER_SECTION.encode(), None)  # of masters that are routers, too
    lines: list[bytes] = []
    for title, fields in sections.items():
        lines += [b"", title] if lines else [title]
        lines += [b"%b:%b" % (name, _merge_field(name, values)) for name, values in fields.items()]
    return write_text(b"\r\n".join([*lines, b""]), parts[0])


def _merge_field(name: bytes, values: list[bytes]) -> bytes:
    if name in OVERRIDDEN_FIELDS:
        return OVERRIDDEN_FIELDS[name]
    if name in SUMMED_FIELDS:
        if any(b"." in value for value in values):
            return b"%.6f" % sum(map(float, values))
        return b"%d" % sum(map(int, values))
    if name.startswith(b"db") and b"keys=" in values[0]:
        counts: dict[bytes, int] = {}
        for value in values:
            for field in value.split(b","):
                word, _, number = field.partition(b"=")
                counts[word] = counts.get(word, 0) + int(number)
        if b"avg_ttl" in counts:
            counts[b"avg_ttl"] //= len(values)
        return b",".join([b"%b=%d" % entry for entry in counts.items()])
    return values[0]


# Commands whose tips do not say how to merge their replies.
SPECIAL_MERGES: Final[dict[bytes, Merge]] = {
    b"info": merge_info,
    b"randomkey": choose_any,
    b"pubsub|channels": merge_union,
    b"pubsub|shardchannels": merge_union,
    b"pubsub|numsub": merge_counts,
    b"pubsub|shardnumsub": merge_counts,
    b"pubsub|numpat": merge_sum,
}
