"""The COMMAND command: describes the server's commands from their declarations.

Replies have the shape and error texts of Redis 7.2 (``commandCommand`` and related functions in
server.c). :mod:`sentrio.node.engine.syntax` parses the declared syntax into the documentation of
arguments.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.categories import sort_categories
from sentrio.node.engine.arguments import SYNTAX_ERROR, help_reply
from sentrio.node.engine.command import (
    FLAG_NAMES,
    HIDDEN_FLAGS,
    NO_MANDATORY_KEYS,
    Command,
    Group,
    KeySpec,
    legacy_range,
)
from sentrio.node.engine.component import Component
from sentrio.node.engine.session import Session
from sentrio.node.engine.syntax import ArgumentSyntax, parse
from sentrio.node.protocol.pattern import compile as compile_pattern
from sentrio.node.protocol.resp import Encoded, Map, Reply, ReplyError, SetReply, Status, encode

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")

# The flags of a key specification, in the order of COMMAND INFO.
KEY_FLAGS: Final = (
    *("RO", "RW", "OW", "RM", "access", "update", "insert", "delete"),
    *("not_key", "incomplete", "variable_flags"),
)

HELP: Final = (
    "(no subcommand)",
    "    Describe every command.",
    "COUNT",
    "    Return the number of commands.",
    "LIST",
    "    Return the names of all commands and subcommands, or of those that match a filter.",
    "INFO [<command-name> ...]",
    "    Return details about the named commands, or all: arity, flags, keys, categories, tips.",
    "DOCS [<command-name> ...]",
    "    Return the documentation of the named commands, or all.",
    "GETKEYS <full-command>",
    "    Tell which arguments of a request are keys.",
    "GETKEYSANDFLAGS <full-command>",
    "    Tell which arguments of a request are keys, and how it uses each.",
)


class Introspection(Component):
    """The COMMAND command.

    Client libraries request all commands when they connect, so the encoded replies are cached.
    """

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._reset_caches()
        self.engine.on_modules_changed.append(self._reset_caches)

    def _reset_caches(self) -> None:
        self._arguments: dict[Command, list[ArgumentSyntax]] = {}
        # The encoded replies for all commands, by protocol.
        self._descriptions: dict[int, Encoded] = {}
        self._documents: dict[int, Encoded] = {}
        self._names: Encoded | None = None
        # The encoded replies for single commands. The key is the function that builds the reply,
        # the command and the protocol.
        self._wires: dict[tuple[Callable[[Command], Reply], Command, int], bytes] = {}

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "command",
        -1,
        "loading stale",
        traits="local",
        categories="connection",
        since="2.8.13",
        complexity="O(N), N being the number of commands",
        summary="Describes every command: its arity, flags, keys and categories.",
        tips=["nondeterministic_output_order"],
    )
    def describe_all(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return what COMMAND INFO returns, for every command."""
        cached = self._descriptions.get(ctx.protocol)
        if cached is None:
            everything = [describe(command) for command in self.engine.table.commands.values()]
            cached = self._descriptions[ctx.protocol] = Encoded(encode(everything, ctx.protocol))
        return cached

    @GROUP.command(
        "command|count",
        2,
        "loading stale",
        categories="connection",
        since="2.8.13",
        complexity="O(1)",
        summary="Returns the number of commands.",
    )
    def count(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the number of commands, without subcommands."""
        return len(self.engine.table.commands)

    @GROUP.command(
        "command|list",
        -2,
        "loading stale",
        categories="connection",
        since="7.0.0",
        complexity="O(N), N being the number of commands",
        summary="Returns the names of commands.",
        syntax="[FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]",
        tips=["nondeterministic_output_order"],
    )
    def list_names(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the names of the commands and subcommands that match the filter."""
        if len(argv) == 2:
            if self._names is None:
                names = [command.name for command in self.engine.table.walk()]
                self._names = Encoded(encode(names, ctx.protocol))  # the same in both protocols
            return self._names
        if len(argv) != 5 or argv[2].lower() != b"filterby":
            raise ReplyError(SYNTAX_ERROR)
        kind = argv[3].lower()
        if kind == b"aclcat":
            category = argv[4].lower().decode("latin-1")
            return [
                command.name
                for command in self.engine.table.walk()
                if category in command.spec.categories
            ]
        if kind == b"pattern":
            matches = compile_pattern(argv[4], True)
            return [command.name for command in self.engine.table.walk() if matches(command.name)]
        if kind == b"module":
            name = argv[4].decode("latin-1")
            return [
                each.name for each in self.engine.table.walk() if name and each.spec.module == name
            ]
        raise ReplyError(SYNTAX_ERROR)

    @GROUP.command(
        "command|info",
        -2,
        "loading stale",
        categories="connection",
        since="2.8.13",
        complexity="O(N), N being the number of names",
        summary="Returns detailed information about some commands, or all.",
        syntax="[command-name [command-name ...]]",
        history=[("7.0.0", "Allowed to be called without names.")],
        tips=["nondeterministic_output_order"],
    )
    def info(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the description of each named command, and null for an unknown name."""
        if len(argv) == 2:
            return self.describe_all(ctx, argv)
        protocol = ctx.protocol
        found = [
            encode(None, protocol)
            if command is None
            else self._encode_cached(describe, command, protocol)
            for command in map(self._find_by_name, argv[2:])
        ]
        return Encoded(b"*%d\r\n%b" % (len(found), b"".join(found)))

    @GROUP.command(
        "command|docs",
        -2,
        "loading stale",
        categories="connection",
        since="7.0.0",
        complexity="O(N), N being the number of names",
        summary="Returns documentation about some commands, or all.",
        syntax="[command-name [command-name ...]]",
        tips=["nondeterministic_output_order"],
    )
    def docs(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map from names to documentation. Unknown names are omitted."""
        if len(argv) > 2:
            named = [
                command for command in map(self._find_by_name, argv[2:]) if command is not None
            ]
            if len(named) == 1:
                return Encoded(self._encode_cached(self._document_one, named[0], ctx.protocol))
            return self._document_all(named)
        cached = self._documents.get(ctx.protocol)
        if cached is None:
            everything = self._document_all(list(self.engine.table.commands.values()))
            cached = self._documents[ctx.protocol] = Encoded(encode(everything, ctx.protocol))
        return cached

    @GROUP.command(
        "command|getkeys",
        -3,
        "loading stale",
        categories="connection",
        since="2.8.13",
        complexity="O(N), N being the number of arguments",
        summary="Tells which arguments of a request are keys.",
        syntax="command [arg [arg ...]]",
    )
    def get_keys(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the keys in the order of the command's key specifications."""
        return [argv[2 + index] for index, _ in self._keys_of(argv[2:])]

    @GROUP.command(
        "command|getkeysandflags",
        -3,
        "loading stale",
        categories="connection",
        since="7.0.0",
        complexity="O(N), N being the number of arguments",
        summary="Tells which arguments of a request are keys, and how it uses each.",
        syntax="command [arg [arg ...]]",
    )
    def get_keys_and_flags(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return pairs of a key and its flags."""
        return [
            [argv[2 + index], describe_key_flags(flags)] for index, flags in self._keys_of(argv[2:])
        ]

    @GROUP.command(
        "command|help",
        2,
        "loading stale",
        categories="connection",
        since="5.0.0",
        complexity="O(1)",
        summary="Lists the subcommands of COMMAND.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("command", HELP)

    def _encode_cached(
        self, make: Callable[[Command], Reply], command: Command, protocol: int
    ) -> bytes:
        """Return what ``make`` returns for a command, encoded and cached."""
        cache_key = (make, command, protocol)
        cached = self._wires.get(cache_key)
        if cached is None:
            cached = self._wires[cache_key] = encode(make(command), protocol)
        return cached

    def _find_by_name(self, name: bytes) -> Command | None:
        """Return the command called ``name`` or ``container|name``, or None."""
        container, bar, subcommand = name.lower().partition(b"|")
        command = self.engine.table.commands.get(container)
        if command is None or not bar:
            return command
        return command.subcommands.get(subcommand) if command.subcommands is not None else None

    def _keys_of(self, argv: list[bytes]) -> list[tuple[int, tuple[str, ...]]]:
        """Return the positions and flags of a request's keys. Raises the errors of GETKEYS."""
        command = self.engine.table.find(argv)
        if not isinstance(command, Command):
            raise ReplyError(b"ERR Invalid command specified")
        spec = command.spec
        if spec.key_finder is None and not any(keys.is_key for keys in spec.keys):
            raise ReplyError(b"ERR The command has no key arguments")
        if not command.accepts(len(argv)):
            raise ReplyError(b"ERR Invalid number of arguments specified for command")
        try:
            found = command.keys_with_flags(argv)
        except ValueError:
            found = []
        # Like Redis, report no keys if any key range is empty, even though PFMERGE without sources,
        # for example, does have a key.
        if spec.key_finder is None and any(_is_beyond(keys, len(argv)) for keys in spec.keys):
            found = []
        if not found and not command.flags & NO_MANDATORY_KEYS:
            raise ReplyError(b"ERR Invalid arguments specified for command")
        return found

    # COMMAND DOCS.

    def _document_all(self, commands: Sequence[Command]) -> Map:
        items: list[Reply] = []
        for command in commands:
            items += (command.name, self._document(command))
        return Map(items)

    def _document_one(self, command: Command) -> Map:
        return self._document_all([command])

    def _document(self, command: Command) -> Map:
        spec = command.spec
        items: list[Reply] = [
            *(b"summary", spec.summary.encode()),
            *(b"since", spec.since.encode()),
            *(b"group", spec.group.encode()),
        ]
        if spec.complexity:
            items += (b"complexity", spec.complexity.encode())
        if spec.module:
            items += (b"module", spec.module.encode())
        if spec.doc_flags:
            items += (b"doc_flags", _names(spec.doc_flags))
        if spec.deprecated_since:
            items += (b"deprecated_since", spec.deprecated_since.encode())
        if spec.replaced_by:
            items += (b"replaced_by", spec.replaced_by.encode())
        if spec.history:
            history = [[version.encode(), text.encode()] for version, text in spec.history]
            items += (b"history", SetReply(list(history)))
        arguments = self.arguments_of(command)
        if arguments:
            items += (b"arguments", [_document_argument(argument) for argument in arguments])
        if command.subcommands:
            items += (b"subcommands", self._document_all(list(command.subcommands.values())))
        return Map(items)

    def arguments_of(self, command: Command) -> Sequence[ArgumentSyntax]:
        """Return the declared arguments of ``command``."""
        cached = self._arguments.get(command)
        if cached is None:
            cached = self._arguments[command] = parse(command.spec.syntax, len(command.spec.keys))
        return cached


def _document_argument(argument: ArgumentSyntax) -> Map:
    items: list[Reply] = [
        *(b"name", argument.name.encode()),
        *(b"type", argument.kind.encode()),
    ]
    if argument.display:
        items += (b"display_text", argument.display.encode())
    if argument.key_spec >= 0:
        items += (b"key_spec_index", argument.key_spec)
    if argument.token:
        items += (b"token", argument.token.encode())
    if argument.since:
        items += (b"since", argument.since.encode())
    flags = [
        name
        for name, is_set in (
            ("optional", argument.optional),
            ("multiple", argument.multiple),
            ("multiple_token", argument.multiple_token),
        )
        if is_set
    ]
    if flags:
        items += (b"flags", _names(flags))
    if argument.arguments:
        items += (b"arguments", [_document_argument(inner) for inner in argument.arguments])
    return Map(items)


# COMMAND INFO.


def describe(command: Command) -> Reply:
    """Return the ten elements of COMMAND INFO's reply for a command."""
    spec = command.spec
    first, last, step, _ = legacy_range(spec.keys)
    flags = command.flags & ~HIDDEN_FLAGS
    subcommands: Reply = SetReply([])
    if command.subcommands:
        subcommands = [describe(subcommand) for subcommand in command.subcommands.values()]
    return [
        command.name,
        command.arity,
        _names([name for name, bit in FLAG_NAMES if flags & bit]),
        first,
        last,
        step,
        _names([f"@{name}" for name in sort_categories(spec.categories)]),
        SetReply([tip.encode() for tip in spec.tips]),
        SetReply([_describe_keys(keys) for keys in spec.keys]),
        subcommands,
    ]


def _names(names: Sequence[str]) -> SetReply:
    return SetReply([Status(name.encode()) for name in names])


def describe_key_flags(flags: tuple[str, ...]) -> SetReply:
    """Return the flags of a key in Redis's order."""
    return _names([name for name in KEY_FLAGS if name in flags])


def _describe_keys(spec: KeySpec) -> Map:
    items: list[Reply] = []
    if spec.notes:
        items += (b"notes", spec.notes.encode())
    items += (b"flags", describe_key_flags(spec.flags))
    if spec.unknown:
        begin = _typed(b"unknown")
        find = _typed(b"unknown")
    else:
        if spec.keyword is not None:
            begin = _typed(b"keyword", b"keyword", spec.keyword, b"startfrom", spec.start)
        else:
            begin = _typed(b"index", b"index", spec.index)
        if spec.keynum is not None:
            find = _typed(
                *(b"keynum", b"keynumidx", spec.keynum),
                *(b"firstkey", spec.first, b"keystep", spec.step),
            )
        else:
            find = _typed(
                *(b"range", b"lastkey", spec.last),
                *(b"keystep", spec.step, b"limit", spec.limit),
            )
    return Map([*items, b"begin_search", begin, b"find_keys", find])


def _typed(kind: bytes, *spec: Reply) -> Map:
    return Map([b"type", kind, b"spec", Map(list(spec))])


def _is_beyond(keys: KeySpec, argc: int) -> bool:
    """Return whether a range of keys would begin after the last argument."""
    return keys.keyword is None and not keys.unknown and keys.index >= argc
