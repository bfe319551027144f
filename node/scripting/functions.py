"""Function libraries: FUNCTION, FCALL and FCALL_RO.

The libraries' source texts are part of the data (``Keyspace.libraries``): they are saved, logged
and replicated. They are compiled when a function is first needed after the texts have been loaded.
Behaviour and texts follow Redis's functions.c and function_lua.c.
"""

# Compiled by mypyc.
from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import cut_at_nul, help_reply, script_key_count, subcommand_error
from sentrio.node.engine.command import Command, Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.session import Session
from sentrio.node.protocol import pattern as patterns
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError, SetReply, Status
from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.payload import DumpError, dump_libraries, is_portable, load_libraries
from sentrio.node.scripting.flags import name_flags, parse_script_shebang
from sentrio.node.scripting.libraries import Library, LibraryCompiler, parse_library_shebang
from sentrio.node.scripting.runner import Script, adapt_flags
from sentrio.node.scripting.scripts import CHANGED_KEYS, READ_FLAGS, READ_KEYS, WRITE_FLAGS, Scripts
from sentrio.node.services.diagnostics.core_stats import ScriptUsage

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("scripting")
GROUP.container(
    "function", since="7.0.0", summary="Groups the commands that manage libraries of functions."
)

NO_FUNCTION: Final = b"ERR Function not found"
LOAD_FLAGS: Final = "noscript write denyoom"
ALL_SHARDS: Final = ("request_policy:all_shards", "response_policy:all_succeeded")

HELP: Final = (
    "DELETE <library>",
    "    Remove one library, with all functions that it has registered.",
    "DUMP",
    "    Return all libraries as a payload for RESTORE.",
    "FLUSH [ASYNC|SYNC]",
    "    Delete all libraries.",
    "KILL",
    "    End the running function, if it has not written yet.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    Describe the libraries and their functions.",
    "LOAD [REPLACE] <code>",
    "    Create a library. With REPLACE, it may exist.",
    "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
    "    Create the libraries of a payload. If one exists, APPEND fails (default), and REPLACE",
    "    replaces it. FLUSH deletes all others first.",
    "STATS",
    "    Describe the running function, and count libraries and functions.",
)


