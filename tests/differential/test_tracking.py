"""Client-side caching on both servers: which keys which clients are told about, and when.

Three clients track, read and write keys in RESP3. The fourth uses RESP2 and is subscribed to
`__redis__:invalidate`, so that the others can redirect their messages to it.

What differs on purpose is left out: SWAPDB, after which Redis tells nobody, and scripts of clients
with BCAST and NOLOOP, which Redis tells about their own changes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest
from hypothesis import HealthCheck, given, settings

from sentrio.testing import ServerProcess
from tests.conftest import require_oracle
from tests.differential.grammar import Command, among, either, keys, options, sequence, some, values
from tests.differential.pair import Argv, Pair, plain, start_both
from tests.differential.schedules import Reader, Schedule, schedules
from tests.support.clients.wire import (
    NULL,
    OK,
    Client,
    Error,
    Map,
    Null,
    Push,
    Reply,
    client_id,
    encode,
)

CHANNEL = b"__redis__:invalidate"
TARGETS = {b"@0": 0, b"@1": 1, b"@2": 2, b"@listener": 3}

key = keys(b"a", b"ab", b"b", b"c")
prefix = among(b"a", b"ab", b"b", b"")
target = among(*TARGETS)

COMMANDS = [
    Command("CLIENT TRACKING", b"ON", options(b"NOLOOP", sequence(b"REDIRECT", target)), weight=5),
    Command("CLIENT TRACKING", b"ON", among(b"OPTIN", b"OPTOUT"), mangle=False, weight=2),
    Command(
        "CLIENT TRACKING",
        *(b"ON", b"BCAST"),
        # If two new prefixes overlap, Redis may add an OK to the error.
        options(
            b"NOLOOP",
            either(sequence(b"PREFIX", prefix), sequence(b"PREFIX", b"b", b"PREFIX", b"a")),
            sequence(b"REDIRECT", target),
        ),
        mangle=False,
        weight=3,
    ),
    Command("CLIENT TRACKING", b"OFF", mangle=False, weight=2),
    Command("CLIENT CACHING", among(b"YES", b"NO"), weight=3),
    Command("CLIENT TRACKINGINFO"),
    Command("HELLO", among(b"2", b"3", b"3"), mangle=False),
    Command("GET", key, weight=6),
    Command("MGET", some(key), weight=3),
    Command("EXISTS", some(key)),
    Command("TTL", key),
    Command("SORT_RO", key, b"ALPHA"),
    Command("LRANGE", key, b"0", b"-1", weight=2),
    Command("EVAL", b"redis.pcall('get', KEYS[1])", b"1", key, b"other", mangle=False),
    Command("SET", key, values, weight=6),
    Command("MSET", some(key, values), weight=2),
    Command("APPEND", key, values),
    Command("INCR", key),
    Command("RPUSH", key, some(values), weight=2),
    Command("LPOP", key),
    Command("SADD", key, values),
    Command("HSET", key, values, values),
    Command("GETDEL", key),
    Command("DEL", some(key), weight=2),
    Command("RENAME", key, key),
    Command("COPY", key, key, b"REPLACE"),
    Command("MOVE", key, b"1"),
    Command("EXPIRE", key, among(b"1000", b"-1")),
    Command("PERSIST", key),
    Command("SELECT", among(b"0", b"1"), mangle=False),
    Command("FLUSHALL", mangle=False),
    Command("FLUSHDB", mangle=False),
    Command("MULTI", mangle=False, weight=3),
    Command("EXEC", mangle=False, weight=3),
    Command("DISCARD", mangle=False),
]


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    """Start both servers."""
    with start_both(require_oracle()) as both:
        yield both


def is_message(reply: Reply) -> bool:
    """Return whether the reply is about keys that have changed, in either protocol."""
    items = reply.items if isinstance(reply, Push) else reply
    return isinstance(items, list) and items[:1] in (
        [b"invalidate"],
        [b"tracking-redir-broken"],
        [b"message"],
    )


def normalise(reply: Reply, ids: Sequence[int] = ()) -> object:
    """Treat all nulls as equal: Redis encodes them for the client that tracks, not the receiver.

    In the reply to TRACKINGINFO, replace an ID by its place in `ids`. That to HELLO is ignored.
    """
    if isinstance(reply, Map):
        reply = [item for pair in reply.pairs for item in pair]
    if isinstance(reply, list):
        if reply[:1] == [b"server"]:
            return "hello"
        if reply[:1] == [b"flags"]:
            number = reply[3]
            reply = [*reply[:3], ids.index(number) if number in ids else number, *reply[4:]]
        return [normalise(item, ids) for item in reply]
    if isinstance(reply, Push):
        return "push", [normalise(item) for item in reply.items]
    return plain(NULL if isinstance(reply, Null) else reply)


class PairedClient:
    """One of the clients, on both servers."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.ids = client_id(pair.ours), client_id(pair.theirs)
        self.readers = Reader(pair.ours), Reader(pair.theirs)

    def send(self, argv: Argv, clients: list[PairedClient]) -> None:
        """Send a command, in which `@1` and the like stand for the IDs of clients."""
        for side, connection in enumerate((self.pair.ours, self.pair.theirs)):
            connection.send(
                *[
                    b"%d" % clients[TARGETS[word]].ids[side] if word in TARGETS else word
                    for word in argv
                ]
            )

    def compare(self, argv: Argv, clients: list[PairedClient]) -> None:
        """Compare what both servers have sent. `argv`: the client has just sent this."""
        received: list[tuple[list[object], list[object]]] = []
        for side, reader in enumerate(self.readers):
            found = reader.read_all(acted=bool(argv))
            # The first PING may have come in the same batch as the command, whose end brings the
            # messages about prefixes.
            found += reader.read_all(acted=False)
            ids = [client.ids[side] for client in clients]
            replies = [normalise(reply, ids) for reply in found if not is_message(reply)]
            messages = [normalise(reply) for reply in found if is_message(reply)]
            received.append((replies, messages))
        self.pair.transcript.append(
            f"{self.pair.name}> {argv or '(meanwhile)'}\n      {received[0]}"
            + (f"\n      {received[1]}  (oracle)" if received[0] != received[1] else "")
        )
        if received[0] != received[1]:
            raise self.pair.fail(f"{self.pair.name}received other messages")


