"""A snapshot whose receiver is slow: it costs disk space, or else slows the writers."""

from __future__ import annotations

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from sentrio.node.rdb.reader import RdbReader
from sentrio.node.structures.collection import Limits
from sentrio.node.system.memory_budget import MIN_SNAPSHOT_BYTES
from sentrio.testing import ServerProcess, wait_until
from tests.support.clients.replica_link import Link
from tests.support.clients.wire import Client
from tests.support.deployments.servers import node_command
from tests.support.engine.keyspaces import CODECS

KEYS = 6000
VALUE_BYTES = 8000  # three times the snapshot's buffer in all
DIRECTIVES = ("--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0")


def make_data(seed):
    draw = random.Random(seed)
    return {b"key:%d" % number: draw.randbytes(VALUE_BYTES) for number in range(KEYS)}


def write(node, data):
    with Client(node) as client:
        client.send_all(([b"SET", key, value] for key, value in data.items()), at_once=20)


def read_snapshot(link):
    return {record.key: record.value for record in RdbReader(CODECS, Limits()).feed(link.fetch())}


@pytest.fixture
def node():
    with ServerProcess(node_command(), *DIRECTIVES, "--rdbcompression", "no") as node:
        write(node, make_data(0))
        yield node


def list_spools(node):
    folder = Path(f"/proc/{node.pid}/fd")
    return [path for path in folder.iterdir() if "temp-spool" in str(path.resolve())]


@pytest.mark.long
def test_a_slow_receiver_costs_disk_space_and_no_memory(node):
    link = Link(node.address)
    write(node, make_data(1))
    assert int(node.info("persistence")["current_cow_peak"]) < 1.25 * MIN_SNAPSHOT_BYTES
    assert not psutil.Process(node.pid).children()
    (spool,) = list_spools(node)
    assert spool.stat().st_size > KEYS * VALUE_BYTES // 2
    assert read_snapshot(link) == make_data(0)
    wait_until(lambda: not list_spools(node), "the spool is closed")
    link.sock.close()


def test_without_disk_space_the_writers_wait_for_the_receiver(node):
    node.set_disk_full(True)
    link = Link(node.address)
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write, node, make_data(1))
        wait_until(lambda: node.info("clients")["paused_reason"] == "snapshot_memory", "a pause")
        assert int(node.info("persistence")["current_cow_peak"]) < 1.25 * MIN_SNAPSHOT_BYTES
        assert node.call("STRLEN", "key:1") == VALUE_BYTES
        assert not writing.done()
        assert read_snapshot(link) == make_data(0)
        writing.result()
    link.sock.close()


def test_a_receiver_that_stops_while_writers_wait_is_dropped(node):
    node.set_disk_full(True)
    link = Link(node.address)
    write(node, make_data(1))
    assert int(node.info("stats")["total_snapshot_paused_time"]) >= 5000
    wait_until(lambda: node.info("replication")["connected_slaves"] == "0", "it is dropped")
    assert node.info("persistence")["current_cow_size"] == "0"
    link.sock.close()


@pytest.mark.long
def test_a_receiver_that_leaves_ends_the_pause(node):
    node.set_disk_full(True)
    link = Link(node.address)
    writer = threading.Thread(target=write, args=(node, make_data(1)))
    writer.start()
    wait_until(lambda: node.info("clients")["paused_reason"] == "snapshot_memory", "a pause")
    link.sock.close()
    writer.join()
    assert int(node.info("stats")["total_snapshot_paused_time"]) < 5000
    link = Link(node.address)
    assert read_snapshot(link) == make_data(1)
    link.sock.close()


def test_a_sync_whose_file_does_not_fit_is_streamed(node):
    node.call("CONFIG", "SET", "repl-diskless-sync", "no")
    node.set_disk_full(True)
    with ServerProcess(node_command(), *DIRECTIVES) as replica:
        replica.call("REPLICAOF", *node.address)
        replica.wait_until_synchronized()
        assert replica.call("DBSIZE") == KEYS
