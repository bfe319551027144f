"""`backup --follow` and `restore --to` on real processes."""

from __future__ import annotations

import shutil
import signal
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Final

import pytest
import trio

from sentrio.cluster.operator.archive.following import Follower
from sentrio.cluster.operator.archive.positions import PositionReader
from sentrio.cluster.operator.archive.segments import MAX_POINT_DISTANCE_MS, SegmentName
from sentrio.cluster.operator.archive.spool import Spool
from sentrio.cluster.operator.archive.times import format_time, read_clock
from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.saving import PARTIAL_SUFFIX
from sentrio.cluster.operator.backup.servers import Servers
from sentrio.cluster.operator.model.errors import find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.transactions.protocol import messages
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.replication.sync.protocol.commit import LEASE_MS
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import Cluster, Sentinels, ServerProcess, scale_timeout, wait_until
from tests.plugins.suites import long
from tests.support.clients.coordinator import commit_alone, make_prepare
from tests.support.clients.wire import OK, Client
from tests.support.deployments.clusters import CACHE, make_managed_cluster, nodes_running, run_tool
from tests.support.deployments.servers import node_command
from tests.support.operator.archives import Archive, stop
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
from tests.support.operator.backups import expect, running_tool, wait_for_tool

TALLY: Final = str(Path(__file__).parents[2] / "examples" / "modules" / "tally.py")
LIBRARY: Final = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)"


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    return Archive(tmp_path / "archive", tmp_path / "archiver.log")


@pytest.fixture
def server() -> Iterator[ServerProcess]:
    """A server of the test's own, since an archiver leaves it with a backlog."""
    with ServerProcess(node_command()) as started:
        yield started


class Bank:
    """Transfers and ordered writes, and the restore points that were set meanwhile."""

    def __init__(self, archive: Archive, workers: list[Teller], stepper: Stepper) -> None:
        self._archive = archive
        self._workers = workers
        self._stepper = stepper
        self._steps: dict[str, tuple[int, int]] = {}  # at least and at most, by a point's time

    def note_restore_point(self) -> None:
        wait_for_progress(*self._workers, self._stepper)
        acknowledged = self._stepper.done
        time = self._archive.wait_for_restore_point()
        self._steps[time] = acknowledged, self._stepper.done + 1

    def audit(self, target: ServerProcess) -> None:
        """Restore each noted point, and assert that it is one instant, and the right one."""
        keys = [*ACCOUNTS, *STEPS]
        for time, (least, most) in self._steps.items():
            outcome = expect(self._archive.restore(target, time, "--flush"))
            assert (outcome.document["created"], outcome.document["keys"]) == (time, len(keys))
            saved = dict(zip(keys, target.call("MGET", *keys), strict=True))
            assert sum(int(saved[key]) for key in ACCOUNTS) == BALANCE * len(ACCOUNTS)
            check_order(saved, least)
            assert int(saved[FIRST]) <= most


@contextmanager
def running_bank(cluster: Cluster, archive: Archive) -> Iterator[Bank]:
    cluster.router.call("MSET", *(word for key in ACCOUNTS for word in (key, BALANCE)))
    with ExitStack() as stack:
        tellers = [stack.enter_context(Teller(cluster, seed)) for seed in range(3)]
        yield Bank(archive, tellers, stack.enter_context(Stepper([cluster.router] * 3)))


@pytest.mark.parametrize("rounds", [1, long(6)])
def test_every_restore_point_is_a_consistent_state(
    sentrio_cluster: Cluster, archive: Archive, node: ServerProcess, rounds: int
) -> None:
    """Transactions run, slots move, masters die, and the archiver is killed."""
    cluster = sentrio_cluster
    with running_bank(cluster, archive) as bank:
        for _ in range(rounds):
            cluster.wait_until_healthy(300)  # Under load, a replica may take long to catch up.
            with archive.following(cluster.nodes[0]):
                bank.note_restore_point()
                with Mover(cluster) as mover:
                    while not mover.done and not mover.has_failed:
                        bank.note_restore_point()
                victim = cluster.master_of(SECOND)
                victim.kill()
                bank.note_restore_point()
            with archive.following(cluster.nodes[0]):
                bank.note_restore_point()
            victim.recover()
    bank.audit(node)


