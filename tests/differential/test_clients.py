"""Several clients at once, on both servers: transactions, pub/sub, blocking commands.

Each client is a `Pair`, with a connection to each server. The steps run one after another, so both
servers receive them in the same order.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy

from sentrio.testing import ServerProcess, scale_timeout
from tests.conftest import require_oracle
from tests.differential.grammar import (
    PROLOGUE,
    Command,
    Step,
    among,
    counts,
    either,
    integers,
    keys,
    members,
    optional,
    patterns,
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
    scores,
    start_both,
)
from tests.support.clients.wire import QUEUED, Client, Closed, Error, Push, Reply, client_id

CLIENTS = 3
WAIT_LIMIT = 10.0

Schedule = list[tuple[int, Step]]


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


def schedules(commands: Sequence[Command], max_size: int = 25) -> SearchStrategy[Schedule]:
    """Generate steps, each with the number of the client that runs it."""
    one = st.tuples(st.integers(0, CLIENTS - 1), step(commands))
    return st.lists(one, min_size=1, max_size=max_size)


# --- transactions --------------------------------------------------------------------------------

key = keys(b"x", b"y", b"n")

TRANSACTIONS = [
    Command("MULTI", weight=5),
    Command("EXEC", weight=5, check=scores),
    Command("DISCARD"),
    Command("WATCH", some(key), weight=3),
    Command("UNWATCH"),
    Command("RESET", mangle=False),
    Command("SET", key, values, weight=3),
    Command("GET", key),
    Command("INCR", key, weight=2),
    Command("RPUSH", key, some(values)),
    Command("LPOP", key, optional(counts)),
    Command("DEL", some(key), weight=2),
    Command("TOUCH", key),
    Command("EXPIRE", key, b"1000"),
    Command("PEXPIREAT", key, among(b"1", b"4000000000000")),
    Command("PERSIST", key),
    Command("RENAME", key, key),
    Command("SELECT", among(b"0", b"1", b"x")),
    Command("SWAPDB", b"0", b"1"),
    Command("COPY", key, key, optional(b"REPLACE")),
    Command("FLUSHDB", mangle=False),
    Command("FLUSHALL", mangle=False),
    Command("SUBSCRIBE", mangle=False),
    Command("NOSUCH", key),
    Command("GET"),
    Command("DBSIZE"),
]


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

channels = among(b"a", b"b", b"news.it", b"news.art", b"")
channel_patterns = among(b"a", b"news.*", b"*", b"[ab]", b"?")

PUBSUB = [
    Command("SUBSCRIBE", some(channels), weight=3),
    Command("UNSUBSCRIBE", some(channels, least=0), weight=2),
    Command("PSUBSCRIBE", some(channel_patterns), weight=3),
    Command("PUNSUBSCRIBE", some(channel_patterns, least=0)),
    Command("SSUBSCRIBE", some(channels), weight=2),
    Command("SUNSUBSCRIBE", some(channels, least=0)),
    Command("PUBLISH", channels, values, weight=5),
    Command("SPUBLISH", channels, values, weight=3),
    Command("PUBSUB NUMSUB", some(channels, least=0)),
    Command("PUBSUB SHARDNUMSUB", some(channels, least=0)),
    Command("PUBSUB NUMPAT"),
    Command("GET", key),
    Command("RESET", mangle=False),
    Command("MULTI", mangle=False),
    Command("EXEC", mangle=False),
    Command("DISCARD", mangle=False),
    # Keyspace events are messages, too.
    Command("PSUBSCRIBE", among(b"__key*__:*", b"__keyevent@0__:*"), weight=3, mangle=False),
    Command("SUBSCRIBE", among(b"__keyspace@0__:x", b"__keyevent@0__:del"), mangle=False),
    Command("SET", key, values, optional(b"EX", b"1000"), weight=2),
    Command("DEL", some(key)),
    Command("RPUSH", key, some(values)),
    Command("RPOPLPUSH", key, key),
    Command("LPOP", key),
    Command("SADD", key, some(members)),
    Command("SMOVE", key, key, members),
    Command("SINTERSTORE", key, some(key)),
    Command("ZADD", key, b"1", members),
    Command("ZINCRBY", key, among(b"1", b"0.5", b"-2", b"x"), members),
    Command("ZREMRANGEBYRANK", key, b"0", b"0"),
    Command("HSET", key, members, values),
    Command("HDEL", key, some(members)),
    Command("HINCRBY", key, members, integers),
    Command("EXPIRE", key, among(b"1000", b"-1")),
    Command("PERSIST", key),
    Command("RENAME", key, key),
    Command("COPY", key, key, optional(b"REPLACE")),
    Command("MOVE", key, b"1"),
    Command("APPEND", key, values),
    Command("SETRANGE", key, among(b"0", b"3"), values),
    Command("INCRBYFLOAT", key, integers),
    Command("GETDEL", key),
    Command("GETEX", key, either(b"PERSIST", sequence(b"EX", among(b"1000", b"-1")))),
    Command("SETBIT", key, among(b"0", b"9"), b"1"),
    Command("SORT", key, b"ALPHA", b"STORE", key),
]

BARRIER = b"the barrier after a step"


def barrier_reached(reply: Reply) -> bool:
    """Return whether this is the reply to `PING BARRIER`, in either protocol, subscribed or not."""
    match reply:
        case bytes():
            return reply == BARRIER
        case [b"pong", bytes() as text]:
            return text == BARRIER
        case _:
            return False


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


class Reader:
    """Reads everything that a server has sent to a client, up to the reply to a PING."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.in_transaction = False

    def read_all(self, *, acted: bool) -> list[Reply]:
        """Return what has arrived so far. `acted`: the client has just sent a command."""
        self.client.send("PING", BARRIER)
        # In a transaction, the PING is queued, and the command before it may have been queued, too.
        owed = 1 if acted and self.in_transaction else 0
        found: list[Reply] = []
        while True:
            reply = self.client.read()
            if barrier_reached(reply):
                self.in_transaction = False
                return found
            found.append(reply)
            if owed and not isinstance(reply, Push):
                owed -= 1
            elif reply == QUEUED:
                self.in_transaction = True
                return found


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

