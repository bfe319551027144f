"""Commands about the keys of hash slots: CLUSTERSCAN, TRIMSLOTS, and subcommands of CLUSTER.

CLUSTERSCAN iterates over the cluster slot by slot. Its cursor, ``scan_id-{tag}-position``, hashes
to the next slot, so clients route it like a key. The position is valid only on the node with that
scan ID; any other node restarts the slot (``0-{tag}-0``). Replies follow ``clusterscanCommand`` of
Valkey 9.1.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.member.commands.family import ClusterFamily, expand_ranges, parse_slot
from sentrio.cluster.member.slot_contents import BATCH_KEYS
from sentrio.cluster.member.slot_keys import SlotIndex, slot_index
from sentrio.cluster.protocol.slots import pattern_slot, slot_tag
from sentrio.node.engine.arguments import SYNTAX_ERROR, integer, subcommand_error
from sentrio.node.engine.command import Command, Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.guards import STAGE_MIGRATION
from sentrio.node.engine.options import scan_options
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.listing import list_staged
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply, ReplyError
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.services.keys.commands import choose_keys

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.cluster.member.slot_moves.other_databases import OtherDatabases
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.engine import Engine

GROUP: Final = Group("cluster")

STALE: Final = "stale"
ZERO_CURSOR: Final = b"0"  # the cursor that starts and ends a scan


class SlotCommands(ClusterFamily):
    """The commands that count, list, scan and delete the keys of slots.

    CLUSTER FLUSHSLOT deletes a large slot in batches. Meanwhile, all requests for keys of that slot
    wait, so that clients see it either full or empty. Other slots are served as usual.
    """

    def __init__(
        self, engine: Engine, cluster: ClusterMode | None, others: OtherDatabases | None = None
    ) -> None:
        super().__init__(engine, cluster)
        self._others = others
        self._nursery: trio.Nursery | None = None

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|countkeysinslot",
        3,
        STALE,
        traits="inspects",
        since="3.0.0",
        complexity="O(1)",
        summary="Counts the keys of a slot on this node.",
        syntax="slot:integer",
    )
    def count_keys(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the number of keys that this node has in the slot, in the client's database."""
        cluster = self._mode
        slot = integer(argv[2])
        if not 0 <= slot < SLOTS:
            raise ReplyError(b"ERR Invalid slot")
        if slot in cluster.hidden_slots:
            return 0
        cluster.changes.confirm_keys(ctx, slot)
        staged = [key for key in list_staged(ctx.db) if key_slot(key) == slot]
        return slot_index(ctx.db).count(slot) - len(staged)

    @GROUP.command(
        "cluster|getkeysinslot",
        4,
        STALE,
        traits="inspects",
        since="3.0.0",
        complexity="O(N) for N returned keys",
        summary="Lists keys of a slot on this node.",
        syntax="slot:integer count:integer",
        tips=("nondeterministic_output",),
    )
    def list_keys(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return up to ``count`` keys of the client's database.

        A resharding tool that handles only database 0 takes an empty reply to mean that the slot
        has been migrated. So the keys of the other databases are migrated before that reply is sent
        (:mod:`..slot_moves.other_databases`).
        """
        cluster = self._mode
        slot = integer(argv[2])
        limit = integer(argv[3])
        if not 0 <= slot < SLOTS or limit < 0:
            raise ReplyError(b"ERR Invalid slot or number of keys")
        if slot in cluster.hidden_slots:
            return []
        cluster.changes.confirm_keys(ctx, slot)
        staged = list_staged(ctx.db)
        keys = slot_index(ctx.db).keys(slot, limit + len(staged))
        keys = [key for key in keys if key not in staged][:limit]
        is_last = not keys and limit and not ctx.db.index and not ctx.deny_blocking
        if is_last and self._others is not None and self._others.move(ctx, slot):
            assert ctx.running is not None
            self.engine.blocking.postpone(ctx, ctx.running, argv)
            return NO_REPLY
        return keys

    # Scanning all keys of the cluster.

    @GROUP.command(
        "clusterscan",
        -2,
        "readonly touches_arbitrary_keys",
        keys=[key("not_key")],
        categories="keyspace",
        since="9.1.0",
        complexity="O(C) for a page of COUNT C, and O(N) for all pages over N keys",
        summary="Iterates over the keys of the cluster.",
        syntax="cursor:string [MATCH match-pattern:pattern] [COUNT count:integer] "
        "[TYPE type:string] [SLOT slot:integer]",
        tips=("nondeterministic_output", "request_policy:special", "response_policy:special"),
    )
    def scan(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the next cursor and some keys.

        The cursor is routed like a key, so this node is known to serve the cursor's slot.
        """
        self._mode  # noqa: B018 raises
        words, chosen = _take_slot(argv)
        options = scan_options(words, 2, takes_type=True)
        known = [each.name.encode() for each in ctx.db.keyspace.types.all]
        if options.kind is not None and options.kind not in known:
            raise ReplyError(b"ERR unknown type name '%b'" % options.kind)
        matching = pattern_slot(options.pattern)
        cursor = argv[1]
        at = key_slot(cursor)
        position = 0 if cursor == ZERO_CURSOR else _parse_cursor(cursor, slot_index(ctx.db))
        if cursor == ZERO_CURSOR:
            at = -1
        elif chosen is not None and chosen != at:
            raise ReplyError(b"ERR Cursor slot mismatch with SLOT argument")
        if matching is not None and matching != at:
            # The pattern matches keys of only one slot, and the cursor is not at that slot. Skip
            # ahead to the slot, unless the cursor has passed it or the SLOT option excludes it.
            is_over = matching < at or (chosen is not None and chosen != matching)
            return [ZERO_CURSOR if is_over else _first_cursor(matching), []]
        if at < 0:
            return [_first_cursor(chosen or 0), []]
        single_slot = chosen is not None or matching is not None
        last = at if single_slot else self._find_last(at)
        following = ZERO_CURSOR if single_slot or last == SLOTS - 1 else _first_cursor(last + 1)
        found, cursor = self._scan_slots(slot_index(ctx.db), at, last, position, options.count)
        return [cursor or following, choose_keys(ctx.db, found, options)]

    def _find_last(self, slot: int) -> int:
        """Return the last slot of this shard's contiguous slot range that contains ``slot``."""
        state = self._mode.state
        owner = state.owners[slot]
        if owner is state.myself or owner is state.myself.master:
            assert owner is not None
            for first, last in owner.slot_ranges.pairs:
                if first <= slot <= last:
                    return last
        return slot  # the slot is being imported

    def _scan_slots(
        self, index: SlotIndex, slot: int, last: int, position: int, count: int
    ) -> tuple[list[bytes], bytes]:
        """Return up to ``count`` keys of slots up to ``last``, and the cursor to continue from.

        The cursor is empty after the last key. ``position`` is the start within the first slot.
        """
        found: list[bytes] = []
        position = position or index.count(slot)
        while len(found) < count:
            keys, position = index.scan(slot, position, count - len(found))
            found += keys
            if not position:
                slot = index.next_used(slot + 1, last + 1)
                if slot > last:
                    return found, b""
                position = index.count(slot)
        if not index.scan_id:
            index.scan_id = b"%012x" % self.engine.keyspace.random.getrandbits(48)
        return found, b"%b-{%b}-%d" % (index.scan_id, slot_tag(slot), position)

    # Emptying a slot.

    @GROUP.command(
        "cluster|flushslot",
        -3,
        "write admin no_async_loading",
        traits="changes_slot",
        categories="keyspace",
        since="9.0.0",
        complexity="O(N) for a slot with N keys",
        summary="Deletes all keys of a slot.",
        syntax="slot:integer [ASYNC | SYNC]",
    )
    def flush_slot(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK once clients can see no key of the slot in any database.

        ASYNC and SYNC behave the same: large values are freed in batches afterwards.
        """
        cluster = self._mode
        contents = cluster.contents
        if len(argv) > 4:
            raise subcommand_error(argv)
        slot = parse_slot(argv[2])
        if len(argv) == 4 and argv[3].lower() not in (b"async", b"sync"):
            raise ReplyError(SYNTAX_ERROR)
        if slot in cluster.hidden_slots:
            return OK  # the slot is being imported, so its keys belong to the source
        if ctx.deny_blocking or self._nursery is None or contents.count([slot]) <= BATCH_KEYS:
            contents.delete_now([slot], announce=True)
            # The individual deletions are logged instead, because every replica understands them.
            ctx.propagate_nothing()
            return OK
        wait = self.engine.blocking.wait(ctx, argv, 0, NO_REPLY)
        wait.unblockable = False
        if not contents.flushing_slots:
            self.engine.guards.add(STAGE_MIGRATION, self.guard)
        contents.flushing_slots.append(slot)
        self._nursery.start_soon(self._flush_in_background, slot, wait)
        return NO_REPLY

    @GROUP.command(
        "trimslots",
        -5,
        "write",
        traits="single_node",
        categories="keyspace dangerous",
        since="8.4.0",
        complexity="O(S+N) for S slots with N keys",
        summary="Deletes the keys of slots that this node does not serve.",
        syntax="RANGES numranges:integer <startslot:integer endslot:integer> "
        "[<startslot:integer endslot:integer> ...]",
    )
    def trim_slots(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK once the keys are deleted.

        A Redis master sends this command to its replicas when slots have moved away. The replica
        may not know the slots' new owner yet (``trimslotsCommand``).
        """
        cluster = self._mode
        if argv[1].lower() != b"ranges":
            raise ReplyError(b"ERR missing ranges argument")
        if 2 * integer(argv[2]) != len(argv) - 3:
            raise ReplyError(b"ERR invalid number of ranges")
        slots: set[int] = set()
        for slot in expand_ranges(argv[3:]):
            if slot in slots:
                raise ReplyError(b"ERR Slot %d specified multiple times" % slot)
            slots.add(slot)
        for slot in () if ctx.is_replaying else sorted(slots):
            if cluster.state.owners[slot] is cluster.state.myself:
                raise ReplyError(b"ERR the slot %d is served by this node" % slot)
            if slot in cluster.hidden_slots or slot in cluster.state.importing:
                raise ReplyError(b"ERR the slot %d is being imported by this node" % slot)
        cluster.contents.delete_now(sorted(slots))
        # The individual deletions are logged instead, because every replica understands them.
        ctx.propagate_nothing()
        return OK

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone requests for keys of the slots that are being emptied."""
        return self.engine.blocking.postpone_if(session, command, argv, self._touches)

    def _touches(self, command: Command, argv: list[bytes]) -> bool:
        try:
            positions = command.key_positions(argv)
        except ValueError:
            return False  # the handler will reject its arguments
        flushing_slots = self._mode.contents.flushing_slots
        return any(key_slot(argv[at]) in flushing_slots for at in positions)

    async def run(self) -> None:
        """Run the tasks that empty slots."""
        if self._cluster is None:
            return
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    async def _flush_in_background(self, slot: int, wait: Wait) -> None:
        """Delete the keys of a slot, reply to the client, and resume postponed requests."""
        myself = self._mode.machine.myself
        contents = self._mode.contents
        await contents.delete(1 << slot, lambda _: myself.is_master, announce=True)
        contents.flushing_slots.remove(slot)
        if not contents.flushing_slots:
            self.engine.guards.remove(self.guard)
        if wait.session.blocked is wait:
            self.engine.blocking.finish(wait, OK)
        self.engine.blocking.resume_postponed()


def _take_slot(argv: list[bytes]) -> tuple[list[bytes], int | None]:
    """Return the arguments of CLUSTERSCAN without the SLOT option, and that option's value."""
    words = argv[:2]
    slot: int | None = None
    args = ArgumentCursor(argv, 2)
    while args.remaining() >= 2:
        if not args.accept(b"slot"):
            words += args.take_many(2)
        elif slot is not None:
            raise ReplyError(b"ERR SLOT option can only be specified once")
        else:
            slot = parse_slot(args.take())
    return words + args.take_rest(), slot


def _first_cursor(slot: int) -> bytes:
    """Return the cursor at the beginning of a slot."""
    return b"0-{%b}-0" % slot_tag(slot)


def _parse_cursor(cursor: bytes, index: SlotIndex) -> int:
    """Return the position in the slot from which to continue, or 0 for its beginning."""
    parts = cursor.split(b"-")
    position = parse_integer(parts[2]) if len(parts) == 3 else None
    if position is None:
        raise ReplyError(b"ERR Invalid cursor")
    return position if parts[0] == index.scan_id else 0
