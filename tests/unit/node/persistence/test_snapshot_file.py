"""A snapshot that a node has neither loaded nor written is never overwritten or ignored."""

import shutil
import tarfile
from contextlib import chdir, closing
from pathlib import Path

import pytest

from sentrio.node.disk.queue import run_blocking
from sentrio.node.engine.component import find_component
from sentrio.node.persistence.snapshots import Snapshots, write_file
from sentrio.node.server.server import LoadFailed
from tests.support.clients.wire import NULL_BULK, OK, Error
from tests.support.samples.releases import ARCHIVES
from tests.unit.node.persistence.logged import LoggedNode, snapshot_of, wire
from tests.unit.node.persistence.starts import read_order, read_refusal, run, start

WITHOUT_LOG = ("--appendonly", "no", "--save", "3600 1")
LOG = "appendonlydir/appendonly.aof.1.incr.aof"

pytestmark = pytest.mark.usefixtures("folder")


def bring_snapshot(*requests, options=WITHOUT_LOG):
    """Copy the snapshot of another node into the folder, and return it."""
    Path("other").mkdir(exist_ok=True)
    with chdir("other"):
        run(*requests, "SAVE", options=options)
    content = Path("other/dump.rdb").read_bytes()
    shutil.rmtree("other")
    Path("dump.rdb").write_bytes(content)
    return content


def read_kept():
    return [path.read_bytes() for path in Path().glob("dump.rdb.unread-*")]


def read_by_default(*options):
    return read_order(*options, is_explicit=False)


def ask(*options):
    """Check that a start with the defaults offers both remedies, and changes no file."""
    before = snapshot_of(Path.cwd())
    refusal = read_refusal(*options, is_explicit=False)
    assert f"To start from the snapshot, move {Path.cwd()}/appendonlydir away" in refusal
    assert f"lose those writes, move {Path.cwd()}/dump.rdb away." in refusal
    assert snapshot_of(Path.cwd()) == before


@pytest.mark.parametrize("source", [WITHOUT_LOG, ()])
@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_a_log_that_never_had_a_write_gives_way(source, preamble):
    for _ in range(2):
        run("SAVE", options=("--aof-use-rdb-preamble", preamble))
        assert read_by_default() is None
    bring_snapshot("SET order paid", options=source)
    with start(is_explicit=False) as node:
        assert node.batch("APPEND order ,sent") == [9]
    assert read_by_default() == b"paid,sent"
    assert read_kept() == []


@pytest.mark.parametrize(
    "earlier",
    [
        ["SET order new"],
        ["SET order new", "DEL order"],
        ["SET order new", "FLUSHALL", "BGREWRITEAOF"],
        ["SET order paid", "SET revoked 1"],
        ["SET order paid PXAT 99999999999999"],
    ],
)
def test_the_operator_chooses_between_a_used_log_and_an_unknown_snapshot(earlier):
    run(*earlier)
    bring_snapshot("SET order paid")
    ask()
    shutil.rmtree("appendonlydir")
    assert read_by_default() == b"paid"


def test_a_log_with_data_in_its_first_base_is_used():
    bring_snapshot("SET order new")
    assert read_by_default() == b"new"
    bring_snapshot("SET order paid")
    ask()


def test_a_replica_adopts_no_snapshot():
    run()
    bring_snapshot("SET order paid")
    ask("--replicaof", "127.0.0.1", "1")


def test_an_empty_snapshot_may_stand_for_a_flush():
    run("SET order new")
    bring_snapshot()
    ask()


def test_the_snapshot_of_a_clone_is_unknown(folder):
    run("SET order new", "SAVE")
    shutil.copytree("appendonlydir", "other/appendonlydir")
    bring_snapshot("SET order paid", options=())
    ask()


def test_a_backup_of_the_node_itself_is_unknown():
    with start() as node:
        node.batch("SET order paid")
        snapshots = find_component(node.node.engine.components, Snapshots)
        job = node.scheduler.start_blocking(snapshots.make_encoder())
        with node.server.disk.blocking():
            run_blocking(write_file(node.server.disk, job, "backup.rdb", syncs_often=False))
        job.close()
        node.batch("FLUSHALL")
    Path("backup.rdb").rename("dump.rdb")
    ask()


def test_a_member_of_a_shard_is_not_told_to_give_up_its_log():
    run("SET order new")
    bring_snapshot("SET order paid")
    with closing(LoggedNode(load=False, is_explicit=False)) as node:
        node.opening.startup.had_log_checks.append(lambda: True)
        with pytest.raises(LoadFailed):
            node.load()
        assert "`sentrio cluster restore`" in node.log
        assert "appendonlydir away" not in node.log


def test_a_snapshot_stays_unknown_if_a_node_without_a_log_saves_it_again():
    run("SET order new")
    bring_snapshot("SET order paid")
    run("SAVE", options=WITHOUT_LOG)
    ask()


def test_a_snapshot_is_unknown_once_another_program_has_extended_the_log_that_it_left(folder):
    run("SET order new", "CONFIG SET appendonly no", "SET order paid", "SAVE")
    with (folder / LOG).open("ab") as file:
        file.write(wire("SET", "other", "1"))
    ask()


DATA = [
    *("SET order paid", "SET session ada PXAT 99999999999999", "HSET user a 1 b 2"),
    *("SELECT 3", "SADD tags x y", "RPUSH jobs a b", "XADD events 1-1 a b", "JSON.SET cart $ [1]"),
]


