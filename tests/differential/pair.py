"""Connections to both servers, and comparisons of their replies.

A *check* sends one request to both servers, and raises `Difference` if the replies differ in a way
that matters for the command. `exact` is the rule. Each other check allows one difference: the order
of an unordered collection, the format of a double, a random choice.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, TypeAlias

from sentrio.testing import ServerProcess
from tests.support.clients.wire import (
    OK,
    Client,
    Double,
    Error,
    Map,
    Null,
    Reply,
    Set,
    Simple,
    render,
)
from tests.support.deployments.servers import node_command

Argv: TypeAlias = list[bytes]
Check: TypeAlias = Callable[["Pair", Argv], None]
Normalise: TypeAlias = Callable[[Reply], object]

_UNBALANCED: Final = (
    b"ERR Unbalanced %b list of streams: for each stream key an ID%b must be specified."
)

# Errors that 7.2, which we follow, has reworded since 7.0, the oracle: theirs, ours.
ERRORS_REWORDED: Final = {
    # A timeout too large for 64 bits.
    (b"ERR timeout is negative", b"ERR timeout is out of range"),
    (_UNBALANCED % (b"XREAD", b" or '$'"), _UNBALANCED % (b"'xread'", b", '+', or '$'")),
    (_UNBALANCED % (b"XREAD", b" or '$'"), _UNBALANCED % (b"'xreadgroup'", b" or '>'")),
    # XADD with the ID `5-*` fails if millisecond 5 has used up its sequence numbers. Redis 7.0
    # wrongly blames the size of the elements.
    (
        b"ERR Elements are too large to be stored",
        b"ERR The ID specified in XADD is equal or smaller than the target stream top item",
    ),
}
# The same for what a user may not do, as patterns in our text and their words.
_IN_SCRIPT: Final = rb"ACL failure in script: "
_THE_USER: Final = b"The user executing the script can't "
_SOME_KEY: Final = b"access at least one of the keys mentioned in the command arguments"
DENIALS_REWORDED: Final = (
    (_IN_SCRIPT + rb"User \S* has .* command", _THE_USER + b"run this command or subcommand"),
    (_IN_SCRIPT + rb"No permissions to access a key", _THE_USER + _SOME_KEY),
    (
        _IN_SCRIPT + rb"No permissions to access a channel",
        _THE_USER + b"publish to the channel mentioned in the command",
    ),
    (rb"NOPERM User \S*", b"NOPERM this user"),
    (
        rb"NOPERM No permissions to access a (key|channel)",
        rb"NOPERM this user has no permissions to access one of the \1s used as arguments",
    ),
)


@contextmanager
def start_both(
    oracle: list[str], *directives: str
) -> Iterator[tuple[ServerProcess, ServerProcess]]:
    """Start our node and a real server with the same directives, besides those for DEBUG."""
    words = ("--enable-debug-command", "yes", *directives)
    with (
        ServerProcess(node_command(), *words, name="node") as node,
        ServerProcess(oracle, *words, name="oracle") as other,
    ):
        for server in (node, other):
            # Expired keys are deleted only on access: the time of active expiry would differ.
            with Client(server) as client:
                assert client("DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
        yield node, other


class Difference(AssertionError):
    """The two servers differ. The message contains all requests and replies."""


class Pair:
    """Connections to our node and to the oracle, with a transcript of requests and replies."""

    def __init__(self, ours: Client, theirs: Client, transcript: list[str], name: str = "") -> None:
        self.ours = ours
        self.theirs = theirs
        self.transcript = transcript
        self.name = name

    @staticmethod
    def connect(
        node: ServerProcess,
        oracle: ServerProcess,
        protocol: int,
        transcript: list[str] | None = None,
        name: str = "",
    ) -> Pair:
        """Connect to both servers."""
        lines: list[str] = [] if transcript is None else transcript
        return Pair(Client(node, protocol), Client(oracle, protocol), lines, name)

    def close(self) -> None:
        """Close both connections."""
        self.ours.close()
        self.theirs.close()

    def run(self, argv: Argv) -> tuple[Reply, Reply]:
        """Send a request to both servers, and return both replies."""
        self.ours.send(*argv)
        self.theirs.send(*argv)
        replies = self.ours.read(), self.theirs.read()
        self.note(argv, *replies)
        return replies

    def note(self, argv: Argv, ours: Reply, theirs: Reply) -> None:
        """Add a request and its replies to the transcript."""
        said = " ".join(repr(word)[1:] for word in argv)
        line = f"{self.name}> {said}\n      {_short(render(ours))}"
        if ours != theirs:
            line += f"\n      {_short(render(theirs))}  (oracle)"
        self.transcript.append(line)

    def fail(self, why: str) -> Difference:
        """Return the error to raise, with the transcript."""
        return Difference(f"{why}\n" + "\n".join(self.transcript))

    def setup(self, *requests: Argv) -> None:
        """Run requests whose replies must be the same."""
        for argv in requests:
            exact(self, argv)

    def compare_data(self) -> None:
        """Check that both servers have the same data, by their digests."""
        ours, theirs = self.run([b"DEBUG", b"DIGEST"])
        if ours != theirs:
            raise self.fail("the data differ")


def _short(text: str, most: int = 1000) -> str:
    return text if len(text) <= most else f"{text[:most]}… ({len(text)} characters)"


def same_errors(ours: Error, theirs: Error) -> bool:
    """Return whether two errors are the same, apart from those that 7.2 has reworded."""
    if ours.text == theirs.text or (theirs.text, ours.text) in ERRORS_REWORDED:
        return True
    return reword_denial(ours.text) == theirs.text


def reword_denial(text: bytes) -> bytes:
    """Return an error about missing rights as 7.0 words it. Others stay the same."""
    for pattern, words in DENIALS_REWORDED:
        text = re.sub(pattern, words, text)
    return text


def comparing(normalise: Normalise) -> Check:
    """Return a check that compares normalised replies. Errors are always compared whole."""

    def check(pair: Pair, argv: Argv) -> None:
        ours, theirs = pair.run(argv)
        compare(pair, ours, theirs, normalise)

    return check


def compare(pair: Pair, ours: Reply, theirs: Reply, normalise: Normalise) -> None:
    """Raise Difference unless the two replies are the same after normalisation."""
    if isinstance(ours, Error) and isinstance(theirs, Error):
        if not same_errors(ours, theirs):
            raise pair.fail("the errors differ")
    elif isinstance(ours, Error) or isinstance(theirs, Error):
        raise pair.fail("one replies with an error")
    elif normalise(ours) != normalise(theirs):
        raise pair.fail("the replies differ")


# --- normalisers ---------------------------------------------------------------------------------


def plain(reply: Reply) -> object:
    """Normalise doubles to numbers, and the order within RESP3 sets. Everything else counts.

    7.2 prints the shortest text that reads back as the same double, 7.0 seventeen digits.
    """
    match reply:
        case Double(text):
            return ("double", float(text) if text != b"nan" else "nan")
        case Set(members):
            return ("set", sorted(map(repr, map(plain, members))))
        case Map(pairs):
            return ("map", [(plain(key), plain(value)) for key, value in pairs])
        case list():
            return [plain(item) for item in reply]
        case Error(text):
            return Error(reword_denial(text))
        case _:
            return reply


def as_multiset(reply: Reply) -> object:
    """Normalise the order of the elements of an array or a set."""
    match reply:
        case list() | Set():
            items = reply if isinstance(reply, list) else reply.members
            return (type(reply), sorted(repr(plain(item)) for item in items))
        case _:
            return plain(reply)


def as_pairs(reply: Reply) -> object:
    """Normalise the order of the pairs of a map, or of a flat array of keys and values."""
    match reply:
        case Map(pairs):
            return (Map, sorted(repr((plain(key), plain(value))) for key, value in pairs))
        case list() if len(reply) % 2 == 0:
            pairs = list(zip(reply[::2], reply[1::2], strict=True))
            return (list, sorted(repr((plain(key), plain(value))) for key, value in pairs))
        case _:
            return plain(reply)


def as_numbers(reply: Reply) -> object:
    """Normalise bulk strings that are numbers, as scores in RESP2, to these numbers."""
    match reply:
        case bytes():
            try:
                return ("number", float(reply))
            except ValueError:
                return reply
        case list():
            return [as_numbers(item) for item in reply]
        case Map(pairs):
            return [(as_numbers(key), as_numbers(value)) for key, value in pairs]
        case _:
            return plain(reply)


def as_shape(reply: Reply) -> object:
    """Keep only the types and the number of elements."""
    match reply:
        case list():
            return [as_shape(item) for item in reply]
        case Map(pairs):
            return (Map, [(as_shape(key), as_shape(value)) for key, value in pairs])
        case Set(members):
            return (Set, len(members))
        case Simple():
            return reply
        case Null():
            return reply
        case _:
            return type(reply)


exact: Check = comparing(plain)
unordered: Check = comparing(as_multiset)
unordered_pairs: Check = comparing(as_pairs)
scores: Check = comparing(as_numbers)
shape: Check = comparing(as_shape)


def kind(pair: Pair, argv: Argv) -> None:
    """Check that both replies have the same type, or are the same error.

    The content may differ between servers.
    """
    ours, theirs = pair.run(argv)
    compare(pair, ours, theirs, type)


def near(tolerance: int) -> Check:
    """Return a check for integers, or lists of them, that depend on when a request arrived."""

    def is_near(ours: Reply, theirs: Reply) -> bool:
        if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
            return all(map(is_near, ours, theirs, strict=False))
        if isinstance(ours, int) and isinstance(theirs, int) and min(ours, theirs) >= 0:
            return abs(ours - theirs) <= tolerance
        return ours == theirs

    def check(pair: Pair, argv: Argv) -> None:
        ours, theirs = pair.run(argv)
        if not is_near(ours, theirs):
            compare(pair, ours, theirs, plain)

    return check


def in_transaction(check: Normalise) -> Check:
    """Return a check that runs a request inside MULTI, where a blocking command does not block."""

    def run(pair: Pair, argv: Argv) -> None:
        exact(pair, [b"MULTI"])
        queued = pair.run(argv)
        compare(pair, *queued, plain)
        if isinstance(queued[0], Error):
            exact(pair, [b"EXEC"])
            return
        ours, theirs = pair.run([b"EXEC"])
        match ours, theirs:
            case [our_reply], [their_reply]:
                compare(pair, our_reply, their_reply, check)
            case _:
                raise pair.fail("EXEC did not return exactly one reply")

    return run


def members_of(reply: Reply) -> list[Reply]:
    """Return the elements of an array or a set. A bulk string counts as one element."""
    match reply:
        case list():
            return reply
        case Set(members):
            return members
        case bytes():
            return [reply]
        case _:
            return []