@pytest.mark.long
def test_a_new_shard_leaves_no_gap(archive: Archive, node: ServerProcess) -> None:
    """A master cannot take a snapshot while it imports slots, so the archiver must come first."""
    with make_managed_cluster(2) as cluster, ExitStack() as stack:
        old = cluster.form(2).nodes[0]
        sentinels = ("--sync-sentinels", *old.call("CONFIG", "GET", "sync-sentinels")[1].split())
        (new,) = stack.enter_context(nodes_running(node_command(), 1, *CACHE, *sentinels))
        cluster.router.call("MSET", *(word for key in range(1000) for word in (key, key)))
        with archive.following(old) as archiver:
            wait_until(lambda: old.info().get("archive_age_seconds", "-1") != "-1", "a report", 90)
            archiver.send_signal(signal.SIGSTOP)
            assert run_tool("add-node", new.endpoint, old.endpoint, "--yes").code == 0
            words = ("rebalance", old.endpoint, "--use-empty-masters", "--yes")
            with running_tool(*words, state=archive.log.with_name("state")) as tool:
                assert any("Waiting: The archiver has no snapshot" in line for line in tool.stderr)
                assert new.call("DBSIZE") == 0
                archiver.send_signal(signal.SIGCONT)
                expect(wait_for_tool(tool))
            time = archive.wait_for_restore_point()
        before_import = new.log.partition("New slot import job")[0]
    assert "Starting BGSAVE for SYNC" in before_import.partition("Promoted to the master")[2]
    assert "Slots are being imported" not in new.log
    assert expect(archive.restore(node, time)).document["keys"] == 1000


def test_a_flush_is_undone_with_all_kinds_of_data(archive: Archive) -> None:
    """Two shards are restored onto three. Half of the data are in snapshots, half in the log."""
    directives = {"cluster-databases": "16", "loadmodule": TALLY}

    def write(client: Client, name: str) -> None:
        assert client("SELECT", 15) == OK
        assert client("SET", f"{name}:session", "x", "PXAT", 4_000_000_000_000) == OK
        assert client("SELECT", 0) == OK
        assert client("TALLY.ADD", f"{name}:tally", "apples", 3) == 3
        assert client("JSON.SET", f"{name}:json", "$", '{"a":[1]}') == OK
        assert client("JSON.ARRAPPEND", f"{name}:json", "$.a", 2) == [2]
        assert client("HSET", f"{name}:hash", "f", "v") == 1
        assert client("HPEXPIREAT", f"{name}:hash", 4_000_000_000_000, "FIELDS", 1, "f") == [1]

    def make_cluster(shards: int) -> Cluster:
        return Cluster(shards=shards, replicas=0, sentinels=1, directives=directives)

    with make_cluster(2) as source, Client(source.router) as client:
        write(client, "old")
        with archive.following(source[0]) as archiver:
            archive.wait_for_restore_point()
            write(client, "new")
            assert client("FUNCTION", "LOAD", LIBRARY) == b"shop"
            assert client("FT.CREATE", "fields", "SCHEMA", "f", "TAG") == OK
            assert client("TS.CREATE", "a") == client("TS.CREATE", "b") == OK  # on two shards
            assert client("TS.CREATERULE", "a", "b", "AGGREGATION", "sum", 10) == OK
            assert client("TS.MADD", "a", 1, 1, "a", 11, 2) == [1, 11]
            time = archive.wait_for_restore_point()
            assert client("FLUSHALL") == OK
            archive.wait_for_restore_point()
            stop(archiver)
    with make_cluster(3) as target, Client(target.router) as client:
        error = expect(archive.restore(target[0], time), 4, "--loadmodule").document["error"]
        assert all(name in error for name in ("old:tally", "TALLY.ADD", "--skip-unsupported"))
        flushed = expect(archive.restore(target[0], "latest", "--loadmodule", TALLY))
        assert flushed.document["keys"] == 0
        rest = expect(archive.restore(target[0], time, "--skip-unsupported")).document
        assert (rest["keys"], len(rest["unsupported"])) == (8, 2)
        expect(archive.restore(target[0], time, "--loadmodule", TALLY, "--flush"))
        assert client("FCALL", "answer", 0) == 42
        assert client("TS.ADD", "a", 21, 3) == 21
        assert target.router.call("TS.RANGE", "b", "-", "+") == [[0, "1"], [10, "2"]]
        wait_until(
            lambda: client("FT.SEARCH", "fields", "@f:{v}", "LIMIT", 0, 0) == [2], "the index"
        )
        for name in ("old", "new"):
            assert client("SELECT", 15) == OK
            assert client("PEXPIRETIME", f"{name}:session") == 4_000_000_000_000
            assert client("SELECT", 0) == OK
            assert client("TALLY.ADD", f"{name}:tally", "apples", 1) == 4
            assert client("JSON.GET", f"{name}:json") == b'{"a":[1,2]}'
            assert client("HPEXPIRETIME", f"{name}:hash", "FIELDS", 1, "f") == [4_000_000_000_000]


