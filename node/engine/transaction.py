"""The commands that a client has queued since MULTI."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from sentrio.node.protocol.number import parse_integer

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command

ARGUMENT_MEMORY: Final = 64  # the overhead of each queued argument, in bytes


class QueuedCommand:
    """A command that is queued for EXEC."""

    __slots__ = ("command", "argv")

    def __init__(self, command: Command, argv: list[bytes]) -> None:
        self.command = command
        self.argv = argv


@mypyc_attr(free_list_len=1)
class Transaction:
    """An open transaction. It exists from MULTI until EXEC begins or it is discarded."""

    __slots__ = ("queue", "flags", "memory", "has_failed", "is_asking", "database")

    def __init__(self) -> None:
        self.queue: list[QueuedCommand] = []
        self.flags = 0  # the flags of all commands that were added, combined
        self.memory = 0  # bytes of the queued commands' arguments
        self.has_failed = False  # a command could not be queued, so EXEC must fail
        self.is_asking = False  # ASKING preceded MULTI; it also applies to commands of scripts
        self.database = -1  # the database of the last queued SELECT; -1 if there is none

    def add(self, command: Command, argv: list[bytes], flags: int) -> None:
        """Queue a request. ``flags`` are its effective flags, which a script may declare."""
        self.queue.append(QueuedCommand(command, argv))
        for argument in argv:
            self.memory += len(argument) + ARGUMENT_MEMORY
        # Include the command's own flags too, because FUNCTION LOAD may replace a function, and so
        # change its declared flags, before EXEC.
        self.flags |= command.flags | flags
        if command.name == b"select":
            index = parse_integer(argv[1])
            if index is not None and index >= 0:
                self.database = index
