"""A cursor over the arguments of a request, with which handlers parse their options.

The idea is that of Kvrocks's ``command_parser.h``.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final, TypeVar

from mypy_extensions import mypyc_attr

from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.protocol.number import is_integer, to_integer
from sentrio.node.protocol.resp import ReplyError

T = TypeVar("T")

# A table for `bytes.translate`, which is faster than `bytes.lower` under mypyc: `translate` becomes
# a direct call, while `lower` is looked up by name.
_LOWER_CASE: Final = bytes(range(256)).lower()


@mypyc_attr(acyclic=True, free_list_len=1)
class ArgumentCursor:
    """Reads the arguments of a request from left to right.

    Keywords match in any case, and the caller spells them in lower case. Taking an argument that
    is missing raises ReplyError with Redis's "ERR syntax error". So a handler needs to check
    `remaining` first only if Redis has another error for the missing argument, or reports it
    before an invalid argument that comes earlier.

    The options of ``COPY source destination [DB index] [REPLACE]``::

        args = ArgumentCursor(argv, 3)
        while args.remaining():
            option = args.take_keyword()
            if option == b"db":
                index = integer(args.take())
            elif option == b"replace":
                replace = True
            else:
                raise ReplyError(SYNTAX_ERROR)

    ``position`` is the index in ``argv`` of the next argument, and at most ``len(argv)``.
    """

    __slots__ = ("_argv", "position")

    def __init__(self, argv: list[bytes], start: int) -> None:
        """Begin at ``argv[start]``, or at the end if the request is shorter."""
        self._argv = argv
        self.position = min(start, len(argv))

    # Inspecting arguments without taking them.

    def remaining(self) -> int:
        """Return the number of arguments that have not been taken."""
        return len(self._argv) - self.position

    def peek(self) -> bytes:
        """Return the next argument without taking it, or an empty string at the end."""
        return self._argv[self.position] if self.remaining() else b""

    def previous(self) -> bytes:
        """Return the last argument taken, in its original case, e.g. for an error message."""
        return self._argv[self.position - 1]

    # Taking values.

    def take(self, error: bytes = SYNTAX_ERROR) -> bytes:
        """Take the next argument. Raises ReplyError with the text ``error`` if none is left."""
        position = self.position
        if position == len(self._argv):
            raise ReplyError(error)
        self.position = position + 1
        return self._argv[position]

    def take_many(self, count: int, error: bytes = SYNTAX_ERROR) -> list[bytes]:
        """Take ``count`` (not negative) arguments. Raises ReplyError if fewer remain."""
        if count > self.remaining():
            raise ReplyError(error)
        start = self.position
        self.position = start + count
        return self._argv[start : self.position]

    def take_rest(self) -> list[bytes]:
        """Take all remaining arguments."""
        return self.take_many(self.remaining())

    def take_integers(self) -> list[int]:
        """Take arguments for as long as they are 64-bit integers."""
        numbers: list[int] = []
        while is_integer(self.peek()):
            numbers.append(to_integer(self.take()))
        return numbers

    def skip(self, count: int = 1) -> None:
        """Pass over ``count`` arguments, or as many as remain."""
        self.position += min(count, self.remaining())

    # Taking keywords.

    def take_keyword(self) -> bytes:
        """Take the next argument, and return it in lower case. Raises ReplyError if missing."""
        return self.take().translate(_LOWER_CASE)

    def take_choice(self, choices: dict[bytes, T], error: bytes = SYNTAX_ERROR) -> T:
        """Take a keyword, and return its value in ``choices``. Raises ReplyError for any other."""
        choice = choices.get(self.take_keyword())
        if choice is None:
            raise ReplyError(error)
        return choice

    def take_flags(self, bits: dict[bytes, int]) -> int:
        """Take keywords for as long as they are in ``bits``, and return the union of their bits."""
        flags = 0
        while self.remaining():
            bit = bits.get(self.peek().translate(_LOWER_CASE))
            if bit is None:
                break
            flags |= bit
            self.position += 1
        return flags

    def accept(self, keyword: bytes) -> bool:
        """Take the next argument if it is ``keyword``, and return whether it was."""
        if self.peek().translate(_LOWER_CASE) != keyword:
            return False
        self.position += 1
        return True

    def expect(self, keyword: bytes, error: bytes = SYNTAX_ERROR) -> None:
        """Take ``keyword``. Raises ReplyError with the text ``error`` if it is not next."""
        if not self.accept(keyword):
            raise ReplyError(error)

    def expect_end(self) -> None:
        """Raise ReplyError with Redis's syntax error if arguments remain."""
        if self.remaining():
            raise ReplyError(SYNTAX_ERROR)