def test_a_restore_point_waits_for_a_prepared_transaction(
    sentrio_cluster: Cluster, archive: Archive, node: ServerProcess
) -> None:
    """Its coordinator hangs after one COMMIT, so the other shard has to ask for the outcome."""
    committed, prepared, _ = sentrio_cluster.masters
    with archive.following(committed) as archiver:
        archive.wait_for_restore_point()
        stop(archiver)
    with Client(committed) as link, Client(prepared) as participant:
        participant(*make_prepare(participant, b"t1", [b"SET", SECOND, b"paid"], FIRST))
        # The prepared shard asks a second after its coordinator's last request.
        heartbeat = messages.make_request(b"t1", messages.MORE, {}, messages.KEEP, [], False)
        commit_alone(link, b"t1", [b"SET", FIRST, b"paid"], SECOND)

        def is_awaited() -> bool:
            status = participant(*heartbeat)
            return "DONE" not in repr(status) or prepared.info()["cluster_transactions_open"] != "0"

        began = read_clock()
        with archive.following(committed):
            wait_until(is_awaited, "the archiver's lock", timeout=90)
            archive.wait_for_restore_point()
    first = min(time for time in archive.points if time > began)
    expect(archive.restore(node, format_time(first)))
    assert node.call("MGET", FIRST, SECOND) == ["paid", "paid"]


def test_a_write_that_a_failover_rolls_back_is_never_restored(
    sentrio_sentinels: Sentinels, archive: Archive, node: ServerProcess
) -> None:
    """The archiver has received the write. It continues with the successor, without a snapshot."""
    group = sentrio_sentinels
    master = group.master
    master.call("CONFIG", "SET", "sync-replica-timeout", 600_000)
    history = master.info()["master_replid"]
    with archive.following(master) as archiver, Client(master) as client, ExitStack() as faults:
        archive.wait_for_restore_point()
        # During the last lease, a restore point could include a sentinel's message that no replica
        # gets. Such a restore point is correct, but the successor could not continue its log.
        archiver.send_signal(signal.SIGSTOP)
        master.call("SET", "key", "confirmed")
        faults.enter_context(master.cut_off(*group.replicas))
        cut = read_clock()
        wait_until(lambda: read_clock() > cut + LEASE_MS, "the end of the lease")
        archiver.send_signal(signal.SIGCONT)
        sent = int(master.info("stats")["total_net_repl_output_bytes"])
        client.send("SET", "rolled-back", "x" * 100_000)
        copies = len(group.replicas) + 1
        wait_until(
            lambda: (
                int(master.info("stats")["total_net_repl_output_bytes"]) >= sent + copies * 100_000
            ),
            "the archiver's copy",
        )
        master.kill()
        killed = read_clock()
        faults.callback(master.recover)
        wait_until(lambda: group.master is not master, "the failover", timeout=60)
        wait_until(lambda: group.master.info()["sync_state"] == "serving", "the new master")
        assert not group.master.call("EXISTS", "rolled-back")
        group.master.call("SET", "after", 1)
        archive.wait_for_restore_point()
        # On a busy machine, a second failover may follow before the archiver has seen the first.
        assert len(archive.snapshots) == 1 or group.master.info()["master_replid2"] != history
    # Only the restore points around the failover: a slow machine has many, and takes long to
    # restore each.
    points = archive.points
    first = bisect_right(points, killed)
    for time in points[first - 1 : first + 1]:
        expect(archive.restore(node, format_time(time), "--flush"))
        assert not node.call("EXISTS", "rolled-back")
    expect(archive.restore(node, "latest", "--flush"))
    assert sorted(node.call("KEYS", "*")) == ["after", "key"]


