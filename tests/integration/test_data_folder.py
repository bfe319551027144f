"""A server's folder is renamed or deleted while the server runs."""

from __future__ import annotations

import shutil

import pytest

from sentrio.node.client.errors import ErrorReply
from sentrio.testing import StartFailed, free_port, wait_until


def rewrite(node):
    def is_over():
        info = node.info("persistence")
        return info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0"

    wait_until(lambda: try_rewrite(node), "the start of the rewrite")
    wait_until(is_over, "the rewrite")
    assert node.info("persistence")["aof_last_bgrewrite_status"] == "ok"


def try_rewrite(node):
    """Return False if a rewrite that the node has begun by itself is in the way."""
    try:
        return node.call("BGREWRITEAOF")
    except ErrorReply:
        return False


def try_write(node):
    """Return whether a write is acknowledged."""
    try:
        return node.call("INCR", "orders") > 0
    except ErrorReply, ConnectionError:
        return False


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_renamed_folder_gets_all_files(start_node, tmp_path, is_replaced):
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    # The default port of the cluster bus may be taken. The fixture would then try another port, but
    # it learns of that fault from the node's output, which --logfile sends elsewhere.
    bus = ("--cluster-port", str(free_port()))
    options = ("--appendonly", "yes", "--cluster-enabled", "yes", *bus)
    node = start_node(*options, "--dir", str(old), "--logfile", str(old / "log"))
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 8000)
    old.rename(new)
    if is_replaced:
        old.mkdir()
    node.call("CLUSTER", "ADDSLOTSRANGE", 8001, 16383)
    wait_until(lambda: try_write(node), "the cluster")
    rewrite(node)
    assert node.call("INCR", "orders") == 2
    node.call("SAVE")
    node.terminate()
    assert not any(old.iterdir()) if is_replaced else not old.exists()
    assert "DB saved on disk" in (new / "log").read_text()
    again = start_node(*options, "--dir", str(new))
    wait_until(lambda: try_write(again), "the cluster")
    assert again.call("GET", "orders") == "3"


@pytest.mark.parametrize("policy", ["always", "everysec", "no"])
def test_writes_are_refused_until_a_deleted_folder_is_replaced(start_node, tmp_path, policy):
    folder = tmp_path / "data"
    folder.mkdir()
    options = ("--appendonly", "yes", "--appendfsync", policy, "--dir", str(folder))
    node = start_node(*options)
    node.call("SET", "kept", 1)
    shutil.rmtree(folder)
    if policy == "always":
        assert not try_write(node)
    wait_until(lambda: not try_write(node), "the refusal")
    with pytest.raises(ErrorReply, match=r"MISCONF .* deleted"):
        node.call("SET", "refused", 1)
    assert node.call("GET", "kept") == "1"
    wait_until(lambda: node.info("persistence")["aof_last_bgrewrite_status"] == "err", "a retry")
    assert not folder.exists()

    folder.mkdir()
    wait_until(lambda: try_rewrite(node), "the start of a rewrite")
    wait_until(lambda: node.info("persistence")["aof_last_bgrewrite_status"] == "ok", "its end")
    wait_until(lambda: try_write(node), "the end of the refusal")
    orders = node.call("GET", "orders")
    node.terminate()
    assert start_node(*options).call("MGET", "kept", "orders") == ["1", orders]


def test_a_rewrite_adopts_a_new_folder_before_any_write_has_failed(start_node, tmp_path):
    folder = tmp_path / "data"
    folder.mkdir()
    node = start_node("--appendonly", "yes", "--dir", str(folder))
    node.call("SET", "kept", 1)
    shutil.rmtree(folder)
    folder.mkdir()
    rewrite(node)
    node.kill()
    assert start_node("--appendonly", "yes", "--dir", str(folder)).call("GET", "kept") == "1"


def test_a_shutdown_replaces_a_deleted_log(start_node, tmp_path):
    options = ("--appendonly", "yes", "--save", "", "--dir", str(tmp_path))
    node = start_node(*options)
    node.call("SET", "kept", 1)
    shutil.rmtree(tmp_path / "appendonlydir")
    node.terminate()
    assert start_node(*options).call("GET", "kept") == "1"


def test_a_node_without_a_folder_says_what_its_shutdown_loses(start_node, tmp_path):
    folder = tmp_path / "data"
    folder.mkdir()
    node = start_node("--appendonly", "yes", "--save", "", "--dir", str(folder))
    shutil.rmtree(folder)
    node.terminate()
    assert "This node's data are lost" in node.log


def test_a_second_node_cannot_use_the_log(start_node, tmp_path):
    options = ("--appendonly", "yes", "--dir", str(tmp_path))
    node = start_node(*options)
    node.call("SET", "order", 1)
    with pytest.raises(StartFailed, match="Another running node keeps its append-only file"):
        start_node(*options)
    assert start_node(*options, "--appenddirname", "other").call("DBSIZE") == 0
    node.kill()
    assert start_node(*options).call("DBSIZE") == 1
