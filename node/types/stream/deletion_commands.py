"""XDELEX and XACKDEL (Redis 8.2): deletion that takes consumer groups into account.

:mod:`.references` defines the policies. Both commands are propagated as XDEL and XACK, which older
servers also understand.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import (
    SYNTAX_ERROR,
    bounded_integer,
    find_typed_for_write,
)
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_STREAM
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.types.stream.commands import propagate_acks, stream_id
from sentrio.node.types.stream.entry_id import format_id
from sentrio.node.types.stream.references import KEEP_REFERENCES, POLICIES, ReferencePolicy
from sentrio.node.types.stream.value import Stream

GROUP: Final = Group("stream")

# Per-ID reply codes.
MISSING: Final = -1
DELETED: Final = 1
REFERENCED: Final = 2

_SYNTAX: Final = (
    " condition=[KEEPREF | DELREF | ACKED] IDS ids=<numids:integer id:string [id:string ...]>"
)


def _parse(argv: list[bytes], start: int) -> tuple[bytes, list[bytes]]:
    """Parse the policy (KEEPREF, DELREF or ACKED) and the IDs, from ``argv[start]`` on."""
    policy = b""
    ids: list[bytes] = []
    args = ArgumentCursor(argv, start)
    while args.remaining():
        option = args.take_keyword()
        if option in POLICIES and not policy:
            policy = option
        elif option == b"ids":
            count = bounded_integer(
                args.take(), 1, error=b"ERR Number of IDs must be a positive integer"
            )
            ids = args.take_many(
                count, b"ERR The `numids` parameter must match the number of arguments"
            )
        else:
            raise ReplyError(SYNTAX_ERROR)
    if not ids:
        raise ReplyError(SYNTAX_ERROR)
    return policy or KEEP_REFERENCES, ids


class _Deletion:
    """Deletes a stream's entries as KEEPREF, DELREF or ACKED allows, and propagates the effects."""

    __slots__ = ("_ctx", "_deleted", "_name", "_references", "_value")

    def __init__(self, ctx: Session, name: bytes, value: Stream, policy: bytes) -> None:
        self._ctx = ctx
        self._name = name
        self._value = value
        self._references = ReferencePolicy(value.edit_groups(), policy)
        self._deleted: list[bytes] = []

    def acknowledge(self, group: bytes, identifier: int) -> bool:
        """Acknowledge an entry for a group. Return whether it was pending."""
        return self._references.acknowledge(group, identifier)

    def delete(self, identifier: int) -> int:
        """Delete an entry, unless ACKED protects it. Return the reply code for its ID."""
        if not self._references.release(identifier):
            return REFERENCED
        if not self._value.delete(identifier):
            return MISSING
        self._deleted.append(format_id(identifier))
        return DELETED

    def finish(self) -> None:
        """Account for the changes and propagate them."""
        db = self._ctx.db
        name = self._name
        references = self._references
        self._ctx.propagate_nothing()
        propagate_acks(self._ctx, name, references)
        for identifiers in references.acknowledged.values():
            self._value.account_pending(-len(identifiers))
            db.changed_quietly(name, self._value, len(identifiers))
        if self._deleted:
            db.changed(name, self._value, EVENT_STREAM, b"xdel", len(self._deleted))
            self._ctx.propagate([b"XDEL", name, *self._deleted])


@GROUP.command(
    "xdelex",
    -5,
    "write fast",
    keys=[key("RW delete")],
    since="8.2.0",
    complexity="O(1) for each entry and group.",
    summary="Deletes entries, also from consumer groups, or only if all groups are done with them.",
    syntax="key" + _SYNTAX,
)
def xdelex(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed_for_write(ctx.db, argv[1], Stream)
    policy, ids = _parse(argv, 2)
    if value is None:
        return [MISSING] * len(ids)
    deletion = _Deletion(ctx, argv[1], value, policy)
    replies: list[Reply] = []
    for identifier in [stream_id(argument) for argument in ids]:
        reply = deletion.delete(identifier)
        replies.append(reply)
    deletion.finish()
    return replies


@GROUP.command(
    "xackdel",
    -6,
    "write fast",
    keys=[key("RW update delete")],
    since="8.2.0",
    complexity="O(1) for each entry and group.",
    summary="Acknowledges entries for a group, and deletes them like XDELEX.",
    syntax="key group:string" + _SYNTAX,
)
def xackdel(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed_for_write(ctx.db, argv[1], Stream)
    policy, ids = _parse(argv, 3)
    if value is None or argv[2] not in value.groups:
        return [MISSING] * len(ids)
    deletion = _Deletion(ctx, argv[1], value, policy)
    replies: list[Reply] = []
    for identifier in [stream_id(argument) for argument in ids]:
        if not deletion.acknowledge(argv[2], identifier):
            replies.append(MISSING)
        elif deletion.delete(identifier) == REFERENCED:
            replies.append(REFERENCED)
        else:
            replies.append(DELETED)
    deletion.finish()
    return replies
