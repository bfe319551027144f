"""Decides which of a client's pipelined requests must wait for its earlier ones.

While a slot migrates key by key, a node replies TRYAGAIN to a request whose keys are split between
source and target, but still executes the requests pipelined behind it. By then it is too late to
restore the order. So a request is held back while it shares a key with an unanswered multi-key
request, unless both only read. That also keeps it behind a transaction over several slots, which
takes several round trips. The same applies after WATCH, which waits for the end of the
migration if its key has already moved.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.upstream.overtaking import add_keys
from sentrio.node.engine.command import (
    NO_MANDATORY_KEYS,
    PUBSUB,
    Command,
)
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
            add_keys(keys, queued.command, queued.argv)
    else:
        add_keys(keys, command, argv)
    if len(claimed) > MAX_CLAIMED_KEYS:
        return False
    if claimed:
        for key, is_written in keys.items():
            if key in claimed and (is_written or claimed[key]):
                return False
    if len(keys) > 1 or has_channels or command.name == b"watch":
        claimed.update(keys)
    return True


def must_follow(client: Client, call: Call, is_fully_ordered: bool) -> bool:
    """Return whether a request must wait for earlier ones, whatever their keys."""
    command = call.command
    if is_fully_ordered:
        earlier, client.ordered_slot = client.ordered_slot, call.slot
        return client.count > 0 and (call.slot < 0 or call.slot != earlier)
    if client.transactions and _may_use_unnamed_keys(client.session, command):
        return True
    if not _publishes(client.session, command):
        return False
    # Subscribers must find what the client has written before. Messages need no wait among
    # themselves.
    is_waiting = client.count > 0 and client.total != client.last_message
    if not is_waiting and command.name != b"exec":
        client.last_message = client.total + 1
    return is_waiting


def _publishes(session: Session, command: Command) -> bool:
    """Return whether a request is PUBLISH or SPUBLISH, or a transaction with one."""
    if command.name == b"exec" and session.transaction is not None:
        return session.transaction.flags & PUBSUB != 0
    return command.name in (b"publish", b"spublish")


def _may_use_unnamed_keys(session: Session, command: Command) -> bool:
    """Return whether a request is a script or SORT, or a transaction with one."""
    if command.name == b"exec" and session.transaction is not None:
        queue = session.transaction.queue
        return any(_may_use_unnamed_keys(session, queued.command) for queued in queue)
    return command.flags & NO_MANDATORY_KEYS != 0 or command.name.startswith(b"sort")