def test_the_master_is_found_after_two_failovers(sentrio_sentinels: Sentinels) -> None:
    """Neither of its replication IDs is one that the archiver has seen."""
    group = sentrio_sentinels
    first = group.master

    def replace_master(faults: ExitStack) -> None:
        old = group.master
        old.kill()
        faults.callback(old.recover)
        wait_until(lambda: group.master is not old, "the failover")
        wait_until(lambda: group.master.info()["sync_state"] == "serving", "the new master")

    def has_replica() -> bool:
        info = group.master.info()
        (other,) = (node for node in group.replicas if node is not first)
        is_member = f":{other.port}" in info["sync_members"]
        return is_member and other.info().get("master_replid") == info["master_replid"]

    async def find() -> None:
        pool = NodePool(SystemNetwork(), Address(*first.address), Credentials(), scale_timeout(9))
        with closing(pool), ExitStack() as faults:
            servers = await Servers.connect(pool)
            await servers.find_masters()
            pool.close()  # The sentinels will disconnect all clients.
            replace_master(faults)
            group.master.call("CONFIG", "SET", "sync-replica-timeout", 600_000)
            wait_until(has_replica, "its replica")
            replace_master(faults)
            (found,) = await servers.find_masters()
            assert found.history == group.master.info()["master_replid"]

    trio.run(find)


@pytest.mark.long
def test_a_deposed_master_gets_no_restore_point(sentrio_sentinels: Sentinels) -> None:
    """Only the archiver reaches it. Its offset stays the same, while its successor takes writes."""
    group = sentrio_sentinels
    master, replicas = group.master, list(group.replicas)
    master.call("CONFIG", "SET", "repl-ping-replica-period", 3600)

    async def read_positions() -> None:
        pool = NodePool(SystemNetwork(), Address(*master.address), Credentials(), scale_timeout(3))
        with closing(pool), ExitStack() as faults:
            masters = await (await Servers.connect(pool)).find_masters()
            reader = PositionReader(pool, 1.0)
            await reader.read(masters)
            faults.enter_context(master.cut_off(*group.sentinels, *replicas))
            wait_until(
                lambda: any(each.info()["role"] == "master" for each in replicas), timeout=60
            )
            with pytest.raises((ExceptionGroup, ErrorReply, Unreachable, Unavailable)) as raised:
                await reader.read(masters)
            assert isinstance(find_failure(raised.value), ErrorReply | Unreachable | Unavailable)

    trio.run(read_positions)


@pytest.mark.long_except("intact")
@pytest.mark.parametrize("end", ["intact", "damaged"])
def test_another_server_is_refused_but_a_restarted_one_is_not(
    server: ServerProcess, archive: Archive, node: ServerProcess, end: str
) -> None:
    with archive.following(server) as archiver:
        server.call("SET", "key", "kept")
        archive.wait_for_restore_point()
        stop(archiver)
    names = archive.list_names("log"), archive.snapshots
    if end == "damaged":
        Path(archive.location, names[0][-1]).write_bytes(b"damaged")
    with ServerProcess(node_command()) as other, archive.following(other, "--retention", "1s"):
        archive.wait_for_message("is the archive of other servers")
    assert (archive.list_names("log"), archive.snapshots) == names
    for _ in range(2):  # so that its replication IDs no longer show who it is
        server.kill()
        server.start()
    server.call("SET", "key", "new")
    with archive.following(server):
        time = archive.wait_for_restore_point()
    expect(archive.restore(node, time))
    assert node.call("GET", "key") == "new"


