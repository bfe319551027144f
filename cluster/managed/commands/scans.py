"""SCAN, HSCAN, SSCAN and ZSCAN for a router's clients, whose cursors must be valid on any node.

A node's own cursor is a position in its hash order, which differs between processes. After a
failover, a restart or a slot move, it would skip elements.

SCAN therefore uses an order that all nodes share (:mod:`sentrio.cluster.member.scan_order`). A
collection has no such order, so its cursor identifies the hash function, and a process with another
one starts over. The pages grow each time, so that the scan ends even if its key keeps moving.
"""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.routing import DOWN, TRY_AGAIN, UNBOUND
from sentrio.cluster.member.scan_order import split_cursor
from sentrio.cluster.member.slot_keys import scan_slots
from sentrio.cluster.protocol.state import slot_bits
from sentrio.node.engine.command import Command, Handler
from sentrio.node.engine.component import Component
from sentrio.node.engine.interception import Interception
from sentrio.node.engine.options import scan_cursor, scan_options, scan_reply
from sentrio.node.engine.proxies import note_refusal, serves_router
from sentrio.node.engine.session import Session
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import Error, Reply, ReplyError
from sentrio.node.services.keys.commands import choose_keys
from sentrio.node.structures.table import POSITION_COUNT

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.engine.engine import Engine

# A collection's cursor consists of the fingerprint, the number of restarts and the position. These
# take 19, 2 and 32 bits, so the cursor fits in a JavaScript number.
HASH_FINGERPRINT: Final = hash(b"cursor") % (1 << 19)
MIN_COUNTS: Final = (1, 2_000, 20_000, 200_000)  # by the number of restarts


class RoutedScans(Component):
    """Intercepts the scan commands for requests that come from a router, also within scripts."""

    def __init__(self, engine: Engine, cluster: ManagedCluster) -> None:
        super().__init__(engine)
        self._cluster = cluster
        engine.table.intercept(Interception.ROUTED_KEY_SCAN, self._scan_keys)
        engine.table.intercept(Interception.ROUTED_ELEMENT_SCAN, _scan_collection)

    def _scan_keys(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        """Return a page that ends, at the latest, before a slot that this node does not serve."""
        if not serves_router(ctx):
            return handler(ctx, argv)
        slot, checksum = split_cursor(scan_cursor(argv[1]))
        options = scan_options(argv, 2, takes_type=True)
        end = self._find_unserved(slot)
        if end == slot:
            refusal = self._refuse(ctx, slot)
            note_refusal(ctx, refusal)
            raise ReplyError(refusal.text)
        cursor, keys = scan_slots(ctx.db, slot, checksum, end, options.count)
        return scan_reply(cursor, [*choose_keys(ctx.db, keys, options)])

    def _find_unserved(self, start: int) -> int:
        """Return the first slot from ``start`` on of which this node may lack keys, or SLOTS."""
        cluster = self._cluster
        state = cluster.state
        served = slot_bits(state.myself.slots) if state.up else 0
        ahead = (served & ~(cluster.slot_migration.leaving | cluster.hidden_slots.bits)) >> start
        end = start + (ahead ^ (ahead + 1)).bit_length() - 1
        return min([end, *(slot for slot in state.migrating if slot >= start)])

    def _refuse(self, ctx: Session, slot: int) -> Error:
        state, redirector = self._cluster.state, self._cluster.redirector
        owner = state.owners[slot]
        if owner is None:
            return UNBOUND
        if owner is not state.myself:
            return redirector.redirect(ctx, b"MOVED", slot, owner)
        redirector.report_split(ctx, slot)
        return TRY_AGAIN if state.up else DOWN


def _scan_collection(command: Command, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
    if not serves_router(ctx):
        return handler(ctx, argv)
    tag, position = divmod(scan_cursor(argv[2]), POSITION_COUNT)
    fingerprint, restarts = divmod(tag, len(MIN_COUNTS))
    if position and fingerprint != HASH_FINGERPRINT:
        position, restarts = 0, min(restarts + 1, len(MIN_COUNTS) - 1)
    options = _raise_count(argv[3:], MIN_COUNTS[restarts]) if restarts else argv[3:]
    reply = handler(ctx, [*argv[:2], b"%d" % position, *options])
    assert isinstance(reply, list)
    assert isinstance(reply[0], bytes)
    position = int(reply[0])
    tag = HASH_FINGERPRINT * len(MIN_COUNTS) + restarts
    return [b"%d" % (tag * POSITION_COUNT + position if position else 0), reply[1]]


def _raise_count(options: list[bytes], minimum: int) -> list[bytes]:
    """Return a scan's options with a COUNT of at least ``minimum``. The last COUNT applies."""
    counts = [
        parse_integer(value) or 0 for name, value in pairwise(options) if name.lower() == b"count"
    ]
    return [*options, b"COUNT", b"%d" % max([minimum, *counts])]
