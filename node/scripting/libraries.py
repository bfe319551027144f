"""Compiles function libraries. Behaviour and texts follow Redis's function_lua.c."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.engine.arguments import cut_at_nul
from sentrio.node.engine.observers import NEVER_NS
from sentrio.node.lua.conversion import RAISING, REGISTERING, SILENT, CompileError, Value
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.words import split_words
from sentrio.node.scripting.api import LEVELS, TARGETS, VERSION_NAMES, Api, as_text
from sentrio.node.scripting.flags import FLAGS
from sentrio.node.scripting.runner import Runner, Script

if TYPE_CHECKING:
    from sentrio.node.lua.interpreter import Interpreter

NAME: Final = re.compile(rb"[A-Za-z0-9_]+\Z")
NAME_RULE: Final = (
    b"can only contain letters, numbers, or underscores(_) and must be at least one character long"
)
# The only names in the `redis` table that are available while a library is being loaded.
LOADING_NAMES: Final = (b"register_function", b"log", *LEVELS, *VERSION_NAMES)
# How long a library's code may run during FUNCTION LOAD, in nanoseconds.
LOAD_TIMEOUT_NS: Final = 500_000_000


class Library:
    """A compiled library."""

    __slots__ = ("name", "text", "functions", "descriptions")

    def __init__(self, name: bytes, text: bytes) -> None:
        self.name = name
        self.text = text
        self.functions: dict[bytes, Script] = {}
        self.descriptions: dict[bytes, bytes | None] = {}


class LibraryCompiler:
    """Loads libraries into one shared Lua interpreter. Their commands run through ``runner``."""

    def __init__(self, runner: Runner) -> None:
        self.interpreter: Interpreter | None = None  # created with the first library
        self._runner = runner
        self._loading: Library | None = None  # the library that is being loaded
        # The interpreter's handles for the library being loaded: one for its code, and one for
        # every function passed to `register_function`, successfully or not.
        self._handles: list[int] = []

    def compile(self, text: bytes, *, is_replayed: bool) -> Library:
        """Run a library's source code, and return the library. Raises ReplyError.

        ``is_replayed`` means that the library was accepted before, and now comes from a file or a
        master. No time or memory limit applies then.
        """
        name, body = parse_library_shebang(text)
        if self.interpreter is None:
            api = Api(self._runner)
            functions = api.script_functions
            functions[b"register_function"] = (
                self.register_function,
                RAISING | REGISTERING | SILENT,
            )
            self.interpreter = api.make_interpreter(functions, dict(TARGETS), LOADING_NAMES)
        interpreter = self.interpreter
        try:
            number = interpreter.compile(body, b"@user_function")
        except CompileError as error:
            raise ReplyError(b"ERR Error compiling function: " + error.text) from None
        library = self._loading = Library(name, text)
        self._handles = [number]
        machine = interpreter.machine
        deadline = self._runner.engine.clock.monotonic_ns() + LOAD_TIMEOUT_NS
        machine.pause_at = NEVER_NS if is_replayed else deadline
        machine.limit = 0 if is_replayed else self._runner.memory_limit
        try:
            result = interpreter.load(number)
        finally:
            self._loading = None
        used = set() if type(result) is tuple else {s.number for s in library.functions.values()}
        for given in self._handles:
            if given not in used:
                interpreter.forget(given)
        if type(result) is tuple:
            interpreter.collect()  # the failed library may have used up Lua's memory
            raise ReplyError(b"ERR Error registering functions: " + result[0])
        if not library.functions:
            raise ReplyError(b"ERR No functions registered")
        return library

    def register_function(self, arguments: list[Any]) -> Value:
        """Add a function to the library that is being loaded (``redis.register_function``)."""
        library = self._loading
        interpreter = self.interpreter
        # This check is needed because a library can keep `register_function` in a local variable,
        # and call it after loading has ended.
        if library is None or interpreter is None:
            return _error(b"redis.register_function can only be called on FUNCTION LOAD command")
        self._handles += find_functions(arguments)
        given = read_registration(arguments)
        if isinstance(given, bytes):
            return _error(given)
        name, callback, flags, description = given
        if NAME.match(name) is None:
            return _error(b"Library names " + NAME_RULE)  # Redis also says "Library" here
        if name in library.functions:
            return _error(b"Function already exists in the library")
        library.functions[name] = Script(interpreter, callback, name, flags, is_function=True)
        library.descriptions[name] = description
        return None


def _error(text: bytes) -> Value:
    return {b"err": b"ERR " + text}


def parse_library_shebang(text: bytes) -> tuple[bytes, bytes]:
    """Return the name in a library's first line, and the library with that line empty.

    Raises ReplyError.
    """
    line, newline, rest = text.partition(b"\n")
    if not line.startswith(b"#!"):
        raise ReplyError(b"ERR Missing library metadata")
    words = split_words(line)
    if not newline or not words:
        raise ReplyError(b"ERR Invalid library metadata")
    name: bytes | None = None
    for word in words[1:]:
        if not word.lower().startswith(b"name="):
            raise ReplyError(b"ERR Invalid metadata value given: " + cut_at_nul(word))
        if name is not None:
            raise ReplyError(b"ERR Invalid metadata value, name argument was given multiple times")
        name = word[5:]
    if name is None:
        raise ReplyError(b"ERR Library name was not given")
    if words[0].lower() != b"#!lua":
        raise ReplyError(b"ERR Engine '%b' not found" % words[0][2:])
    if NAME.match(name) is None:
        raise ReplyError(b"ERR Library names " + NAME_RULE)
    return name, newline + rest


def find_functions(arguments: Iterable[Any]) -> list[int]:
    """Return the handles of all Lua functions in ``arguments``, including nested tables."""
    found: list[int] = []
    for argument in arguments:
        if type(argument) is int:
            found.append(argument)
        elif type(argument) is dict:
            found += find_functions([*argument, *argument.values()])
    return found


Registration = tuple[bytes, int, int, bytes | None]


def read_registration(arguments: Sequence[Any]) -> Registration | bytes:
    """Return the name, callback, flags and description given to ``register_function``.

    If the arguments are invalid, return the error message instead.
    """
    if not 1 <= len(arguments) <= 2:
        return b"wrong number of arguments to redis.register_function"
    if len(arguments) == 2:
        name, callback = as_text(arguments[0]), arguments[1]
        if name is None:
            return b"first argument to redis.register_function must be a string"
        if type(callback) is not int:
            return b"second argument to redis.register_function must be a function"
        return name, callback, 0, None
    fields = arguments[0]
    if type(fields) is dict:
        for field in (b"function_name", b"description"):
            if field in fields:
                fields[field] = as_text(fields[field])
    else:
        return (
            b"calling redis.register_function with a single argument is only applicable to Lua "
            b"table (representing named arguments)."
        )
    for field, (kind, rule) in FIELDS.items():
        if field in fields and type(fields[field]) is not kind:
            return rule
    if not fields.keys() <= FIELDS.keys():
        return b"unknown argument given to redis.register_function"
    if b"function_name" not in fields:
        return b"redis.register_function must get a function name argument"
    if b"callback" not in fields:
        return b"redis.register_function must get a callback argument"
    flags = 0
    given = fields.get(b"flags", {})
    number = 1.0
    while number in given:  # the first gap ends the list
        flag = FLAGS.get(given[number])
        if flag is None:
            return b"unknown flag given"
        flags |= flag
        number += 1
    return fields[b"function_name"], fields[b"callback"], flags, fields.get(b"description")


# The fields of a table given to `register_function`, each with its required type and the error for
# a wrong type.
FIELDS: Final[dict[bytes, tuple[type, bytes]]] = {
    b"function_name": (
        bytes,
        b"function_name argument given to redis.register_function must be a string",
    ),
    b"description": (
        bytes,
        b"description argument given to redis.register_function must be a string",
    ),
    b"callback": (
        int,
        b"callback argument given to redis.register_function must be a function",
    ),
    b"flags": (
        dict,
        b"flags argument to redis.register_function must be a table representing function flags",
    ),
}