@pytest.mark.long
def test_a_server_that_replaces_a_lost_one_does_not_get_its_running_archiver(
    server: ServerProcess, archive: Archive, node: ServerProcess
) -> None:
    with archive.following(server):
        server.call("SET", "key", "kept")
        archive.wait_for_restore_point()
        server.kill()
        shutil.rmtree(server.folder)
        server.folder.mkdir()
        server.start()
        archive.wait_for_message("is the archive of other servers")
    expect(archive.restore(node, "latest"))
    assert node.call("GET", "key") == "kept"


@pytest.mark.long
def test_another_cluster_is_refused_and_recovers_from_the_archive(
    archive: Archive, tmp_path: Path
) -> None:
    with make_managed_cluster(1) as lost, archive.following(lost.form(1)[0]) as archiver:
        lost[0].call("SET", "key", "kept")
        archive.wait_for_restore_point()
        stop(archiver)
    names = archive.list_names("log"), archive.snapshots
    with make_managed_cluster(1) as cluster:
        new = cluster.form(1)[0]
        with archive.following(new, "--retention", "1s"):
            archive.wait_for_message("is the archive of other servers")
            wait_until(lambda: new.info().get("archive_age_seconds") == "-1", "its report")
            expect(archive.restore(new, "latest"))
        assert (archive.list_names("log"), archive.snapshots) == names
        successor = Archive(tmp_path / "successor", archive.log)
        with successor.following(new):
            time = successor.wait_for_restore_point()
        expect(successor.restore(new, time, "--flush"))
        assert new.call("GET", "key") == "kept"


@pytest.mark.long
@pytest.mark.parametrize("folder", ["log", "snapshots"])
def test_a_lost_object_is_noticed(server: ServerProcess, archive: Archive, folder: str) -> None:
    with archive.following(server, "--retention", "4s") as archiver:
        archive.wait_for_restore_point()

        def is_noticed() -> bool:
            names = [name for name in archive.list_names(folder) if PARTIAL_SUFFIX not in name]
            if "has disappeared" in archive.log.read_text():
                return True
            # Again and again, because a renewal may replace the chain before the next listing.
            for name in names:
                Path(archive.location, name).unlink(missing_ok=True)
            return False

        wait_until(is_noticed, "the warning", 90, interval=0.1)
        archive.wait_for_restore_point()
        stop(archiver)
    expect(run_tool("restore", "--verify", archive.location, "--to", "latest", "--json"))


@pytest.mark.long
def test_a_second_archiver_is_noticed(server: ServerProcess, archive: Archive) -> None:
    with archive.following(server, "--retention", "4s"):
        archive.wait_for_restore_point()
        assert "Another archiver" not in archive.log.read_text()
        Path(archive.location, str(SegmentName(10**6, "ff", 10**6, 0, 0))).touch()
        archive.wait_for_message("Another archiver")


def test_snapshots_run_one_at_a_time_and_need_free_disk_space(
    server: ServerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def follow() -> None:
        uploads, may_finish = [], trio.Event()

        async def upload(name: str, _: object) -> None:
            uploads.append(name)
            await may_finish.wait()

        async def until(condition: Callable[[], object]) -> None:
            with trio.fail_after(scale_timeout(30)):
                while not condition():  # noqa: ASYNC110
                    await trio.sleep(0.01)

        pool = NodePool(SystemNetwork(), Address(*server.address), Credentials(), scale_timeout(9))
        with closing(pool), closing(Spool(1, [], [])) as spool:
            master, turn = (await Servers.connect(pool)).entry, trio.Lock()
            *followers, last = (Follower(pool, master, spool, upload, turn) for _ in range(3))
            async with trio.open_nursery() as nursery:
                for follower in followers:
                    nursery.start_soon(follower.run, list)
                await until(lambda: uploads and turn.statistics().tasks_waiting)
                assert server.info()["sync_full"] == "1"
                may_finish.set()
                await until(lambda: all(each.usable_chain for each in followers))
                nursery.cancel_scope.cancel()
            monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=100, free=9))
            with pytest.raises(Unavailable, match="no room"):
                await last.run(list)
            assert last.lacks_snapshot
            assert server.info()["sync_full"] == "2"

    trio.run(follow)


