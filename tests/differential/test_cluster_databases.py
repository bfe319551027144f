"""Several databases in cluster mode, and the costs of slots, beside a real Valkey."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import ServerProcess, wait_until
from tests.conftest import require_valkey
from tests.differential.draws import scan_of
from tests.differential.grammar import Command, among, mostly, optional, options, sequence, steps
from tests.differential.pair import (
    Pair,
    as_multiset,
    compare,
    comparing,
    kind,
    plain,
    start_both,
    unordered,
)
from tests.support.clients.wire import OK, Client, Reply

DATABASES: Final = 3
DIRECTIVES: Final = (
    *("--cluster-enabled", "yes", "--cluster-databases", str(DATABASES)),
    *("--cluster-slot-stats-enabled", "yes"),
)

key = among(b"{a}1", b"{a}2", b"{a}3", b"b")
database = mostly(among(b"0", b"1", b"2"), among(b"3", b"-1", b"x", b""))
slot = mostly(among(b"15495", b"3300"), among(b"0", b"16384", b"-1", b"x"))  # those of a and b


def walked(reply: Reply) -> object:
    """Normalise the order of the keys of a scan."""
    assert isinstance(reply, list)
    return reply[0], as_multiset(reply[1])


COMMANDS: Final = [
    Command("SELECT", database, weight=4),
    Command("SET", key, among(b"1", b"value"), weight=3),
    Command("RPUSH", key, b"element"),
    Command("GET", key),
    Command("DEL", key),
    Command("RENAME", key, key),
    Command("MOVE", key, database, weight=4),
    Command("COPY", key, key, options(b"REPLACE", sequence(b"DB", database), most=2), weight=4),
    Command("EXPIRE", key, among(b"100", b"0")),
    Command("SWAPDB", database, database),
    Command(
        "SORT",
        key,
        b"ALPHA",
        options(
            sequence(b"BY", among(b"{a}*", b"{b}*", b"w*", b"b")),
            sequence(b"GET", among(b"#", b"{a}*", b"{b}*", b"{a}1", b"b", b"*")),
        ),
        mangle=False,
    ),
    Command("FLUSHDB"),
    Command("FLUSHALL"),
    Command("DBSIZE"),
    Command("KEYS", b"*", check=unordered),
    Command("RANDOMKEY", check=kind),
    Command("SCAN", b"0", b"COUNT", b"1000", check=scan_of(1)),
    Command("CLUSTER COUNTKEYSINSLOT", slot, mangle=False),
    Command("CLUSTER GETKEYSINSLOT", slot, b"100", check=unordered, mangle=False),
    Command("CLUSTER FLUSHSLOT", slot, optional(among(b"SYNC", b"async", b"x"))),
    Command(
        "CLUSTERSCAN",
        among(b"0-{06S}-0", b"x-{a}-7"),
        options(
            sequence(b"MATCH", among(b"{a}*", b"b", b"*1", b"*")),
            sequence(b"SLOT", slot),
        ),
        optional(sequence(b"TYPE", among(b"string", b"LIST", b"x"))),
        among(b"COUNT"),
        among(b"1000"),
        check=comparing(walked),
        mangle=False,
        weight=3,
    ),
    Command("CLUSTER SYNCSLOTS", among(b"ACK", b"paused", b"ESTABLISH", b"x"), mangle=False),
    Command("CLUSTERSCAN", b"0", options(sequence(b"SLOT", slot), sequence(b"MATCH", key))),
]


def is_up(client: Client) -> bool:
    info = client("CLUSTER", "INFO")
    assert isinstance(info, bytes)
    return b"cluster_state:ok" in info


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    with start_both(require_valkey(), *DIRECTIVES) as both:
        for server in both:
            with Client(server) as client:
                assert client("CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1) == OK
                wait_until(partial(is_up, client), "the cluster's being up")
        yield both


def costs(reply: Reply) -> object:
    """Return the figures of CLUSTER SLOT-STATS that must be the same on both servers."""
    assert isinstance(reply, list)
    found: list[tuple[Reply, Reply, Reply]] = []
    for item in reply:
        assert isinstance(item, list)
        number, fields = item
        assert isinstance(fields, list)
        for name, value in zip(fields[::2], fields[1::2], strict=True):
            if value and name not in (b"cpu-usec", b"memory-bytes"):
                found.append((number, name, value))
    return found


@pytest.mark.long
@settings(suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_sequences(servers: tuple[ServerProcess, ServerProcess], data: st.DataObject) -> None:
    pair = Pair.connect(*servers, 2)
    try:
        pair.setup([b"FLUSHALL"], [b"CONFIG", b"RESETSTAT"])
        for step in data.draw(steps(COMMANDS)):
            step.check(pair, step.argv)
        for db in range(DATABASES):
            compare(pair, *pair.run([b"SELECT", b"%d" % db]), plain)
            unordered(pair, [b"KEYS", b"*"])
        for number in (b"15495", b"3300"):
            stats = pair.run([b"CLUSTER", b"SLOT-STATS", b"SLOTSRANGE", number, number])
            compare(pair, *stats, costs)
    finally:
        pair.close()
