"""`sentrio cluster` with servers that have numbered databases, and move slots whole."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from sentrio.cluster.operator.model.slot_jobs import REDIS, VALKEY
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import SENTRIO, ClusterNode, scale_timeout, wait_until
from tests.conftest import require_newest, require_valkey
from tests.support.clients.wire import OK, Client, call
from tests.support.deployments.clusters import (
    Books,
    nodes_running,
    plant,
    requiring_password,
    run_tool,
)
from tests.support.deployments.servers import node_command
from tests.support.samples.tags import tags_of

# Between nodes of Valkey with several databases ("valkey-16"), the tool moves key by key.
DATABASES = {"ours": (0, 3, 15), "valkey": (0,), "redis": (0,), "valkey-16": (0, 3, 15)}
DIALECTS = {"ours": VALKEY, "valkey": VALKEY, "redis": REDIS, "valkey-16": VALKEY}
DELAY = 5000  # microseconds for each key of a snapshot

Data = dict[tuple[int, bytes], bytes]
"""Values by database and key."""


@pytest.fixture(scope="module", params=list(DATABASES))
def kind(request: pytest.FixtureRequest) -> str:
    """The kind of the servers."""
    return str(request.param)


@pytest.fixture(scope="module")
def cluster(kind: str) -> Iterator[list[ClusterNode]]:
    """Three masters."""
    commands = {"ours": node_command, "valkey": require_valkey, "redis": require_newest}
    command = commands[kind.removesuffix("-16")]()
    directives = ["--cluster-databases", "16"] if len(DATABASES[kind]) > 1 else []
    with nodes_running(command, 3, *directives, "--enable-debug-command", "yes") as nodes:
        outcome = run_tool("create", *(node.endpoint for node in nodes), "--yes")
        assert outcome.code == 0, outcome
        yield nodes


@pytest.fixture
def masters(cluster: list[ClusterNode]) -> Iterator[list[ClusterNode]]:
    """The same masters, without keys."""
    yield cluster
    for node in cluster:
        call(node, "CONFIG", "SET", "rdb-key-save-delay", 0)
        call(node, "CONFIG", "SET", "maxmemory", 0)
        call(node, "FLUSHALL")


@pytest.fixture
def movers(kind: str, masters: list[ClusterNode]) -> list[ClusterNode]:
    """The same masters, if the tool moves slots whole between them."""
    if kind == "valkey-16":
        pytest.skip("slots move key by key")
    return masters


def fill(kind: str, node: ClusterNode, slots: Sequence[int], each: int = 3) -> Data:
    """Write keys to these slots in several databases. The same keys have different values there."""
    data: Data = {}
    with Client(node) as client:
        for database in DATABASES[kind]:
            assert client("SELECT", database) == OK
            for tag in tags_of(slots).values():
                for number in range(each):
                    key, value = b"{%s}%d" % (tag, number), b"%d in %d" % (number, database)
                    assert client("SET", key, value) == OK
                    data[database, key] = value
    return data


def contents(kind: str, nodes: Sequence[ClusterNode]) -> Data:
    """Return all data, and check that no key is on two nodes."""
    found: Data = {}
    for node in nodes:
        with Client(node) as client:
            for database in DATABASES[kind]:
                assert client("SELECT", database) == OK
                keys = client("KEYS", "*")
                assert isinstance(keys, list)
                for key in keys:
                    assert isinstance(key, bytes)
                    value = client("GET", key)
                    assert isinstance(value, bytes)
                    assert (database, key) not in found
                    found[database, key] = value
    return found


def is_moving(kind: str, node: ClusterNode) -> bool:
    """Return whether the node copies slots now."""
    dialect = DIALECTS[kind]
    jobs = dialect.parse(call(node, *dialect.listing))
    return any(job.state in ("snapshotting", "accumulate-buffer") for job in jobs)


def reshard(source: ClusterNode, target: ClusterNode, slots: Sequence[int]) -> list[str]:
    words = ["reshard", source.endpoint, "--to", target.id, "--yes", "--slots"]
    return [*words, ",".join(f"{slot}-{slot}" for slot in slots)]


@contextmanager
def started(words: Sequence[str], folder: Path) -> Iterator[subprocess.Popen[str]]:
    """Run the tool in a process of its own."""
    process = subprocess.Popen(
        [*SENTRIO, "cluster", *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**os.environ, "XDG_STATE_HOME": str(folder)},
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.mark.long_except("ours-whole", "ours-key by key", "redis-whole")
@pytest.mark.parametrize("key_by_key", [False, True], ids=["whole", "key by key"])
def test_all_databases_move(kind: str, masters: list[ClusterNode], key_by_key: bool) -> None:
    source, target, _ = masters
    slots = sorted(source.view().own.slot_set)[:20]
    data = fill(kind, source, slots)
    outcome = run_tool(*reshard(source, target, slots), "--json", key_by_key=key_by_key)
    assert outcome.code == 0, outcome
    assert outcome.document["moved"]["slots"] == 20
    assert outcome.document["moved"]["keys"] == len(data)
    assert set(slots) <= target.view().own.slot_set
    assert contents(kind, masters) == data
    assert run_tool("check", source.endpoint).code == 0
    dialect = DIALECTS[kind]
    was_whole = set(slots) in [job.slots for job in dialect.parse(call(source, *dialect.listing))]
    assert was_whole == (not key_by_key and kind != "valkey-16")


@pytest.mark.long_except("ours")
def test_writes_stay_in_their_database(kind: str, masters: list[ClusterNode]) -> None:
    """Valkey 9.1 would move them whole into the last database that has keys of the slots."""
    source, target, _ = masters
    slot = min(source.view().own.slot_set)
    data = fill(kind, source, [slot], 10)
    key = b"{%s}counter" % tags_of([slot])[slot]
    call(source, "CONFIG", "SET", "rdb-key-save-delay", DELAY)
    counts = [call(source, "INCR", key)]
    stop = threading.Event()

    def count() -> None:
        with Client(source) as client:
            while not stop.is_set() and isinstance(reply := client("INCR", key), int):
                counts[0] = reply

    thread = threading.Thread(target=count)
    thread.start()
    try:
        outcome = run_tool(*reshard(source, target, [slot]))
    finally:
        stop.set()
        thread.join()
    assert outcome.code == 0, outcome
    assert contents(kind, [target]) == {**data, (0, key): str(counts[0]).encode()}
    assert ("into another database" in outcome.stdout) == (kind == "valkey-16")


@pytest.mark.quick("ours")
@pytest.mark.long_except("ours", "valkey")
def test_slots_move_whole_under_load(movers: list[ClusterNode], tmp_path: Path) -> None:
    with Books(movers) as books:
        for target, count in ((movers[1], 3000), (movers[0], 5000)):
            words = ["reshard", movers[2].endpoint, "--from", "all", "--to", target.id]
            outcome = run_tool(*words, "--slots", str(count), "--yes", "--json", state=tmp_path)
            assert outcome.code == 0, outcome
            assert outcome.document["moved"]["slots"] == count
        before = books.requests
        wait_until(lambda: books.requests > before + 50, "traffic", 30)
    books.audit(movers)
    assert run_tool("check", movers[0].endpoint).code == 0


@pytest.mark.long
def test_an_interrupt_cancels_the_move(
    kind: str, movers: list[ClusterNode], tmp_path: Path
) -> None:
    source, target, _ = movers
    slots = sorted(source.view().own.slot_set)[:20]
    data = fill(kind, source, slots, 50)
    call(source, "CONFIG", "SET", "rdb-key-save-delay", DELAY)
    manager = target if kind == "redis" else source
    with started(reshard(source, target, slots), tmp_path) as process:
        wait_until(lambda: is_moving(kind, manager), "the move", 30)
        process.send_signal(signal.SIGINT)
        text, _ = process.communicate(timeout=scale_timeout(30))
    assert process.returncode == 130, text
    assert f"{source.endpoint} ({source.id[:8]}) still has the 20 slots" in text
    assert not is_moving(kind, manager)
    assert set(slots) <= source.view().own.slot_set
    assert contents(kind, movers) == data
    assert run_tool("check", source.endpoint).code == 0


@pytest.mark.long
@pytest.mark.parametrize("then", ["again", "fix"])
def test_a_move_that_still_runs_is_awaited(
    kind: str, movers: list[ClusterNode], tmp_path: Path, then: str
) -> None:
    source, target, _ = movers
    slots = sorted(source.view().own.slot_set)[:20]
    data = fill(kind, source, slots, 50)
    call(source, "CONFIG", "SET", "rdb-key-save-delay", DELAY)
    manager = target if kind == "redis" else source
    words = reshard(source, target, slots)
    with started(words, tmp_path) as process:
        wait_until(lambda: is_moving(kind, manager), "the move", 30)
        process.kill()
    assert is_moving(kind, manager)
    outcome = run_tool(*words) if then == "again" else run_tool("fix", source.endpoint, "--yes")
    assert outcome.code == 0, outcome
    assert f"{source.id[:8]} is moving 20 slots to {target.id[:8]} already" in outcome.stdout
    assert set(slots) <= target.view().own.slot_set
    assert contents(kind, movers) == data


@pytest.mark.long_except("ours", "valkey")
def test_a_failed_move_changes_nothing(
    kind: str, movers: list[ClusterNode], tmp_path: Path
) -> None:
    if kind == "redis":
        pytest.skip("Redis imports slots even if memory is short")
    source, target, _ = movers
    slots = sorted(source.view().own.slot_set)[:20]
    data = fill(kind, source, slots, 50)
    call(source, "CONFIG", "SET", "rdb-key-save-delay", DELAY)
    with started(reshard(source, target, slots), tmp_path) as process:
        # The tool would refuse a target that is full from the start.
        wait_until(lambda: is_moving(kind, source), "the move", 30)
        call(target, "CONFIG", "SET", "maxmemory", 1)
        call(source, "CONFIG", "SET", "rdb-key-save-delay", 0)
        text, _ = process.communicate(timeout=scale_timeout(60))
    assert process.returncode == 1, text
    assert "20 slots are still on" in text
    assert "OOM" in text
    assert set(slots) <= source.view().own.slot_set
    assert contents(kind, movers) == data


@pytest.mark.long_except("ours", "valkey")
def test_slots_of_which_the_target_has_keys_move_key_by_key(
    kind: str, masters: list[ClusterNode]
) -> None:
    source, target, _ = masters
    slots = sorted(source.view().own.slot_set)[:3]
    data = fill(kind, source, slots)
    key = b"{%s}stray" % tags_of(slots)[slots[1]]
    plant(target, source, slots[1], {key: b"stray"})
    outcome = run_tool(*reshard(source, target, slots))
    assert outcome.code == 0, outcome
    assert contents(kind, masters) == {**data, (0, key): b"stray"}


@pytest.mark.long_except("ours", "valkey")
def test_refused_slots_move_key_by_key(kind: str, movers: list[ClusterNode]) -> None:
    """A source without ``masterauth`` cannot log in at the target. MIGRATE can."""
    source, target, _ = movers
    slots = sorted(source.view().own.slot_set)[:5]
    data = fill(kind, source, slots)
    with requiring_password(movers, "secret"):
        outcome = run_tool(*reshard(source, target, slots), "-a", "secret")
    assert outcome.code == 0, outcome
    assert ("will be moved key by key" in outcome.stdout) == (kind != "redis")
    assert contents(kind, movers) == data


@pytest.mark.long_except("ours")
def test_rebalance_by_load(kind: str, masters: list[ClusterNode]) -> None:
    source = masters[0]
    slots = sorted(source.view().own.slot_set)[:6]
    data = fill(kind, source, slots, 40)
    words = ["rebalance", source.endpoint, "--by"]
    by_keys = run_tool(*words, "keys", "--dry-run", "--json")
    assert by_keys.code == 0, by_keys
    assert sum(step["slots_count"] for step in by_keys.document["plan"]) == 4
    # Nothing but keys is measured yet.
    assert (
        run_tool(*words, "load", "--dry-run", "--json").document["plan"] == by_keys.document["plan"]
    )
    refused = run_tool(*words, "cpu", "--yes")
    assert refused.code == 4
    assert "Set cluster-slot-stats-enabled" in refused.stdout
    measured = "cpu net" if kind == "redis" else "yes"
    dialect = DIALECTS[kind]
    earlier = {job.id for job in dialect.parse(call(source, *dialect.listing))}
    owned = source.view().own.slot_set
    hot = [b"{%s}0" % tag for tag in list(tags_of(slots).values())[:3]]
    for node in masters:
        call(node, "CONFIG", "SET", "cluster-slot-stats-enabled", measured)
    stop = threading.Event()

    def read_hot_keys() -> None:
        with Client(source) as client:
            while not stop.is_set():
                client.pipeline([[b"GET", key] for key in hot])

    thread = threading.Thread(target=read_hot_keys)
    thread.start()
    try:
        by_load = run_tool(*words, "traffic", "--measure", "1", "--threshold", "30", "--yes")
    finally:
        stop.set()
        thread.join()
        for node in masters:
            call(node, "CONFIG", "SET", "cluster-slot-stats-enabled", "no")
    assert by_load.code == 0, by_load
    assert "Load: bytes received, bytes sent" in by_load.stdout
    owners = [{key_slot(key) in node.view().own.slot_set for key in hot} for node in masters]
    assert [True in found for found in owners] == [True] * 3
    jobs = [job for job in dialect.parse(call(source, *dialect.listing)) if job.id not in earlier]
    whole = {slot for job in jobs if job.has_succeeded for slot in job.slots}
    lost = owned - source.view().own.slot_set
    assert lost
    assert (lost <= whole) == (kind != "valkey-16")
    assert contents(kind, masters) == data


@pytest.mark.long
def test_a_removed_master_hands_its_slots_over_whole() -> None:
    with nodes_running(node_command(), 3, "--cluster-databases", "16") as nodes:
        assert run_tool("create", *(node.endpoint for node in nodes), "--yes").code == 0
        leaving, *heirs = nodes
        slots = leaving.view().own.slot_set
        data = fill("ours", leaving, [min(slots), max(slots)])
        outcome = run_tool("del-node", heirs[0].endpoint, leaving.id, "--drain", "--yes")
        assert outcome.code == 0, outcome
        assert contents("ours", heirs) == data
        jobs = [job for heir in heirs for job in VALKEY.parse(call(heir, *VALKEY.listing))]
        assert {slot for job in jobs if job.has_succeeded for slot in job.slots} == slots
