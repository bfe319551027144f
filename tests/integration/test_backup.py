"""`sentrio cluster backup` on real processes: the shards are of one instant, whatever goes on."""

from __future__ import annotations

import json
import random
import stat
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path

import pytest
import trio

from sentrio.cluster.operator.backup import saving
from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.servers import Servers, ShardMaster
from sentrio.cluster.operator.backup.snapshot import list_format_requests
from sentrio.cluster.operator.backup.write_pause import WritePause
from sentrio.cluster.operator.model.errors import find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.transactions.protocol import messages
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.disk.replacement import replace_file
from sentrio.node.protocol.slots import key_slot
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import Cluster, Sentinels, ServerProcess, scale_timeout, wait_until
from tests.conftest import StartServer, require_newest, require_oracle, require_valkey
from tests.plugins.suites import long
from tests.support.clients.coordinator import commit_alone, make_prepare
from tests.support.clients.wire import OK, Client, Error
from tests.support.deployments.clusters import Outcome, count_blocked, run_tool
from tests.support.deployments.servers import node_command
from tests.support.operator.backup_load import (
    ACCOUNTS,
    BALANCE,
    FIRST,
    SECOND,
    STEPS,
    Mover,
    Stepper,
    Teller,
    check_order,
    wait_for_progress,
)
from tests.support.operator.backups import (
    PAUSE,
    back_up,
    expect,
    read_strings,
    restore,
    running_tool,
    wait_for_tool,
)
from tests.support.operator.disguise import disguise
from tests.support.operator.fsyncs import SyncedFiles
from tests.support.samples.newer_servers import LACKING, make_key, make_snapshot
from tests.support.samples.search_records import module_key


@pytest.fixture
def cluster(sentrio_cluster: Cluster) -> Cluster:
    """Three shards with synchronous replication."""
    return sentrio_cluster


@contextmanager
def running_bank(cluster: Cluster, folder: Path) -> Iterator[Callable[[], None]]:
    """Run tellers and a stepper. Yield a function that takes a backup, and audits it."""
    cluster.router.call("MSET", *(word for key in ACCOUNTS for word in (key, BALANCE)))
    numbers = count()
    with ExitStack() as stack:
        tellers = [stack.enter_context(Teller(cluster, seed)) for seed in range(4)]
        stepper = stack.enter_context(Stepper([cluster.router] * 3))

        def audit() -> None:
            wait_for_progress(*tellers, stepper)
            acknowledged = stepper.done
            place = folder / str(next(numbers))
            expect(back_up(cluster.nodes[-1], place))
            saved = read_strings(place)
            assert sum(int(saved[key]) for key in ACCOUNTS) == BALANCE * len(ACCOUNTS)
            check_order(saved, acknowledged)

        yield audit


@pytest.mark.long
def test_no_transfer_is_torn(cluster: Cluster, tmp_path: Path) -> None:
    with running_bank(cluster, tmp_path) as audit:
        for _ in range(12):
            audit()


@pytest.mark.parametrize("moves", [2, long(30)])
def test_no_transfer_is_torn_while_slots_move(cluster: Cluster, tmp_path: Path, moves: int) -> None:
    with running_bank(cluster, tmp_path) as audit, Mover(cluster) as mover:
        while mover.done < moves and not mover.has_failed:
            audit()