@pytest.mark.long
def test_archiver_does_not_count_as_a_replica(server: ServerProcess, archive: Archive) -> None:
    assert "archive_age_seconds" not in server.info()
    with archive.following(server), Client(server) as client:
        assert client("SET", "key", 1) == OK
        archive.wait_for_restore_point()
        assert client("WAIT", 1, 300) == 0
        assert server.info()["connected_slaves"] == "0"
        assert server.call("ROLE")[2] == []
        wait_until(lambda: int(server.info().get("archive_age_seconds", -1)) >= 0, "its report")
        server.call("CONFIG", "SET", "min-replicas-to-write", 1)
        assert "NOREPLICAS" in repr(client("SET", "key", 2))
        assert "requires connected replicas" in repr(client("FAILOVER"))


@pytest.mark.long
def test_a_restart_continues_and_leaves_a_gap(
    server: ServerProcess, archive: Archive, node: ServerProcess
) -> None:
    with archive.following(server) as archiver:
        server.call("RPUSH", "list", 1)
        archive.wait_for_restore_point()
        stop(archiver)
    end = archive.ranges[-1][1]
    server.call("RPUSH", "list", 2)
    wait_until(lambda: read_clock() > end + MAX_POINT_DISTANCE_MS, "a gap")
    with archive.following(server):
        server.call("RPUSH", "list", 3)
        time = archive.wait_for_restore_point()
    assert len(archive.snapshots) == 1
    for missing in (archive.ranges[0][0] - 1, end + 1, read_clock() + 3_600_000):
        outcome = expect(archive.restore(node, format_time(missing)), 4, "does not cover")
        for first, last in archive.ranges:
            assert f"{format_time(first)} to {format_time(last)}" in outcome.stderr
    expect(archive.restore(node, format_time(end)))
    assert node.call("LRANGE", "list", 0, -1) == ["1"]
    expect(archive.restore(node, time, "--flush"))
    assert node.call("LRANGE", "list", 0, -1) == ["1", "2", "3"]


@pytest.mark.long
def test_a_master_that_has_lost_its_data_gets_a_new_snapshot(
    server: ServerProcess, archive: Archive, node: ServerProcess
) -> None:
    server.call("CONFIG", "SET", "save", "")
    with archive.following(server):
        server.call("SET", "lost", 1)
        before = archive.wait_for_restore_point()
        server.kill()
        server.start()
        server.call("SET", "new", 1)
        after = archive.wait_for_restore_point()
    for time, keys in ((before, ["lost"]), (after, ["new"])):
        expect(archive.restore(node, time, "--flush"))
        assert node.call("KEYS", "*") == keys


@pytest.mark.long
def test_a_stopped_archiver_is_dropped_at_the_output_limit(
    server: ServerProcess, archive: Archive, node: ServerProcess
) -> None:
    server.call("CONFIG", "SET", "client-output-buffer-limit", "replica 2mb 0 0")
    with archive.following(server) as archiver:
        archive.wait_for_restore_point()
        archiver.send_signal(signal.SIGSTOP)
        for number in range(40):
            server.call("SET", number, "x" * 500_000)
        wait_until(lambda: not server.call("CLIENT", "LIST", "TYPE", "replica"), "its end")
        archiver.send_signal(signal.SIGCONT)
        time = archive.wait_for_restore_point()
    assert expect(archive.restore(node, time)).document["keys"] == 40