class Functions(Component):
    """All libraries, and the commands that manage and call them."""

    def __init__(self, server: Server, scripts: Scripts) -> None:
        super().__init__(server.engine)
        self._scripts = scripts
        self._runner = scripts.runner
        self._log = server.log
        self._compiler = LibraryCompiler(scripts.runner)
        self.libraries: dict[bytes, Library] = {}
        # The functions of all libraries, by lower-case name.
        self.functions: dict[bytes, Script] = {}
        self._compiled: list[bytes] = []  # the source texts that `libraries` was compiled from
        for name in (b"eval", b"eval_ro", b"evalsha", b"evalsha_ro", b"fcall", b"fcall_ro"):
            self.engine.table.flag_readers[name] = self._read_flags

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def measure(self) -> ScriptUsage:
        """Return the number and memory usage of libraries and scripts, for INFO."""
        if not self.engine.suspension.is_active:
            self._synchronize()
        usage = ScriptUsage()
        scripts = self._scripts
        texts = self.engine.keyspace.libraries
        usage.scripts = len(scripts.scripts)
        usage.texts = sum(map(len, scripts.texts.values()))
        usage.functions = len(self.functions)
        usage.libraries = len(texts), sum(map(len, texts))
        if scripts.interpreter is not None:
            usage.script_lua = scripts.interpreter.machine.used
        if self._compiler.interpreter is not None:
            usage.function_lua = self._compiler.interpreter.machine.used
        return usage

    def _read_flags(self, command: Command, argv: list[bytes]) -> int:
        """Return a command's flags, adjusted for the flags of the script that it runs."""
        flags: int | None = None
        if command.name.startswith(b"fcall"):
            if not self.engine.suspension.is_active:
                self._synchronize()
            function = self.functions.get(argv[1].lower())
            flags = None if function is None else function.flags
        elif command.name.startswith(b"evalsha"):
            script = self._scripts.scripts.get(argv[1].lower())
            flags = None if script is None else script.flags
        else:
            with contextlib.suppress(ReplyError):
                flags, _ = parse_script_shebang(argv[1])
        return adapt_flags(command.flags, flags)

    def find_source(self, function: bytes) -> bytes:
        """Return the text of a function's library. Raises ReplyError."""
        self._synchronize()
        script = self.functions.get(function.lower())
        for library in self.libraries.values():
            if script is not None and library.functions.get(script.name) is script:
                return library.text
        raise ReplyError(NO_FUNCTION)

    # Compiling and registering libraries.

    def _synchronize(self) -> None:
        """Recompile the libraries if loading a file or a full resync has replaced their texts."""
        texts = self._runner.engine.keyspace.libraries
        if texts is self._compiled:
            return
        self._forget_all()
        for text in texts:
            try:
                self._add(self._compiler.compile(text, is_replayed=True))
            except ReplyError as error:
                reason = error.text.decode(errors="replace")
                self._log.warning(f"A function library cannot be used: {reason}")
        self._compiled = texts

    def _forget_all(self) -> None:
        self._compiler.interpreter = None
        self.libraries = {}
        self.functions = {}

    def _add(self, library: Library, replacing: bool = False) -> None:
        """Add a compiled library. Raises ReplyError if a name is taken."""
        old = self.libraries.get(library.name)
        if old is not None and not replacing:
            self._release(library)
            raise ReplyError(b"ERR Library %b already exists" % library.name)
        taken = self.functions.keys() - _by_lower_name(old)
        for name in library.functions:
            if name.lower() in taken:
                self._release(library)
                raise ReplyError(b"ERR Function %b already exists" % name)
        if old is not None:
            self._remove(old)
        self.libraries[library.name] = library
        self.functions.update(_by_lower_name(library))

    def _remove(self, library: Library) -> None:
        del self.libraries[library.name]
        for name in _by_lower_name(library):
            del self.functions[name]
        self._release(library)

    def _release(self, library: Library) -> None:
        for script in library.functions.values():
            script.interpreter.forget(script.number)

    def _record(self) -> None:
        """Record that the libraries have changed, so that they are saved and replicated."""
        keyspace = self.engine.keyspace
        keyspace.libraries = [library.text for library in self.libraries.values()]
        self._compiled = keyspace.libraries
        keyspace.dirty += 1
        keyspace.pending = True

    # Commands.

    @GROUP.command(
        "function|load",
        -3,
        LOAD_FLAGS,
        traits="changes_libraries",
        intercepted_by="shared_libraries",
        since="7.0.0",
        complexity="O(N+L) for N bytes of code and L loaded libraries, plus the time that the "
        "code runs",
        summary="Creates a library.",
        syntax="[REPLACE] function-code",
        tips=ALL_SHARDS,
    )
    def load_library(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Load a library, and return its name."""
        replacing = False
        for word in argv[2:-1]:
            if word.lower() != b"replace":
                raise ReplyError(b"ERR Unknown option given: " + cut_at_nul(word))
            replacing = True
        self._synchronize()
        name, _ = parse_library_shebang(argv[-1])
        if not replacing and name in self.libraries:
            raise ReplyError(b"ERR Library '%b' already exists" % name)
        library = self._compiler.compile(argv[-1], is_replayed=ctx.is_replaying)
        self._add(library, replacing)
        self._record()
        return library.name

    @GROUP.command(
        "function|delete",
        3,
        "noscript write",
        traits="changes_libraries",
        intercepted_by="shared_libraries",
        since="7.0.0",
        complexity="O(1)",
        summary="Removes one library, with all functions that it has registered.",
        syntax="library-name",
        tips=ALL_SHARDS,
    )
    def delete_library(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete a library."""
        self._synchronize()
        library = self.libraries.get(argv[2])
        if library is None:
            raise ReplyError(b"ERR Library not found")
        self._remove(library)
        self._record()
        return OK

    @GROUP.command(
        "function|flush",
        -2,
        "noscript write",
        traits="changes_libraries",
        intercepted_by="shared_libraries",
        since="7.0.0",
        complexity="O(N) for N loaded functions",
        summary="Removes every library.",
        syntax="[ASYNC | SYNC]",
        tips=ALL_SHARDS,
    )
    def flush_all(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete all libraries."""
        if len(argv) > 3:
            raise subcommand_error(argv)
        if len(argv) == 3 and argv[2].lower() not in (b"sync", b"async"):
            raise ReplyError(b"ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
        self._forget_all()
        self._record()
        return OK

    @GROUP.command(
        "function|list",
        -2,
        "noscript",
        since="7.0.0",
        complexity="O(N) for N loaded functions, plus the length of their code with WITHCODE",
        summary="Describes the loaded libraries and their functions.",
        syntax="[LIBRARYNAME library-name-pattern] [WITHCODE]",
        tips=("nondeterministic_output_order",),
    )
    def list_libraries(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Describe the libraries."""
        pattern: bytes | None = None
        with_code = False
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            option = args.take_keyword()
            if option == b"withcode" and not with_code:
                with_code = True
            elif option == b"libraryname" and pattern is None:
                pattern = args.take(b"ERR library name argument was not given")
            else:
                raise ReplyError(b"ERR Unknown argument " + cut_at_nul(args.previous()))
        self._synchronize()
        matches = None if pattern is None else patterns.compile(pattern, nocase=True)
        return [
            describe(library, with_code)
            for name, library in self.libraries.items()
            if matches is None or matches(name)
        ]

    @GROUP.command(
        "function|dump",
        2,
        "noscript",
        since="7.0.0",
        complexity="O(N) for N bytes of code in all libraries",
        summary="Returns the code of every library, serialized for FUNCTION RESTORE.",
    )
    def dump_all(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return all libraries as a payload for FUNCTION RESTORE."""
        compress = self.engine.config.boolean("rdbcompression")
        return dump_libraries(self.engine.keyspace.libraries, compress)

    @GROUP.command(
        "function|restore",
        -3,
        LOAD_FLAGS,
        traits="changes_libraries",
        intercepted_by="shared_libraries",
        since="7.0.0",
        complexity="O(N+L) for N bytes of code and L loaded libraries, plus the time that the "
        "code runs",
        summary="Loads the libraries that FUNCTION DUMP has serialized.",
        syntax="serialized-value [FLUSH | APPEND | REPLACE]",
        tips=ALL_SHARDS,
    )
    def restore_all(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Load the libraries of a FUNCTION DUMP payload. If one fails, none is loaded."""
        if len(argv) > 4:
            raise subcommand_error(argv)
        policy = argv[3].lower() if len(argv) == 4 else b"append"
        if policy not in (b"append", b"replace", b"flush"):
            raise ReplyError(
                b"ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
            )
        try:
            texts = load_libraries(argv[2], verify_checksum=not ctx.engine.skips_checksums)
        except DumpError:
            raise ReplyError(b"ERR DUMP payload version or checksum are wrong") from None
        except RdbError as error:
            raise ReplyError(b"ERR " + error.message.encode()) from None
        self._synchronize()
        before = self.engine.keyspace.libraries
        if policy == b"flush":
            self._forget_all()
        try:
            for text in texts:
                self._add(
                    self._compiler.compile(text, is_replayed=ctx.is_replaying), policy == b"replace"
                )
        except ReplyError:
            self._compiled = []
            self.engine.keyspace.libraries = [*before]
            raise
        self._record()
        if not is_portable(argv[2]):
            ctx.propagate([*argv[:2], dump_libraries(texts, False), *argv[3:]])
        return OK

    @GROUP.command(
        "function|kill",
        2,
        "noscript allow_busy",
        across_shards="live_masters",
        traits="urgent",
        since="7.0.0",
        complexity="O(1)",
        summary="Stops the running function, unless it has written.",
        tips=("request_policy:all_shards", "response_policy:one_succeeded"),
    )
    def kill(self, ctx: Session, argv: list[bytes]) -> Reply:
        """End the running function, unless it has written."""
        return self._runner.kill(True) or OK

    @GROUP.command(
        "function|stats",
        2,
        "noscript allow_busy",
        across_shards="live_masters",
        traits="urgent",
        since="7.0.0",
        complexity="O(1)",
        summary="Describes the running function, and counts the libraries and functions.",
        tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
    )
    def stats(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Describe the running function, and count the libraries and functions."""
        engine = self.engine
        run = self._runner.run
        running: Reply = None
        if run is not None:
            taken = engine.clock.monotonic_ns() - engine.suspension.began_ns
            running = Map(
                [
                    *(b"name", run.script.name),
                    *(b"command", [*run.argv]),
                    *(b"duration_ms", taken // 1_000_000),
                ]
            )
        else:
            self._synchronize()
        functions = sum(len(library.functions) for library in self.libraries.values())
        counts = [b"libraries_count", len(self.libraries), b"functions_count", functions]
        return Map([b"running_script", running, b"engines", Map([b"LUA", Map(counts)])])

    @GROUP.command(
        "function|help",
        2,
        "loading stale",
        since="7.0.0",
        complexity="O(1)",
        summary="Lists the subcommands of FUNCTION.",
    )
    def describe_commands(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("function", HELP)

    def _call(self, ctx: Session, argv: list[bytes], read_only: bool) -> Reply:
        self._runner.announce(ctx, argv)
        self._synchronize()
        script = self.functions.get(argv[1]) or self.functions.get(argv[1].lower())
        if script is None:
            raise ReplyError(NO_FUNCTION)
        count = script_key_count(argv, b"ERR Bad number of keys provided")
        return self._runner.start(ctx, argv, script, count, read_only)

    @GROUP.command(
        "fcall",
        -3,
        WRITE_FLAGS,
        keys=[CHANGED_KEYS],
        traits="runs_function",
        since="7.0.0",
        complexity="That of the function's code and of the commands that it calls",
        summary="Invokes a function.",
        syntax="function numkeys [key [key ...]] [arg [arg ...]]",
    )
    def fcall(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Call a function."""
        return self._call(ctx, argv, read_only=False)

    @GROUP.command(
        "fcall_ro",
        -3,
        READ_FLAGS,
        keys=[READ_KEYS],
        traits="runs_function",
        since="7.0.0",
        complexity="That of the function's code and of the commands that it calls",
        summary="Calls a function that does not write.",
        syntax="function numkeys [key [key ...]] [arg [arg ...]]",
    )
    def fcall_ro(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Call a function that must not write."""
        return self._call(ctx, argv, read_only=True)


def _by_lower_name(library: Library | None) -> dict[bytes, Script]:
    """Return a library's functions by lower-case name, because calls are case-insensitive."""
    if library is None:
        return {}
    return {name.lower(): function for name, function in library.functions.items()}


def describe(library: Library, with_code: bool) -> Reply:
    """Return a library's entry in FUNCTION LIST."""
    functions: list[Reply] = [
        Map(
            [
                *(b"name", name),
                *(b"description", library.descriptions[name]),
                *(b"flags", SetReply([Status(name) for name in name_flags(script.flags or 0)])),
            ]
        )
        for name, script in library.functions.items()
    ]
    fields = [b"library_name", library.name, b"engine", b"LUA", b"functions", functions]
    return Map([*fields, b"library_code", library.text] if with_code else fields)
