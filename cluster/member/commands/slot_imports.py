"""CLUSTER MIGRATION: Redis's interface to the atomic slot migration of :mod:`.slot_moves`.

The operator sends it to the target, which asks the slots' owner to export them. Behaviour and texts
follow Redis 8.8, except that a failed migration is not retried.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.member.commands.family import ClusterFamily, parse_slot
from sentrio.cluster.protocol import slot_moves
from sentrio.cluster.protocol.slot_moves import SlotMove
from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.engine.arguments import arity_error
from sentrio.node.engine.command import Group
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import NO_REPLY, Map, Reply, ReplyError
from sentrio.node.protocol.slots import find_ranges, iterate_slots

GROUP: Final = Group("cluster")

UNKNOWN: Final = b"ERR unknown argument"
STATES: Final = {
    slot_moves.CONNECTING: b"connecting",
    slot_moves.WAITING_TO_SNAPSHOT: b"wait-bgsave-start",
    slot_moves.SNAPSHOTTING: b"send-bulk-and-stream",
    slot_moves.REPLICATING: b"send-stream",
    slot_moves.WAITING_TO_PAUSE: b"send-stream",
    slot_moves.PAUSED: b"handoff",
    slot_moves.GRANTED: b"stream-eof",
    slot_moves.WAITING_FOR_ACK: b"syncslots-reply",
    slot_moves.RECEIVING: b"accumulate-buffer",
    slot_moves.WAITING_FOR_PAUSED: b"wait-stream-eof",
    slot_moves.OBSERVED: b"wait-stream-eof",
    slot_moves.REQUESTED: b"takeover",
    slot_moves.CLEANING: b"failed",
    slot_moves.SUCCESS: b"completed",
    slot_moves.FAILED: b"failed",
    slot_moves.CANCELLED: b"canceled",
}
"""Maps each state of a slot move to the closest state that Redis reports."""


class SlotImportCommands(ClusterFamily):
    """CLUSTER MIGRATION with IMPORT, STATUS and CANCEL."""

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|migration",
        -4,
        "admin stale no_async_loading",
        since="8.4.0",
        complexity="O(N) to import N slots, or to list or cancel among N remembered migrations",
        summary="Moves slots with all their keys to this node, and describes or cancels that.",
        syntax="subcommand=<IMPORT start-slot end-slot [start-slot end-slot ...] | "
        "CANCEL <ID task-id:string | ALL> | STATUS <ID task-id:string | ALL>>",
    )
    def migration(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a task ID (IMPORT), a count (CANCEL), or a map for each migration (STATUS)."""
        cluster = self._mode
        word = argv[2].upper()
        if word == b"IMPORT":
            return self._import(ctx, argv)
        if word not in (b"STATUS", b"CANCEL"):
            raise ReplyError(UNKNOWN)
        name: str | None = None  # None selects all migrations
        if argv[3].upper() == b"ID":
            if len(argv) != 5:
                raise arity_error(b"cluster|migration")
            name = argv[4].decode("latin-1")
        elif argv[3].upper() != b"ALL":
            raise ReplyError(UNKNOWN)
        elif len(argv) != 4:
            raise arity_error(b"cluster|migration")
        if word == b"CANCEL":
            count = cluster.machine.slot_moves.cancel(cluster.now(), name)
            cluster.settle()
            return count
        myself = cluster.state.myself.name
        return [
            _describe(move)
            for move in cluster.machine.slot_moves.all
            if (move.is_export or move.target == myself) and name in (None, move.name)
        ]

    def _import(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Start an import. The reply is the migration's name, sent once the source connects."""
        if len(argv) % 2 == 0:
            raise arity_error(b"cluster|migration")
        slots = _read_slots(argv[3:])
        source = self._find_source(slots)
        if ctx.deny_blocking:
            raise ReplyError(b"ERR Command not allowed inside a transaction")
        self._mode.slot_migration.requests.send(
            source, slots, self.engine.blocking.wait(ctx, argv, 0, None)
        )
        return NO_REPLY

    def _find_source(self, slots: int) -> ClusterNode:
        """Return the node that owns ``slots``. Raises ReplyError if they cannot be imported now."""
        state = self._mode.state
        if state.myself.is_replica:
            raise ReplyError(b"ERR slot migration not allowed on replica.")
        if state.migrating or state.importing:
            raise ReplyError(b"ERR all slot states must be STABLE to start a slot migration task.")
        awaited = self._mode.machine.slot_moves.imported | self._mode.slot_migration.requests.slots
        owners: set[ClusterNode] = set()
        for first, last in find_ranges(slots):
            if awaited & (1 << last + 1) - (1 << first):
                raise ReplyError(
                    b"ERR overlapping import exists for slot range: %d-%d" % (first, last)
                )
            for slot in range(first, last + 1):
                owner = state.owners[slot]
                if owner is None:
                    raise ReplyError(b"ERR slot has no owner: %d" % slot)
                owners.add(owner)
                if len(owners) > 1:
                    raise ReplyError(b"ERR slots belong to different source nodes")
        source = owners.pop()
        if source is state.myself:
            raise ReplyError(b"ERR this node is already the owner of the slot range")
        return source


def _read_slots(bounds: list[bytes]) -> int:
    """Parse pairs of first and last slots into a bit mask. Raises ReplyError."""
    slots = 0
    numbers = [parse_slot(bound) for bound in bounds]
    for first, last in sorted(slot_moves.parse_ranges(numbers)):
        if first > last:
            raise ReplyError(
                b"ERR start slot number %d is greater than end slot number %d" % (first, last)
            )
        added = (1 << last + 1) - (1 << first)
        for slot in iterate_slots(slots & added):
            raise ReplyError(b"ERR Slot %d specified multiple times" % slot)
        slots |= added
    return slots


def _describe(move: SlotMove) -> Map:
    pause = move.updated - move.paused_at if move.paused_at and move.has_ended else 0
    return Map(
        [
            *(b"id", move.name.encode()),
            *(b"slots", move.text.encode()),
            *(b"source", move.source.encode()),
            *(b"dest", move.target.encode()),
            *(b"operation", b"migrate" if move.is_export else b"import"),
            *(b"state", STATES[move.state]),
            *(b"last_error", move.message.encode()),
            *(b"retries", 0),
            *(b"create_time", move.created),
            *(b"start_time", move.created),
            *(b"end_time", move.updated if move.has_ended else -1),
            *(b"write_pause_ms", pause),
        ]
    )