def test_a_pattern_selects_the_keys(
    server: ServerProcess, archive: Archive, node: ServerProcess
) -> None:
    with archive.following(server):
        archive.wait_for_restore_point()
        server.call("MSET", "draft", "old", "order:1", "old")
        server.call("RENAME", "draft", "cart:1")
        server.call("FUNCTION", "LOAD", LIBRARY)
        time = archive.wait_for_restore_point()
    node.call("MSET", "cart:1", "new", "order:1", "new")
    assert archive.restore(node, time, "--match", "cart:*", "--flush").code == 2
    outcome = expect(archive.restore(node, time, "--match", "cart:*", "--replace"))
    assert "left out" not in outcome.stderr
    assert "No key matches" not in outcome.stderr
    outcome = expect(archive.restore(node, time, "--match", "cart", "--replace"))
    assert 'No key matches the pattern "cart"' in outcome.stderr
    assert node.call("MGET", "cart:1", "order:1") == ["old", "new"]
    assert node.call("FUNCTION", "LIST") == []


def test_damage_is_refused(server: ServerProcess, archive: Archive, node: ServerProcess) -> None:
    with archive.following(server):
        archive.wait_for_restore_point()
        server.call("SET", "balance", "1000.00")
        time = archive.wait_for_restore_point()
        archive.wait_for_restore_point()
    expect(run_tool("restore", "--verify", archive.location, "--to", time, "--json"))
    expect(run_tool("restore", "--verify", archive.location, "--json"), 4, "--to")
    folder = Path(archive.location)
    segment = next(path for path in folder.glob("log/*") if b"1000.00" in path.read_bytes())
    for path in (segment, folder / archive.snapshots[0]):
        intact = path.read_bytes()
        path.write_bytes(intact.replace(b"1000.00", b"9000.00").replace(b"redis-", b"rediz-"))
        expect(archive.restore(node, time), 4, path.name)
        path.write_bytes(intact)
    segment.unlink()
    expect(archive.restore(node, time), 4, "does not cover")
    expect(archive.restore(node, "latest"), 4, "is incomplete")
    assert node.call("DBSIZE") == 0


@pytest.mark.long
def test_a_restarted_archiver_does_not_build_on_damage(
    server: ServerProcess, archive: Archive
) -> None:
    with archive.following(server):
        archive.wait_for_restore_point()
    Path(archive.location, archive.snapshots[0]).write_bytes(b"damaged")
    with archive.following(server):
        archive.wait_for_message("its checksum does not match")
        wait_until(lambda: server.info()["archive_age_seconds"] == "-1", "its report")
        wait_until(lambda: server.info()["archive_age_seconds"] != "-1", "a new snapshot", 90)
    expect(run_tool("restore", "--verify", archive.location, "--to", "latest", "--json"))


def test_the_retention_deletes_only_what_no_recent_time_needs(
    server: ServerProcess, archive: Archive, node: ServerProcess
) -> None:
    with archive.following(server, "--retention", "2s") as archiver:
        server.call("INCR", "counter")
        archive.wait_for_restore_point()
        first = archive.snapshots[0]
        server.call("INCR", "counter")
        wait_until(lambda: first not in archive.snapshots, "the retention", timeout=90)
        archive.wait_for_restore_point()
        stop(archiver)
    for time in archive.ranges[0][0], archive.ranges[-1][1]:
        expect(archive.restore(node, format_time(time), "--flush"))
    assert node.call("GET", "counter") == "2"


def test_other_servers_are_refused(oracle: ServerProcess, archive: Archive) -> None:
    outcome = run_tool("backup", oracle.endpoint, "--follow", archive.location, "--json")
    expect(outcome, 4, "would take an archiver for a replica")


def test_a_plain_cluster_is_refused(archive: Archive) -> None:
    with Cluster.of([node_command()]) as plain:
        outcome = run_tool("backup", plain[0].endpoint, "--follow", archive.location, "--json")
    expect(outcome, 4, "the archive needs a managed one")
