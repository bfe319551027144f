"""A cache without save points never starts from a snapshot that later writes have outdated."""

from pathlib import Path

import pytest

from tests.unit.node.persistence.starts import read_order, run, start

CACHE = ("--appendonly", "no")

pytestmark = pytest.mark.usefixtures("folder")


@pytest.mark.parametrize("save", ["SAVE", "BGSAVE"])
@pytest.mark.parametrize("write", ["DEL order", "FLUSHALL", "SET order cancelled"])
def test_a_later_write_outdates_the_snapshot(save, write):
    run("SET order paid", save, write, options=CACHE)
    assert [read_order(*CACHE), read_order(*CACHE)] == [None, None]
    assert read_order(*CACHE, "--save", "3600 1") == b"paid"


def test_a_write_during_the_save_outdates_it():
    with start(*CACHE) as node:
        node.batch("SET order paid", "BGSAVE", "DEL order")
        node.settle()
    assert Path("dump.rdb").exists()
    assert read_order(*CACHE) is None


def test_a_current_snapshot_is_loaded_until_a_write_follows():
    run("SET order new", "SAVE", "SET order paid", "BGSAVE", "GET order", options=CACHE)
    assert [read_order(*CACHE), read_order(*CACHE)] == [b"paid", b"paid"]
    run("DEL order", options=CACHE)
    assert read_order(*CACHE) is None


def test_a_save_with_the_same_bytes_is_current_again():
    run("SET order paid", "SAVE", "SET order paid", "SAVE", options=CACHE)
    assert read_order(*CACHE) == b"paid"


def test_a_save_leaves_nothing_of_an_outdated_snapshot(folder):
    run("SET order new", "SAVE", "DEL order", options=CACHE)
    run("SET order paid", "SAVE", options=CACHE)
    assert {path.name for path in folder.iterdir()} == {"dump.rdb", "log"}


def test_a_node_that_has_become_a_cache_skips_its_earlier_snapshot():
    run("SET order paid", "SAVE", "CONFIG SET appendonly no", "DEL order")
    assert read_order(*CACHE) is None


@pytest.mark.parametrize("later", [[], ["BGREWRITEAOF"]])
def test_a_write_in_the_log_of_an_earlier_run_outdates_the_snapshot(later):
    run("SET order paid", "SAVE", "DEL order", *later, options=("--appendfsync", "always"))
    assert [read_order(*CACHE), read_order(*CACHE)] == [None, None]
    with start(*CACHE, "--save", "3600 1") as node:
        assert "may have later writes" in node.log


def test_a_lost_log_does_not_stop_a_start_without_it():
    run("SET order paid", "SAVE")
    Path("appendonlydir/appendonly.aof.1.incr.aof").unlink()
    assert read_order(*CACHE, "--save", "3600 1") == b"paid"


def test_a_log_without_later_writes_outdates_nothing():
    run("SET order paid", "SAVE", options=("--appendfsync", "always"))
    run("GET order")
    assert read_order(*CACHE) == b"paid"


def test_a_node_with_save_points_is_no_cache():
    options = (*CACHE, "--save", "3600 1")
    run("SET order paid", "SAVE", "DEL order", options=options)
    assert read_order(*options) == b"paid"