def test_backup_includes_a_committed_transaction_still_prepared(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Its coordinator hangs after one COMMIT, so the other shard has to ask for the outcome."""
    committed, prepared, _ = cluster.masters
    with Client(committed) as link, Client(prepared) as participant:
        participant(*make_prepare(participant, b"t1", [b"SET", SECOND, b"paid"], FIRST))
        commit_alone(link, b"t1", [b"SET", FIRST, b"paid"], SECOND)
        expect(back_up(committed, tmp_path, "--max-pause", "10"))
    assert read_strings(tmp_path) == {FIRST: b"paid", SECOND: b"paid"}


def test_backup_of_a_half_migrated_slot_has_the_current_values(
    tmp_path: Path, node: ServerProcess
) -> None:
    """Each key is restored as clients saw it: from the source if that still had it."""
    with Cluster.of([node_command()] * 2) as cluster:
        source, target = cluster.form(2).nodes
        slot = key_slot(b"b")
        source.call("MSET", "{b}stays", 1, "{b}moved", 2, "{b}both", "current")
        target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
        source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        source.call("MIGRATE", target.ip, target.port, "{b}moved", 0, 10_000)
        source.call("MIGRATE", target.ip, target.port, "{b}both", 0, 10_000, "COPY")
        source.call("SET", "{b}both", "newer")
        expect(back_up(source, tmp_path))
    assert expect(restore(node, tmp_path)).document["keys"] == 3
    assert node.call("MGET", "{b}stays", "{b}moved", "{b}both") == ["1", "2", "newer"]


@pytest.mark.long
def test_a_master_dies_while_it_sends_its_snapshot(cluster: Cluster, tmp_path: Path) -> None:
    """The data of the backup's instant are gone, and those of a later one may be much fewer."""
    router, victim = cluster.router, cluster.master_of(SECOND)
    router.call("MSET", *(word for key in STEPS for word in (key, "before")))
    router.call("MSET", *(word for number in range(200) for word in (f"{{c}}{number}", 0)))
    victim.call("CONFIG", "SET", "rdb-key-save-delay", 1_000_000)
    folder = tmp_path / "backup"
    words = ["backup", victim.endpoint, str(folder), *PAUSE]
    with running_tool(*words, state=tmp_path / "state") as tool:
        wait_until((folder / "shard-2.rdb.part").exists, "the transfer")
        router.call("MSET", *(word for key in STEPS for word in (key, "after")))
        with victim.killed():
            expect(wait_for_tool(tool), 1, "was interrupted")
    assert list(folder.iterdir()) == []


def flush_during_backup(server: ServerProcess, folder: Path, delay_us: int) -> Outcome:
    """Give a server 200 keys, and send FLUSHALL while a backup downloads them."""
    server.call("MSET", *(word for number in range(200) for word in (number, "paid")))
    server.call("CONFIG", "SET", "repl-diskless-sync-delay", 0, "rdb-key-save-delay", delay_us)
    with running_tool(
        "backup", server.endpoint, str(folder), state=folder.parent / "state"
    ) as tool:
        wait_until((folder / "shard-1.rdb.part").exists, "the transfer")
        server.call("FLUSHALL")
        return wait_for_tool(tool)


def test_a_flush_does_not_empty_the_backup(start_node: StartServer, tmp_path: Path) -> None:
    node = start_node("--save", "3600 1")
    expect(flush_during_backup(node, tmp_path / "backup", 10_000))
    assert len(read_strings(tmp_path / "backup")) == 200


def test_a_backup_fails_if_redis_drops_its_snapshot_for_a_flush(tmp_path: Path) -> None:
    with ServerProcess(require_oracle()) as server:
        expect(flush_during_backup(server, tmp_path / "backup", 1_000_000), 1, "was interrupted")
    assert list((tmp_path / "backup").iterdir()) == []


@pytest.mark.parametrize(
    ("snapshot", "words", "is_kept"),
    [
        (make_snapshot(make_key(b"odd", LACKING["bitmap"].value)), 'bitmap: "odd"', True),
        (make_snapshot(module_key(b"odd", "TopK-TYPE")), 'TopK-TYPE: "odd"', True),
        (make_snapshot(make_key(b"odd", b"\x24"), version=18), 'The key "odd"', False),
        (make_snapshot().replace(b"value", b"vague"), "Wrong RDB checksum", False),
    ],
    ids=["lacking", "module", "unknown", "damaged"],
)
def test_a_backup_that_sentrio_could_not_restore_fails(
    node: ServerProcess, tmp_path: Path, snapshot: bytes, words: str, is_kept: bool
) -> None:
    with disguise(node, snapshot) as address:
        outcome = expect(run_tool("backup", address, str(tmp_path), "--json"), 1)
        assert words in outcome.document["error"]
        assert (tmp_path / "manifest.json").exists() == any(tmp_path.iterdir()) == is_kept
        lenient = run_tool("backup", address, str(tmp_path / "2"), "--json", "--allow-unsupported")
        expect(lenient, 0 if is_kept else 1)


def test_valkey_is_asked_for_a_format_that_sentrio_reads() -> None:
    master = ShardMaster(Address("127.0.0.1", 1), {"valkey_version": "11.0.0"})
    assert list_format_requests(master) == [["REPLCONF", "version", b"9.2.0"]]


@pytest.mark.long
@pytest.mark.parametrize("kind", [long(Cluster), Sentinels])
def test_an_unconfirmed_write_is_not_saved(
    kind: type[Cluster | Sentinels], request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    """A failover could still roll it back."""
    group = request.getfixturevalue(f"sentrio_{kind.__name__.lower()}")
    master = group.master_of(FIRST) if kind is Cluster else group.master
    replica = group.replica_of(FIRST) if kind is Cluster else group.replicas[0]
    master.call("CONFIG", "SET", "sync-replica-timeout", 600_000)
    with replica.paused(), Client(master) as client:
        client.send("SET", FIRST, "unconfirmed")
        expect(back_up(master, tmp_path, "--stall-timeout", "0.01", "--timeout", "0.7"), 1)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
@pytest.mark.parametrize("kind", ["managed", "plain", "redis"])
def test_the_pause_ends_if_the_tool_hangs(kind: str) -> None:
    """A hanging tool is worse than a killed one: its connections stay open."""
    seconds = min(9.0, scale_timeout(2.5))

    async def pause(server: ServerProcess, writer: Client) -> None:
        async def work() -> None:
            writer.send("SET", "key", "new")
            await trio.sleep(1.2)  # longer than a lock lasts without heartbeats
            assert count_blocked(server) == 1
            assert server.call("DBSIZE") == 0  # Reads go on.
            assert writer.read() == OK  # This blocks all tasks of the tool.

        pool = NodePool(SystemNetwork(), Address(*server.address), Credentials(), seconds)
        with closing(pool):
            masters = await (await Servers.connect(pool)).find_masters()
            await WritePause(pool, masters, seconds).run(work)

    cluster = Cluster.of([require_oracle() if kind == "redis" else node_command()])
    if kind == "managed":
        cluster.with_sentinels(1)
    with cluster, Client(cluster.form(1)[0]) as writer:
        with pytest.raises((Unavailable, ExceptionGroup)) as raised:
            trio.run(pause, cluster[0], writer)
        assert isinstance(find_failure(raised.value), Unavailable)


@pytest.mark.long_except("ours")
@pytest.mark.parametrize(
    "find_command",
    [node_command, require_oracle, require_valkey, long(require_newest)],
    ids=["ours", "redis-7", "valkey", "redis-8"],
)
def test_backup_keeps_write_order_despite_the_diskless_sync_delay(
    find_command: Callable[[], list[str]], tmp_path: Path
) -> None:
    """These let a master wait 5 s for more replicas before it forks, which no backup may do."""
    with Cluster.of([find_command()] * 3) as cluster:
        masters: list[ServerProcess] = [*cluster.form(3).nodes]
        for master in masters:
            master.call("CONFIG", "SET", "repl-diskless-sync-delay", 600)
        with Stepper(masters) as stepper:
            for number in range(4):
                wait_for_progress(stepper)
                acknowledged = stepper.done
                expect(back_up(masters[0], tmp_path / str(number)))
                check_order(read_strings(tmp_path / str(number)), acknowledged)
            wait_for_progress(stepper)


def test_a_busy_master_is_awaited_without_a_pause(cluster: Cluster, tmp_path: Path) -> None:
    master = cluster.master_of(FIRST)
    master.call("SET", FIRST, 1)
    master.call("CONFIG", "SET", "rdb-key-save-delay", 60_000_000)
    master.call("BGSAVE")
    master.call("CONFIG", "RESETSTAT")
    try:
        expect(back_up(master, tmp_path, "--stall-timeout", "0.2"), 1, "writing another snapshot")
    finally:
        master.call("BGSAVE", "CANCEL")
    assert "cmdstat_cluster|transaction_ro" not in master.info("commandstats")


def test_a_user_who_may_only_back_up_cannot_coordinate(cluster: Cluster) -> None:
    master = cluster.masters[0]
    master.call("ACL", "SETUSER", "saver", "on", ">secret", "+cluster|transaction_ro")
    shared, exclusive, reading = (
        messages.make_request(b"t2", messages.TRY, {0: mode}, messages.RELEASE, [], is_logged=False)
        for mode in (False, True, False)
    )
    messages.add_step(reading, messages.READ, [b"GET", FIRST])
    with Client(master) as client:
        assert client("AUTH", "saver", "secret") == OK
        replies = client.pipeline([shared, exclusive, reading])
    assert [isinstance(reply, Error) for reply in replies] == [False, True, True]


def test_backup_files_are_private_and_never_overwritten(
    node: ServerProcess, tmp_path: Path
) -> None:
    node.call("SET", "key", "value")
    node.call("ACL", "SETUSER", "shop", "on", ">open-sesame")
    folder = tmp_path / "nightly" / "monday"
    try:
        expect(back_up(node, folder, "--dry-run"))
        assert not folder.exists()
        manifest = expect(back_up(node, folder)).document["manifest"]
    finally:
        node.call("ACL", "DELUSER", "shop")
    assert json.loads((folder / "manifest.json").read_text()) == manifest
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in folder.iterdir()}
    assert modes == dict.fromkeys(["manifest.json", "shard-1.rdb", "users.acl"], 0o600)
    users = (folder / "users.acl").read_text()
    assert "user shop on" in users
    assert "open-sesame" not in users
    expect(back_up(node, folder), 4, "already has manifest.json")
    expect(back_up(node, folder / "users.acl" / "below"), 1, "Cannot create")


def test_a_full_disk_leaves_no_files(node: ServerProcess, small_disk: Path) -> None:
    node.call("SET", "key", random.randbytes(2 << 20))
    expect(back_up(node, small_disk), 1, "No space left")
    assert list(small_disk.iterdir()) == []


@pytest.mark.parametrize("name", ["users.acl", "manifest.json"])
def test_a_backup_that_fails_after_its_downloads_leaves_no_files(
    node: ServerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    def fail_to_flush(path: str, content: bytes) -> None:
        replace_file(path, content)
        if path.endswith(name):
            raise OSError(5, "Input/output error")

    monkeypatch.setattr(saving, "replace_file", fail_to_flush)
    expect(back_up(node, tmp_path), 1, "Input/output error")
    assert list(tmp_path.iterdir()) == []


def test_the_snapshots_are_on_disk_before_the_manifest(
    node: ServerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check_and_replace(path: str, content: bytes) -> None:
        unsynced.append(files.list_unsynced(tmp_path))
        replace_file(path, content)

    files = SyncedFiles(monkeypatch)
    unsynced: list[list[str]] = []
    monkeypatch.setattr(saving, "replace_file", check_and_replace)
    expect(back_up(node, tmp_path / "new/backup", "--no-users"))
    assert unsynced == [[]]
    assert files.list_unsynced(tmp_path) == []
