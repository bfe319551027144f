"""A client's request, with routing information that is computed only once."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.engine.command import MAY_REPLICATE, Command
from sentrio.node.protocol import traits
from sentrio.node.protocol.slots import key_slot

# Placeholders for the slot of a request that has no keys, or has keys in several slots.
NO_SLOT: Final = -1
MULTI_SLOT: Final = -2


@mypyc_attr(free_list_len=1)
class Call:
    """A client's request, with what the router has found out about it.

    A postponed request passes the engine's checks again, but keeps the same ``Call``.

    - ``slot``: the slot of all its keys, NO_SLOT or MULTI_SLOT.
    - ``has_current_rules``: the user's ACL rules have just been fetched for this request.
    - ``rules_error``: the error reply if the rules could not be fetched, or empty.
    - ``has_fresh_slots``: the slot map has been refreshed for this request.
    - ``follows_subscriptions``: it has waited for the earlier changes of subscriptions.
    - ``is_postponed``: it will be routed again.
    """

    __slots__ = (
        "command",
        "argv",
        "slot",
        "has_current_rules",
        "rules_error",
        "has_fresh_slots",
        "follows_subscriptions",
        "is_postponed",
    )

    def __init__(self, command: Command, argv: list[bytes]) -> None:
        self.command = command
        self.argv = argv
        self.slot = find_slot(command, argv)
        self.has_current_rules = False
        self.rules_error = b""
        self.has_fresh_slots = False
        self.follows_subscriptions = False
        self.is_postponed = False


def find_slot(command: Command, argv: list[bytes]) -> int:
    """Return the slot of all keys of a request, NO_SLOT if it has no keys, or MULTI_SLOT."""
    if command.has_shard_channels and command.flags & MAY_REPLICATE:
        return key_slot(argv[1])
    if 0 < command.only_key < len(argv):
        return key_slot(argv[command.only_key])
    try:
        positions = command.key_positions(argv)
    except ValueError:
        return NO_SLOT  # the node reports the error
    slot = NO_SLOT
    for at in positions:
        found = key_slot(argv[at])
        if slot != NO_SLOT and found != slot:
            return MULTI_SLOT
        slot = found
    return slot


def is_local(command: Command) -> bool:
    """Return whether the router executes a command itself, instead of forwarding it.

    A subcommand with a routing handler, such as CLIENT LIST, goes to that handler regardless.
    """
    return command.traits & traits.LOCAL != 0
