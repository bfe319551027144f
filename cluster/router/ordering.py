"""Preserves the order of a client's requests for a key when one of them has to be retried.

While a slot migrates key by key, a node replies TRYAGAIN to a request whose keys are split between
source and target, but still executes the requests pipelined behind it. By then it is too late to
restore the order. So a request is held back while it shares a key with an unanswered multi-key
request, unless both only read. That also keeps it behind a transaction over several slots, which
takes several round trips. The same applies after WATCH, which waits for the end of the
migration if its key has already moved.

Other failures cannot be anticipated. A node executes the rest of a pipeline after ASK, and a broken
connection may have carried a write behind a read. A request that was overtaken in this way fails,
because retrying it would reverse the order. A node
that records replies keeps those of such reads (``Upstream._find_exposed_reads``).
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.router.upstream import Request, Sender
from sentrio.node.engine.command import ADMIN, BLOCKING, MAY_REPLICATE, PUBSUB, READONLY, Command
from sentrio.node.engine.command_table import CommandTable
from sentrio.node.engine.reply_marks import ACCESS_WRITE
from sentrio.node.engine.session import Session

MAX_CLAIMED_KEYS: Final = 65_536
"""With more keys in flight, a client waits for its replies, after which the keys are forgotten."""


def claim_keys(
    claimed: dict[bytes, bool], session: Session, command: Command, argv: list[bytes]
) -> bool:
    """Return whether a request may be sent before the client's earlier requests are answered.

    ``claimed`` maps the keys of in-flight requests that may get TRYAGAIN to whether they are
    written. If this request may be sent and may itself get TRYAGAIN, its keys are added.
    """
    keys: dict[bytes, bool] = {}
    has_channels = False  # which may be in other slots
    if session.transaction is not None and command.name == b"exec":
        has_channels = session.transaction.flags & PUBSUB != 0
        for queued in session.transaction.queue:
            _add_keys(keys, queued.command, queued.argv)
    else:
        _add_keys(keys, command, argv)
    if len(claimed) > MAX_CLAIMED_KEYS:
        return False
    if claimed:
        for key, is_written in keys.items():
            if key in claimed and (is_written or claimed[key]):
                return False
    if len(keys) > 1 or has_channels or command.name == b"watch":
        claimed.update(keys)
    return True


def find_overtaken(
    table: CommandTable, requests: list[Request], executed: list[Request]
) -> set[Request]:
    """Return the ``requests`` that cannot be retried without breaking their client's order.

    A request is overtaken if it shares a key with a later request of the same client in
    ``executed``, and at least one of the two writes that key.
    """
    # The serial of the last request by client and key: of any kind, and of those that write.
    used: dict[tuple[Sender | None, bytes], int] = {}
    written: dict[tuple[Sender | None, bytes], int] = {}
    for request in executed:
        for key, is_written in _find_keys(table, request).items():
            place = request.sender, key
            used[place] = max(used.get(place, 0), request.serial)
            if is_written:
                written[place] = max(written.get(place, 0), request.serial)
    overtaken: set[Request] = set()
    if used:
        for request in requests:
            for key, is_written in _find_keys(table, request).items():
                latest = used if is_written else written
                if latest.get((request.sender, key), 0) > request.serial:
                    overtaken.add(request)
    return overtaken


def may_write(table: CommandTable, request: Request) -> bool:
    """Return whether a request may change data or publish, so that a node would record it.

    That includes blocking pops, which are retryable only for lack of records.
    """
    for argv in [request.argv] if request.group is None else request.group.requests:
        command = table.find(argv)
        if type(command) is not Command:
            if not request.is_retryable:
                return True
        elif command.access & ACCESS_WRITE or command.flags & MAY_REPLICATE:
            if not request.is_retryable or command.flags & BLOCKING:
                return True
    return False


def is_administrative(table: CommandTable, request: Request) -> bool:
    """Return whether a request may change a node in a way that is not recorded (CONFIG SET)."""
    if request.is_retryable:
        return False
    for argv in [request.argv] if request.group is None else request.group.requests:
        command = table.find(argv)
        if type(command) is Command and command.flags & ADMIN:
            if not command.access & ACCESS_WRITE:
                return True
    return False


def _find_keys(table: CommandTable, request: Request) -> dict[bytes, bool]:
    """Return the keys of a client's request, each with whether it is written."""
    keys: dict[bytes, bool] = {}
    if request.sender is not None:
        for argv in [request.argv] if request.group is None else request.group.requests:
            command = table.find(argv)
            if type(command) is Command:
                _add_keys(keys, command, argv)
    return keys


def _add_keys(keys: dict[bytes, bool], command: Command, argv: list[bytes]) -> None:
    try:
        positions = command.key_positions(argv)
    except ValueError:
        return  # the node reports the error
    for at in positions:
        keys[argv[at]] = not command.flags & READONLY or keys.get(argv[at], False)
