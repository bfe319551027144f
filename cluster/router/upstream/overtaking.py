"""Finds the requests that cannot be retried without breaking their client's order.

A broken connection may have carried a read followed by a write. If the write was executed, the read
has been *overtaken*. It then fails, because retrying it would reverse the order. A node that
records the replies to writes avoids this failure by also recording the replies to such reads
(:mod:`.connection`).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.upstream.request import Request, Sender
from sentrio.node.engine.command import ADMIN, MAY_REPLICATE, READONLY, Command
from sentrio.node.engine.command_table import CommandTable
from sentrio.node.engine.reply_marks import ACCESS_WRITE

STEP_NAMES: Final = (b"TRANSACTION", b"TRANSACTION_RO", b"TRANSACTION_READ")


def find_overtaken(
    table: CommandTable, requests: list[Request], executed: list[Request]
) -> set[Request]:
    """Return the ``requests`` that cannot be retried without breaking their client's order.

    A request is overtaken if it shares a key with a later request of the same client in
    ``executed``, and at least one of the two writes that key.
    """
    # By (client, key): the serial of the last request that used the key, and of the last that wrote
    # it.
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
    """Return whether a request may change data or publish, so that a node records its reply."""
    if request.is_retryable:
        return False
    for argv in [request.argv] if request.group is None else request.group.requests:
        command = table.find(argv)
        if type(command) is not Command:
            return True
        if command.access & ACCESS_WRITE or command.flags & MAY_REPLICATE:
            return True
    return False


def is_step(request: Request) -> bool:
    """Return whether a request is a step of a distributed transaction, not a PREPARE or COMMIT."""
    is_awaited = request.pinned and request.is_retryable and request.receiver is not None
    return is_awaited and is_from_coordinator(request)


def is_from_coordinator(request: Request) -> bool:
    """Return whether a request is any message of a distributed transaction to one of its shards."""
    argv = request.argv
    return len(argv) > 1 and argv[0] == b"CLUSTER" and argv[1] in STEP_NAMES


def is_administrative(table: CommandTable, request: Request) -> bool:
    """Return whether a request is an admin command, such as CONFIG SET.

    Such a command may change a node, but the node does not record its reply (:mod:`.recovery`).
    """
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
    """Add a request's keys to ``keys``, each with whether it is written."""
    try:
        positions = command.key_positions(argv)
    except ValueError:
        return  # the node reports the error
    for at in positions:
        keys[argv[at]] = not command.flags & READONLY or keys.get(argv[at], False)
