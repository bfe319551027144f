"""The families of commands through a router to three shards, against one real server.

The keys of a family are in different slots, and two layouts put them on different shards. Besides
one by one, the commands run together in MULTI, where the router defers them, and in a script, where
they work on copies of their keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Final

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.testing import Cluster, ServerProcess
from tests.conftest import require_newest, require_oracle
from tests.differential.encodings import SMALL
from tests.differential.families import FAMILIES, NEWER_FAMILIES
from tests.differential.grammar import CLEANING, PROLOGUE, Command, Step, steps
from tests.differential.pair import Pair, compare, exact, members_of, plain
from tests.differential.several_clients.clients import CALLING_SCRIPT
from tests.plugins.suites import long
from tests.support.clients.wire import Client, Error, encode
from tests.support.deployments.clusters import make_managed_cluster

# These are about one server or one connection, and not about data.
OTHER_FAMILIES: Final = ("connection", "snapshots", "replication", "cluster", "hotkeys")
# A cluster refuses the first, and a router the second.
LEFT_OUT: Final = ("SWAPDB", "SCRIPT DEBUG")
DATABASES: Final = (0, 1, 2)
SCRIPT: Final = CALLING_SCRIPT.encode()

Oracles = dict[bool, ServerProcess]


@pytest.fixture(scope="module", params=[pytest.param(1, id="ranges"), long(64, name="stripes")])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    directives = [*SMALL, "--cluster-databases", "16"]
    if request.param > 1:  # in this layout, most values move in chunks
        directives += ["--cluster-transaction-chunk-size", "128"]
    with make_managed_cluster(3, *directives) as cluster:
        yield cluster.form([5504, 5440, 5440], stripes=request.param)


@pytest.fixture(scope="module")
def oracles() -> Iterator[Oracles]:
    """Provide the real servers, by whether a family needs the newer one."""
    words = ("--enable-debug-command", "yes", *SMALL)
    with (
        ServerProcess(require_oracle(), *words, name="oracle") as older,
        ServerProcess(require_newest(), *words, name="newest") as newer,
    ):
        yield {False: older, True: newer}


@contextmanager
def start_example(cluster: Cluster, oracle: ServerProcess, protocol: int) -> Iterator[Pair]:
    """Provide connections to servers with the prologue's keys. Compare their data at the end."""
    pair = Pair.connect(cluster.router, oracle, protocol)
    try:
        pair.setup(*CLEANING, *PROLOGUE)
        pair.transcript.clear()
        yield pair
        for db in DATABASES:
            ours = {key: each for node in cluster.nodes for key, each in digest(node, db).items()}
            if ours != digest(oracle, db):
                raise pair.fail(f"the data of database {db} differ")
    finally:
        pair.close()


def digest(server: ServerProcess, db: int) -> dict[object, object]:
    """Return the digest of each key in a server's database."""
    with Client(server) as client:
        client("SELECT", db)
        keys = [key for key in members_of(client("KEYS", "*")) if isinstance(key, bytes)]
        digests = members_of(client("DEBUG", "DIGEST-VALUE", *keys))
    return dict(zip(keys, digests, strict=True))


def find_commands(family: str, *, is_exact: bool = False) -> list[Command]:
    return [
        command
        for command in (FAMILIES | NEWER_FAMILIES)[family]
        if command.name not in LEFT_OUT
        and not (is_exact and (command.check is not exact or command.name == "MIGRATE"))
    ]


def run_in_transaction(pair: Pair, sequence: list[Step]) -> None:
    exact(pair, [b"MULTI"])
    for step in sequence:
        exact(pair, step.argv)
    ours, theirs = pair.run([b"EXEC"])
    if not isinstance(ours, list) or not isinstance(theirs, list):
        compare(pair, ours, theirs, plain)
    for one, other in zip(members_of(ours), members_of(theirs), strict=True):
        compare(pair, one, other, plain)


