"""Several clients at once, on both servers: transactions, pub/sub, blocking commands.

Each client is a `Pair`, with a connection to each server. The steps run one after another, so both
servers receive them in the same order.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.testing import ServerProcess, scale_timeout
from tests.conftest import require_oracle
from tests.differential.families.blocking import BLOCKING, WAKING, end, forever, some_key
from tests.differential.families.pubsub import PUBSUB
from tests.differential.families.transactions import TRANSACTIONS
from tests.differential.grammar import (
    PROLOGUE,
    Command,
    either,
    optional,
    sequence,
    some,
    step,
    values,
)
from tests.differential.pair import (
    Pair,
    as_numbers,
    compare,
    exact,
    members_of,
    plain,
    start_both,
)
from tests.differential.schedules import CLIENTS, Reader, Schedule, schedules
from tests.support.clients.wire import Client, Closed, Error, Push, Reply, client_id

WAIT_LIMIT = 10.0


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    """Start both servers with keyspace notifications."""
    with start_both(require_oracle(), "--notify-keyspace-events", "KEA") as both:
        yield both


@contextmanager
def connected(
    servers: tuple[ServerProcess, ServerProcess], protocol: int
) -> Iterator[tuple[list[Pair], Pair]]:
    """Connect several clients, and an onlooker that compares the data, to both servers.

    The servers have the same data at first.
    """
    transcript: list[str] = []
    pairs = [
        Pair.connect(*servers, protocol, transcript, name=f"client {number} ")
        for number in range(CLIENTS)
    ]
    onlooker = Pair.connect(*servers, 2, transcript, name="onlooker ")
    try:
        onlooker.setup([b"FLUSHALL"], *PROLOGUE)
        transcript.clear()
        yield pairs, onlooker
    finally:
        for pair in [*pairs, onlooker]:
            pair.close()


# --- transactions --------------------------------------------------------------------------------


@pytest.mark.long_except("resp2")
@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
@settings(suppress_health_check=list(HealthCheck))
@given(schedule=schedules(TRANSACTIONS))
def test_transactions(
    servers: tuple[ServerProcess, ServerProcess], protocol: int, schedule: Schedule
) -> None:
    with connected(servers, protocol) as (pairs, onlooker):
        for number, taken in schedule:
            taken.check(pairs[number], taken.argv)
        onlooker.compare_data()


# --- pub/sub -------------------------------------------------------------------------------------


def in_some_order(messages: list[Reply]) -> list[object]:
    """Sort the messages that a server may send in any order.

    These are the copies of one message that matches several patterns, and the replies to one
    UNSUBSCRIBE without channels. The counts in these replies decrease in any case, so they stay in
    order.
    """
    found: list[object] = []
    for about, group in itertools.groupby(messages, kind_of_message):
        if about == b"pmessage":
            found += sorted(map(repr, group))
        elif about.endswith(b"unsubscribe"):
            items = [message_items(message) for message in group]
            found += sorted(repr(item[1]) for item in items)
            found += [(about, item[2]) for item in items]
        else:
            found += [(type(message), plain(message)) for message in group]
    return found


def after_the_reply(received: list[Reply]) -> list[Reply]:
    """Move the messages that a client's own command has caused behind the reply.

    7.2 sends them there. 7.0 sends them before or within the reply, which splits the reply to EXEC,
    so its elements are compared one by one.
    """
    flat: list[Reply] = []
    for reply in received:
        if isinstance(reply, list) and not kind_of_message(reply):
            flat += reply
        else:
            flat.append(reply)
    own = [reply for reply in flat if kind_of_message(reply).endswith(b"message")]
    return [reply for reply in flat if not kind_of_message(reply).endswith(b"message")] + own


def message_items(message: Reply) -> list[Reply]:
    """Return the elements of a message in either protocol."""
    return message.items if isinstance(message, Push) else members_of(message)


def kind_of_message(message: Reply) -> bytes:
    """Return the kind of a message, such as `pmessage`, or an empty string for other replies."""
    items = message_items(message)
    return items[0] if len(items) > 2 and isinstance(items[0], bytes) else b""


@pytest.mark.long_except("resp3")
@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
@settings(suppress_health_check=list(HealthCheck))
@given(schedule=schedules(PUBSUB))
def test_pubsub(
    servers: tuple[ServerProcess, ServerProcess], protocol: int, schedule: Schedule
) -> None:
    with connected(servers, protocol) as (pairs, onlooker):
        readers = {pair.name: (Reader(pair.ours), Reader(pair.theirs)) for pair in pairs}
        for number, taken in schedule:
            pair = pairs[number]
            pair.ours.send(*taken.argv)
            pair.theirs.send(*taken.argv)
            # Start with the client that acts: afterwards, its messages have reached the others.
            for each in [pair, *[other for other in pairs if other is not pair]]:
                ours, theirs = [
                    reader.read_all(acted=each is pair) for reader in readers[each.name]
                ]
                if each is pair:
                    ours, theirs = after_the_reply(ours), after_the_reply(theirs)
                said = taken.argv if each is pair else [b"(meanwhile)"]
                pair.note([each.name.encode(), *said], ours, theirs)
                if in_some_order(ours) != in_some_order(theirs):
                    raise pair.fail(f"{each.name}received other messages. Oracle: {theirs}")
        onlooker.compare_data()


# --- blocking ------------------------------------------------------------------------------------


# With several keys, replies are the same if one key appears at a time, and always a list.
numbered = either(sequence(b"2", some_key, some_key), sequence(b"3", some_key, some_key, some_key))
SEVERAL = [
    Command("BLPOP", some(some_key), forever, mangle=False, weight=2),
    Command("BRPOP", some(some_key), forever, mangle=False, weight=2),
    Command("BLMPOP", forever, numbered, end, optional(b"COUNT", b"2"), mangle=False, weight=2),
    Command("RPUSH", some_key, some(values), mangle=False, weight=4),
    Command("LPUSH", some_key, some(values), mangle=False, weight=2),
    Command("LMOVE", some_key, some_key, end, end, mangle=False),
    Command("LMOVE", b"a:list", some_key, end, end, mangle=False),
    Command("RENAME", some_key, some_key, mangle=False),
    Command("COPY", some_key, some_key, b"REPLACE", mangle=False),
    Command("DEL", some(some_key), mangle=False),
    Command("UNBLOCK", either(b"TIMEOUT", b"ERROR"), mangle=False),
]


class Blocked:
    """Tracks which clients are blocked, on both servers."""

    def __init__(self, pairs: list[Pair], onlooker: Pair) -> None:
        self.pairs = pairs
        self.onlooker = onlooker
        self.waiting: set[int] = set()
        self.ids = [(client_id(pair.ours), client_id(pair.theirs)) for pair in pairs]

    def settle(self, number: int) -> None:
        """Check client `number` after a blocking command: both servers have replied, or neither."""
        pair = self.pairs[number]
        ours = self._has_replied(pair.ours, self.onlooker.ours, self.ids[number][0])
        theirs = self._has_replied(pair.theirs, self.onlooker.theirs, self.ids[number][1])
        if ours is not theirs:
            who = "ours" if ours else "the oracle"
            raise pair.fail(f"{pair.name}blocked on one side only: {who} has replied")
        if ours:
            self.waiting.discard(number)
            replies = pair.ours.read(), pair.theirs.read()
            pair.note([b"(replied)"], *replies)
            compare(pair, *replies, as_numbers)
        else:
            self.waiting.add(number)

    def settle_all(self) -> None:
        """Check all blocked clients after a step that may have unblocked them."""
        for number in sorted(self.waiting):
            self.settle(number)

    def unblock(self, by: bytes) -> None:
        """Unblock all blocked clients with CLIENT UNBLOCK."""
        for number in sorted(self.waiting):
            ours, theirs = self.ids[number]
            replies = (
                self.onlooker.ours("CLIENT", "UNBLOCK", ours, by),
                self.onlooker.theirs("CLIENT", "UNBLOCK", theirs, by),
            )
            self.onlooker.note([b"CLIENT UNBLOCK", by], *replies)
            compare(self.onlooker, *replies, plain)
        self.settle_all()

    def _has_replied(self, client: Client, onlooker: Client, number: int) -> bool:
        deadline = time.monotonic() + scale_timeout(WAIT_LIMIT)
        while time.monotonic() < deadline:
            if client.has_input():
                return True
            listing = onlooker("CLIENT", "LIST", "ID", number)
            if b" flags=b" in (listing if isinstance(listing, bytes) else b""):
                return client.has_input()
        raise Closed("a client neither waits nor has a reply")


def run_blocking(
    servers: tuple[ServerProcess, ServerProcess], protocol: int, schedule: Schedule
) -> None:
    """Run the steps of clients that are not blocked, and check the blocked ones after each step."""
    with connected(servers, protocol) as (pairs, onlooker):
        blocked = Blocked(pairs, onlooker)
        for number, taken in schedule:
            if taken.argv[0] == b"UNBLOCK":
                blocked.unblock(taken.argv[1])
                continue
            if number in blocked.waiting:
                continue
            pair = pairs[number]
            pair.ours.send(*taken.argv)
            pair.theirs.send(*taken.argv)
            pair.transcript.append(f"{pair.name}{taken!r}")
            blocked.settle(number)
            blocked.settle_all()
        blocked.unblock(b"TIMEOUT")
        onlooker.compare_data()


@pytest.mark.long_except("resp3")
@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
@settings(suppress_health_check=list(HealthCheck))
@given(
    schedule=st.lists(
        st.tuples(st.integers(0, CLIENTS - 1), st.one_of(step(BLOCKING), step(WAKING))),
        min_size=2,
        max_size=20,
    )
)
def test_blocking(
    servers: tuple[ServerProcess, ServerProcess], protocol: int, schedule: Schedule
) -> None:
    run_blocking(servers, protocol, schedule)


@pytest.mark.long_except("resp3")
@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
@settings(suppress_health_check=list(HealthCheck))
@given(schedule=schedules(SEVERAL))
def test_blocking_on_several_keys(
    servers: tuple[ServerProcess, ServerProcess], protocol: int, schedule: Schedule
) -> None:
    run_blocking(servers, protocol, schedule)


def test_timeout_of_a_blocking_command(servers: tuple[ServerProcess, ServerProcess]) -> None:
    for protocol in (2, 3):
        pair = Pair.connect(*servers, protocol)
        pair.setup([b"FLUSHALL"])
        for argv in (
            [b"BLPOP", b"missing", b"0.02"],
            [b"BLMOVE", b"missing", b"k", b"LEFT", b"LEFT", b"0.02"],
            [b"BLMPOP", b"0.02", b"1", b"missing", b"LEFT"],
            [b"BZPOPMIN", b"missing", b"0.02"],
            [b"BZMPOP", b"0.02", b"1", b"missing", b"MIN"],
            [b"BRPOPLPUSH", b"missing", b"k", b"0.02"],
        ):
            exact(pair, argv)
        pair.close()


def test_errors_come_before_blocking(servers: tuple[ServerProcess, ServerProcess]) -> None:
    pair = Pair.connect(*servers, 2)
    pair.setup([b"FLUSHALL"], *PROLOGUE)
    for argv in (
        [b"BLPOP", b"a:string", b"0"],
        [b"BLPOP", b"missing", b"a:string", b"0"],
        [b"BZPOPMIN", b"a:list", b"0"],
        [b"BLMOVE", b"a:zset", b"k", b"LEFT", b"LEFT", b"0"],
        [b"BLPOP", b"missing", b"-1"],
        [b"BLPOP", b"missing", b"x"],
        [b"BLPOP", b"missing", b"1e300"],
        [b"BLMPOP", b"x", b"1", b"missing", b"LEFT"],
        [b"BLMPOP", b"0", b"0", b"missing", b"LEFT"],
        [b"BZMPOP", b"0", b"1", b"missing", b"LEFT"],
        [b"BZMPOP", b"0", b"1", b"missing", b"MIN", b"COUNT", b"0"],
    ):
        ours, _ = pair.run(argv)
        assert isinstance(ours, Error)
        exact(pair, argv)
    pair.close()