some_key = among(b"k", b"l", b"m")
forever = among(b"0")
end = among(b"LEFT", b"RIGHT")
extreme = among(b"MIN", b"MAX")

# Each waits for one key. Since 7.2, a command runs again as a whole when one of its keys appears.
# Before, it was served from that key. So with several keys, the replies may differ.
BLOCKING = [
    Command("BLPOP", some_key, forever, mangle=False, weight=2),
    Command("BRPOP", some_key, forever, mangle=False),
    Command("BLMOVE", some_key, some_key, end, end, forever, mangle=False, weight=2),
    Command("BRPOPLPUSH", some_key, some_key, forever, mangle=False),
    Command("BLMPOP", forever, b"1", some_key, end, optional(b"COUNT", b"2"), mangle=False),
    Command("BZPOPMIN", some_key, forever, mangle=False, weight=2),
    Command("BZPOPMAX", some_key, forever, mangle=False),
    Command("BZMPOP", forever, b"1", some_key, extreme, optional(b"COUNT", b"2"), mangle=False),
    Command(
        "XREAD",
        b"BLOCK",
        b"0",
        b"STREAMS",
        some_key,
        among(b"0", b"5", b"$"),
        mangle=False,
        weight=3,
    ),
]
WAKING = [
    Command("RPUSH", some_key, some(values), mangle=False, weight=4),
    Command("LPUSH", some_key, some(values), mangle=False, weight=2),
    Command("ZADD", some_key, some(integers, members), mangle=False, weight=3),
    Command(
        "XADD", some_key, among(b"1", b"5-*", b"6-*", b"7"), b"a", b"b", mangle=False, weight=3
    ),
    Command("SET", some_key, values, mangle=False),
    Command("DEL", some(some_key), mangle=False, weight=2),
    Command("LPOP", some_key, mangle=False),
    Command("RENAME", some_key, some_key, mangle=False),
    Command("COPY", some_key, some_key, b"REPLACE", mangle=False),
    Command("LMOVE", some_key, some_key, end, end, mangle=False),
    Command("SORT", b"a:list", b"ALPHA", b"STORE", some_key, mangle=False),
    Command("ZUNIONSTORE", some_key, b"1", b"a:zset", mangle=False),
    Command("MULTI", mangle=False),
    Command("EXEC", mangle=False, weight=2, check=scores),
    Command("SELECT", among(b"0", b"1"), mangle=False),
    Command("MOVE", some_key, b"1", mangle=False),
    Command("SWAPDB", b"0", b"1", mangle=False),
    Command("FLUSHALL", mangle=False),
    Command("PEXPIREAT", some_key, b"1", mangle=False),
    Command("RPUSH", some_key, b"a", b"b", b"c", b"d", mangle=False),
    Command("UNBLOCK", either(b"TIMEOUT", b"ERROR"), mangle=False),
    Command("GET", patterns, mangle=False),
]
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