@settings(suppress_health_check=list(HealthCheck))
@given(schedule=schedules(COMMANDS, max_size=40))
def test_invalidation_messages_match_redis(
    servers: tuple[ServerProcess, ServerProcess], schedule: Schedule
) -> None:
    transcript: list[str] = []
    pairs = [
        Pair.connect(*servers, protocol, transcript, name=f"client {number} ")
        for number, protocol in enumerate((3, 3, 3, 2))
    ]
    try:
        pairs[0].setup([b"FLUSHALL"])
        clients = [PairedClient(pair) for pair in pairs]
        pairs[3].setup([b"SUBSCRIBE", CHANNEL])
        transcript.clear()
        for number, taken in schedule:
            acting = clients[number]
            acting.send(taken.argv, clients)
            acting.compare(taken.argv, clients)
            for other in clients:
                if other is not acting:
                    other.compare([], clients)
        with Client(servers[0]) as ours, Client(servers[1]) as theirs:
            assert tracking_fields(ours("INFO")) == tracking_fields(theirs("INFO"))
    finally:
        for pair in pairs:
            pair.close()


def tracking_fields(info: Reply) -> list[str]:
    """Return INFO's lines about client-side caching."""
    assert isinstance(info, bytes)
    return [line for line in info.decode().splitlines() if line.startswith("tracking")]


# Requests that a client sends at once, and what comes back, in this order.
PIPELINES = [
    "SET a 1; GET a; SET a 2; GET a; SET a 3",
    "GET a; MULTI; SET a 1; GET a; DEL a; EXEC; SET a 2",
    "MGET a b; MULTI; SET b 1; SET a 1; FLUSHALL; EXEC; GET a",
    "GET a; FLUSHALL; FLUSHDB; SET a 1",
    "SET a 0; MGET a b c; RENAME a b; MSET a 1 b 2 c 3; RENAME a b",
    "GET a; EVAL redis.call('set','a',1)redis.call('get','a')redis.call('del','a') 1 a; PING",
    "SET a 1; GET a; PEXPIRE a -1; GET a; SET a 1",
    "GET a; CLIENT TRACKING OFF; SET a 1; CLIENT TRACKING ON; SET a 1",
    "GET a; CLIENT TRACKING OFF; CLIENT TRACKING ON; SET a 1",
]


@pytest.mark.parametrize("pipeline", PIPELINES)
def test_messages_follow_the_reply_to_their_cause(
    servers: tuple[ServerProcess, ServerProcess], pipeline: str
) -> None:
    received: list[list[object]] = []
    requests = [line.strip().split(" ") for line in pipeline.split(";")]
    for server in servers:
        with Client(server, 3) as client:
            assert client("FLUSHALL") == OK
            assert client("CLIENT", "TRACKING", "ON") == OK
            client.send_raw(b"".join(encode(argv) for argv in requests))
            found = Reader(client).read_all(acted=False)
            assert not any(isinstance(reply, Error) for reply in found)
            received.append([normalise(reply) for reply in found])
    assert received[0] == received[1]