def test_a_snapshot_with_the_same_data_is_no_question():
    run(*DATA)
    bring_snapshot(*DATA)
    run("SET order sent", is_explicit=False)
    with start(is_explicit=False) as node:
        assert node.batch("GET order", "SAVE") == [b"sent", OK]
    assert read_kept() == []


@pytest.mark.parametrize(
    "further", ["XGROUP CREATE events workers 0", "JSON.SET cart $ [2]", "RPUSH jobs c"]
)
def test_a_snapshot_with_almost_the_same_data_is_a_question(further):
    run(*DATA)
    bring_snapshot(*DATA, further)
    ask()


def test_an_explicit_log_wins_and_the_snapshot_is_kept():
    run()
    content = bring_snapshot("SET order paid")
    with start() as node:
        assert "dump.rdb is not loaded because of `appendonly yes`" in node.log
        assert Path("dump.rdb").read_bytes() == content
        assert node.batch("GET order", "SAVE", "SAVE") == [NULL_BULK, OK, OK]
    assert read_kept() == [content]


@pytest.mark.parametrize("options", [(), WITHOUT_LOG])
@pytest.mark.parametrize("request_", ["SAVE", "BGSAVE", "FLUSHALL"])
def test_a_snapshot_that_arrives_while_the_node_runs_is_kept(options, request_):
    content = bring_snapshot("SET order paid")
    Path("dump.rdb").unlink()
    with start("--save", "3600 1", *options) as node:
        node.batch("SAVE")
        Path("dump.rdb").write_bytes(content)
        node.batch(request_)
        node.settle()
        assert "dump.rdb has been renamed" in node.log
    assert read_kept() == [content]


@pytest.mark.parametrize(
    "runs",
    [
        [["SET order new", "SAVE", "SET order paid"], [], ["BGREWRITEAOF"], []],
        [["SET order new", "SAVE"], ["SET order paid", "BGSAVE", "BGREWRITEAOF", "SET x 1"]],
        [["CONFIG SET appendonly no", "SAVE", "CONFIG SET appendonly yes", "SET order paid"]],
    ],
)
def test_own_folders_start_without_a_question(runs):
    for requests in runs:
        run(*requests)
    with start(is_explicit=False) as node:
        assert node.batch("GET order", "SAVE") == [b"paid", OK]
    assert read_kept() == []


def test_a_run_without_a_log_and_without_writes_leaves_no_question():
    run("SET order new", "SAVE", "SET order paid")
    run("SAVE", options=WITHOUT_LOG)
    assert read_by_default() == b"paid"


@pytest.mark.parametrize("first", ["dump.rdb", "appendonlydir"])
def test_a_slow_copy_starts_without_a_question(folder, first):
    def copy(name):
        (shutil.copy if name == "dump.rdb" else shutil.copytree)(name, f"copy/{name}")

    Path("copy").mkdir()
    run("SET order paid", "SAVE")
    with start() as node:
        copy(first)
        node.batch("SET other 1", "SAVE", "BGREWRITEAOF")
        node.settle()
        node.batch("SET other 2")
        copy(({"dump.rdb", "appendonlydir"} - {first}).pop())
    with chdir("copy"):
        assert read_by_default() == b"paid"


def test_a_damaged_snapshot_is_no_choice():
    run("SET order paid", "SAVE")
    Path("dump.rdb").write_bytes(Path("dump.rdb").read_bytes()[:20])
    assert [read_by_default(), read_by_default()] == [b"paid", b"paid"]
    assert len(read_kept()) == 1


def test_accepted_damage_leaves_no_question_for_the_next_start(folder):
    run("SET order new", "SAVE", "SET order paid")
    for suffix in ("manifest", "synced"):
        (folder / f"appendonlydir/appendonly.aof.{suffix}").write_bytes(b"damaged")
    assert read_by_default("--accept-damaged-files", "yes") is None
    run("SET order again")
    assert read_by_default() == b"again"
    assert len(read_kept()) == 1


@pytest.mark.parametrize("release", ["0a4a408f", "255843547"])
@pytest.mark.parametrize("has_crashed", [False, True])
def test_the_folder_of_an_earlier_release_is_no_question(folder, release, has_crashed):
    with tarfile.open(ARCHIVES / f"{release}.tar.xz") as archive:
        archive.extractall(filter="data")
    with chdir("node"):
        if has_crashed:
            with Path(LOG).open("ab") as file:
                file.write(wire("SET", "order", "paid"))
        for _ in range(2):
            with start(is_explicit=False) as node:
                assert node.client("GET", "visits") == b"7"
        assert len(read_kept()) <= 1


def test_the_folder_cannot_change_while_the_log_is_on(folder):
    (folder / "new").mkdir()
    with start("--enable-protected-configs", "yes") as node:
        refusal = node.client("CONFIG", "SET", "dir", f"{folder}/new")
        assert isinstance(refusal, Error)
        assert b"Set appendonly to no first" in refusal.text
        assert node.client("CONFIG", "GET", "dir") == [b"dir", bytes(folder)]
        assert node.client("CONFIG", "SET", "dir", f"{folder}/new/..") == OK
        assert node.client("CONFIG", "SET", "appendonly", "no", "dir", f"{folder}/new") == OK