def run_in_script(pair: Pair, sequence: list[Step]) -> None:
    words = [word for step in sequence for word in (b"%d" % len(step.argv), *step.argv)]
    ours, theirs = pair.run([b"EVAL", SCRIPT, b"0", *words])
    if isinstance(ours, Error) or isinstance(theirs, Error):
        raise pair.fail("the script has failed")
    for one, other in zip(members_of(ours), members_of(theirs), strict=True):
        compare(pair, members_of(one)[0], members_of(other)[0], plain)


ROUTED: Final = [name for name in FAMILIES | NEWER_FAMILIES if name not in OTHER_FAMILIES]


@pytest.mark.parametrize("family", ROUTED)
@settings(suppress_health_check=list(HealthCheck), max_examples=settings().max_examples // 4)
@given(data=st.data(), protocol=st.sampled_from([2, 3]))
def test_single_commands_match_redis(
    cluster: Cluster, oracles: Oracles, family: str, protocol: int, data: st.DataObject
) -> None:
    sequence = data.draw(steps(find_commands(family)), label=family)
    with start_example(cluster, oracles[family in NEWER_FAMILIES], protocol) as pair:
        for step in sequence:
            # A router refuses to MIGRATE the keys of several slots.
            if not {b"MIGRATE", b"KEYS"} <= {word.upper() for word in step.argv}:
                step.check(pair, step.argv)


@pytest.mark.long
@pytest.mark.parametrize(
    "family", [name for name in ROUTED if name not in ("scripts", "stream_claims")]
)
@settings(suppress_health_check=list(HealthCheck), max_examples=settings().max_examples // 4)
@given(data=st.data(), protocol=st.sampled_from([2, 3]))
def test_transactions_and_scripts_match_redis(
    cluster: Cluster, oracles: Oracles, family: str, protocol: int, data: st.DataObject
) -> None:
    commands = find_commands(family, is_exact=True)
    with start_example(cluster, oracles[family in NEWER_FAMILIES], protocol) as pair:
        run_in_transaction(pair, data.draw(steps(commands, 8), label="transaction"))
        run_in_script(pair, data.draw(steps(commands, 12), label="script"))


@pytest.mark.parametrize("flush", [b"FLUSHDB x", b"FLUSHALL SYNC x", b"FLUSHALL sync"])
def test_a_transaction_sees_only_a_valid_flush(
    cluster: Cluster, oracles: Oracles, flush: bytes
) -> None:
    with start_example(cluster, oracles[False], 2) as pair:
        for request in (b"MULTI", flush, b"RENAME a:string a:list", b"DBSIZE", b"EXEC"):
            exact(pair, request.split())


def test_a_script_gets_the_exact_bytes_of_an_error(cluster: Cluster, oracles: Oracles) -> None:
    script = b"""
    redis.call('MSET', 'a', 1, 'b', 2)
    return redis.pcall('EXPIRE', 'a', 1, ARGV[1]).err
    """
    with start_example(cluster, oracles[False], 2) as pair:
        exact(pair, [b"EVAL", script, b"2", b"a", b"b", b"\xff"])


@pytest.mark.parametrize("family", ["keys", "lists", "sets", "sorted_sets"])
@settings(suppress_health_check=list(HealthCheck), max_examples=settings().max_examples // 4)
@given(data=st.data(), in_scripts=st.booleans())
def test_pipelined(
    cluster: Cluster, oracles: Oracles, family: str, in_scripts: bool, data: st.DataObject
) -> None:
    """The router executes a pipeline in batches, and interleaves their plans."""
    commands = find_commands(family, is_exact=True)
    requests = [step.argv for step in data.draw(steps(commands, 20), label="pipeline")]
    if in_scripts:
        words = [[b"%d" % len(argv), *argv] for argv in requests]
        requests = [[b"EVAL", SCRIPT, b"0", *one, *two] for one, two in pairwise(words)]
    with start_example(cluster, oracles[family in NEWER_FAMILIES], 2) as pair:
        for client in (pair.ours, pair.theirs):
            client.send_raw(b"".join(map(encode, requests)))
        for _ in requests:
            compare(pair, pair.ours.read(), pair.theirs.read(), plain)
