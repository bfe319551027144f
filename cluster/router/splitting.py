"""Splits multi-slot requests, and merges the replies.

Which requests can be taken apart, and how replies are merged, follows from the command's tips,
which COMMAND shows: ``request_policy`` and ``response_policy``. The parts are executed one by one,
so the whole is not atomic.
"""

from __future__ import annotations

from functools import partial

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.mode.routing import CROSS_SLOT
from sentrio.cluster.router.encoded import (
    read_items,
    write_items,
)
from sentrio.cluster.router.guard import Client, Handler, RouterGuard
from sentrio.cluster.router.merging import (
    Merge,
    Parts,
    ReplyCollector,
    find_merge,
)
from sentrio.cluster.router.upstream import (
    Callback,
    RequestGroup,
)
from sentrio.node.engine.command import READONLY, Command, KeySpec
from sentrio.node.protocol.resp import NO_REPLY, Reply


class Splitting:
    """Splits multi-slot requests. ``enabled`` is ``router-split``.

    ``cross_slot_handlers`` route multi-slot commands that have no request policy, by command name.
    """

    def __init__(self, guard: RouterGuard) -> None:
        self.enabled = True
        self.cross_slot_handlers: dict[bytes, Handler] = {}
        self._dispatcher = guard.dispatcher

    def split(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Route a request whose keys are in several slots."""
        if "request_policy:multi_shard" in command.spec.tips:
            return self._split_keys(client, command, argv)
        substitute = self.cross_slot_handlers.get(command.name)
        if substitute is None or not self.enabled:
            return CROSS_SLOT
        return substitute(client, command, argv)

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
        merge = find_merge(command, _KeyOrder(list(slots.values())).merge)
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


def _key_prefix(spec: KeySpec, argv: list[bytes], count: int) -> list[bytes]:
    """Return what precedes the keys in a request with ``count`` of them."""
    words = argv[: spec.index]
    if spec.keynum is not None:
        words += [b"%d" % count]
    return words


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
