"""Turns the words of a request into the arguments of a module's function."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Any, Final

from sentrio.node.engine.arguments import SYNTAX_ERROR, arity_error, double, integer
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol.resp import ReplyError

# The types to which a word of a request can be converted.
KEY: Final = 0
BYTES: Final = 1
TEXT: Final = 2
INTEGER: Final = 3
FLOAT: Final = 4
CHOICE: Final = 5

# How often a parameter occurs.
REQUIRED: Final = 0
OPTIONAL: Final = 1
LIST: Final = 2  # once or more, passed as a list
VARIADIC: Final = 3  # any number of times: ``*args``
REST: Final = 4  # the function parses the remaining words itself

NOT_UTF8: Final = b"ERR value is not valid UTF-8"


class Word:
    """The type of one word of a request.

    For a CHOICE, ``choices`` maps each accepted word, in lower case, to the value that is passed.
    """

    def __init__(self, kind: int, choices: dict[bytes, str] | None = None) -> None:
        self.kind = kind
        self.choices = choices or {}

    def convert(self, word: bytes) -> object:
        """Convert a word to this type. Raises ReplyError, with Redis's message if it has one."""
        kind = self.kind
        if kind <= BYTES:
            return word
        if kind == INTEGER:
            return integer(word)
        if kind == FLOAT:
            return double(word)
        if kind == TEXT:
            try:
                return word.decode()
            except UnicodeDecodeError:
                raise ReplyError(NOT_UTF8) from None
        choice = self.choices.get(word.lower())
        if choice is None:
            raise ReplyError(SYNTAX_ERROR)
        return choice


class Parameter:
    """A parameter of a module's function.

    ``words`` has the type of each word that it consumes. A parameter with several words is passed
    as a tuple, and a parameter without words is a flag.
    """

    def __init__(self, name: str, words: list[Word], occurrence: int, default: object) -> None:
        self.name = name
        self.words = words
        self.occurrence = occurrence
        self.default = default

    def take(self, args: ArgumentCursor) -> object:
        """Take the words of one occurrence, and return their value.

        Raises ReplyError if a word is missing or invalid.
        """
        words = self.words
        if len(words) == 1:
            return words[0].convert(args.take())
        return tuple([word.convert(args.take()) for word in words]) if words else True


class Parser:
    """The parser for the arguments of one command.

    ``options`` maps each lower-case keyword to its keyword-only parameter. ``min_length`` is the
    number of words in the shortest valid request, including the command's name.
    """

    def __init__(
        self, name: bytes, positional: list[Parameter], options: dict[bytes, Parameter]
    ) -> None:
        self.name = name
        self.positional = positional
        self.options = options
        self.start = 1 + name.count(b"|")
        self.min_length = self.start + sum(
            [len(each.words) for each in positional if each.occurrence in (REQUIRED, LIST)]
        )

    def parse(self, argv: list[bytes], values: list[object]) -> dict[str, Any] | None:
        """Append the positional arguments to ``values``, and return the options, if there are any.

        Raises ReplyError.
        """
        args = ArgumentCursor(argv, self.start)
        for parameter in self.positional:
            occurrence = parameter.occurrence
            if occurrence == REQUIRED:
                values.append(parameter.take(args))
            elif occurrence == OPTIONAL:
                values.append(parameter.take(args) if self._has_value(args) else parameter.default)
            elif occurrence == LIST:
                length = len(argv) - self.min_length + len(parameter.words)
                values.append(self._take_repeated(parameter, args, length))
            elif occurrence == VARIADIC:
                if args.remaining():
                    values.extend(self._take_repeated(parameter, args, args.remaining()))
            else:
                values.append(args)
                return None
        return self._take_options(args) if args.remaining() else None

    def _has_value(self, args: ArgumentCursor) -> bool:
        return args.remaining() > 0 and not (self.options and args.peek().lower() in self.options)

    def _take_repeated(
        self, parameter: Parameter, args: ArgumentCursor, length: int
    ) -> list[object]:
        width = len(parameter.words)
        if length % width:
            raise arity_error(self.name)
        return [parameter.take(args) for _ in range(length // width)]

    def _take_options(self, args: ArgumentCursor) -> dict[str, Any]:
        if not self.options:
            raise arity_error(self.name)
        found: dict[str, Any] = {}
        while args.remaining():
            option = args.take_choice(self.options)
            found[option.name] = option.take(args)
        return found
