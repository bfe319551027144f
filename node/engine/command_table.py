"""The command table: the commands of an engine, by name."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from types import MethodType

from sentrio.node.acl.control import find_level
from sentrio.node.engine.command import (
    MAY_REPLICATE,
    MODULE,
    WRITE,
    Command,
    CommandSpec,
    Group,
    Handler,
    unknown_command,
)
from sentrio.node.engine.interception import Interception
from sentrio.node.engine.reply_marks import ACCESS_WRITE
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Error, Reply, ReplyError

# Takes the command, the handler that it wraps, the session and the request. It either calls
# ``handler(session, argv)`` or replies in its place, and may raise ReplyError.
Interceptor = Callable[[Command, Handler, Session, list[bytes]], Reply]


class CommandTable:
    """Installs, renames and finds commands.

    - ``commands``: the commands by lower-case name, without subcommands.
    - ``lookup``: the same commands by both their lower-case and their upper-case name.
    - ``foreign``: the commands that Redis's modules log, by lower-case name. They exist only in
      append-only files and replication streams.
    """

    __slots__ = ("commands", "lookup", "foreign", "flag_readers", "_renamed", "_interceptors")

    def __init__(self) -> None:
        self.commands: dict[bytes, Command] = {}
        self.lookup: dict[bytes, Command] = {}
        self.foreign: dict[bytes, Command] = {}
        # Functions that return the flags of a request, by original command name. Only commands
        # whose flags depend on their arguments have one: for example, a script declares its own
        # flags.
        self.flag_readers: dict[bytes, Callable[[Command, list[bytes]], int]] = {}
        self._renamed: dict[bytes, Command] = {}  # renamed or disabled commands, by original name
        self._interceptors: dict[Interception, Interceptor] = {}

    def install(self, group: Group, owner: object | None = None) -> None:
        """Add a group's commands. With ``owner``, bind the handlers to it as methods."""
        for spec in group.specs:
            self._install(spec, owner)

    def intercept(self, point: Interception, interceptor: Interceptor) -> None:
        """Run ``interceptor`` around each command that declares ``point`` (:mod:`.interception`).

        This includes commands that are renamed, or installed later. Raises ValueError if the point
        already has an interceptor.
        """
        if point in self._interceptors:
            raise ValueError(f"{point} already has an interceptor: declare another point")
        self._interceptors[point] = interceptor
        for command in self.list_originals().values():
            command.apply_interceptors(self._interceptors)
            if command.subcommands is not None:
                for subcommand in command.subcommands.values():
                    subcommand.apply_interceptors(self._interceptors)

    def reserve_control_commands(self) -> None:
        """Mark the installed commands that can need the cluster secret."""
        for command in self.walk():
            command.reserved_at = find_level(command)

    def remove(self, group: Group) -> None:
        """Remove a group's commands. Requests for them that a transaction has queued will fail."""
        for command in self.walk():
            if command.spec in group.specs:
                command.retire()
        for table in (self.commands, self.lookup, self._renamed):
            for name in [name for name, each in table.items() if each.spec in group.specs]:
                del table[name]

    def list_originals(self) -> dict[bytes, Command]:
        """Return all commands by their original names, including renamed and disabled ones."""
        return {each.name: each for each in [*self.commands.values(), *self._renamed.values()]}

    def find_flags(self, command: Command, argv: list[bytes]) -> int:
        """Return the command flags of a well-formed request, which may depend on its arguments."""
        read = self.flag_readers.get(command.name)
        return command.flags if read is None else read(command, argv)

    def may_write(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether a request may begin to change data. A `no-writes` script does not."""
        if not command.access & ACCESS_WRITE:
            return False
        return self.find_flags(command, argv) & (WRITE | MAY_REPLICATE) != 0

    def find_traits(self, argv: Sequence[bytes]) -> int:
        """Return the traits of a request's command, or 0 if the request is empty or unknown."""
        command = self.find_logged(argv) if argv else None
        return command.traits if isinstance(command, Command) else 0

    def _install(self, spec: CommandSpec, owner: object | None) -> None:
        function = spec.function
        if function is None:
            handler: Callable[..., Reply] = _call_container
        elif owner is not None:
            handler = MethodType(function, owner)
        else:
            handler = function
        command = Command(spec, handler)
        command.apply_interceptors(self._interceptors)
        container, bar, name = spec.name.partition("|")
        if bar:
            parent = self.commands[container.encode()]
            if parent.subcommands is None or parent.lookup is None:
                parent.subcommands = {}
                parent.lookup = {}
            parent.lookup[name.encode().upper()] = command
            parent.subcommands[name.encode()] = command
            command.container = parent
            command.traits |= parent.traits
            return
        assert command.name not in self.commands, command.name
        self.commands[command.name] = command
        self.lookup[command.name] = command
        self.lookup[command.name.upper()] = command

    def rename(self, name: bytes, new: bytes) -> None:
        """Rename a command, or remove it if ``new`` is empty (rename-command).

        Raises KeyError if the command does not exist, and ValueError if ``new`` does.
        """
        command = self.commands.pop(name.lower())
        self._renamed[command.name] = command
        for known in [k for k, v in self.lookup.items() if v is command]:
            del self.lookup[known]
        new = new.lower()
        if new:
            if new in self.commands:
                raise ValueError(new)
            self.commands[new] = command
            self.lookup[new] = command
            self.lookup[new.upper()] = command

    def walk(self) -> Iterator[Command]:
        """Iterate over all commands and subcommands."""
        for command in self.commands.values():
            yield command
            if command.subcommands is not None:
                yield from command.subcommands.values()

    def find_used(self) -> list[Command]:
        """Return the commands that have been called or refused since CONFIG RESETSTAT.

        INFO shows statistics only for these commands, which are usually few.
        """
        return [
            command
            for command in self.walk()
            if command.nanoseconds or command.rejected or command.failed or command.histogram[0]
        ]

    def find(self, argv: Sequence[bytes]) -> Command | Error:
        """Return the command or subcommand that ``argv`` names, or an error if it is unknown."""
        command = self.lookup.get(argv[0])
        if command is None:
            command = self.lookup.get(argv[0].lower())
            if command is None:
                return unknown_command(argv)
        return command.find_subcommand(argv)

    def find_logged(self, argv: Sequence[bytes]) -> Command | Error:
        """Like :meth:`find`, for an entry of this server's own command log.

        The log uses original command names, such as DEL for an expired key, even if
        `rename-command` has renamed or disabled the command for clients.
        """
        found = self.find(argv)
        if type(found) is not Error:
            return found
        command = self._renamed.get(argv[0].lower())
        if command is None:
            return found
        if command.subcommands is None or len(argv) < 2:
            return command
        return command.subcommands.get(argv[1].lower(), found)

    def prefer_foreign(self, argv: Sequence[bytes], found: Command | Error) -> Command | Error:
        """Return the translation of a command that a Redis module has logged, or else ``found``.

        ``found`` is the result of the usual lookup of ``argv``. A built-in command always wins.
        """
        if isinstance(found, Command) and not found.flags & MODULE:
            return found
        command = self.foreign.get(argv[0].lower())
        return found if command is None else command


def _call_container(session: Session, argv: list[bytes]) -> Reply:
    """Refuse a container command without a subcommand. The arity check normally does so first."""
    raise ReplyError(b"ERR wrong number of arguments")
