"""Routing: which requests a node of a cluster executes, and how it answers all others."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.cluster.member.routing import (
    EACH,
    FIRST,
    NO_KEYS,
    PAIRS,
    PATTERNS,
    SPECIFIED,
    find_kind,
)
from sentrio.cluster.protocol.state import FAIL, MIGRATE_TO, PFAIL
from sentrio.modules import Context, Module
from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from sentrio.node.protocol.client_addresses import parse_addresses
from sentrio.node.protocol.slots import key_slot
from tests.support.clients.wire import NULL_BULK, OK, QUEUED, Error, Reply, render
from tests.support.engine.cluster_node import AGAIN, MINE, MINE_TOO, OTHER, THEIRS, LocalNode, moved
from tests.support.engine.inprocess import FakeClock, LocalClient, LocalServer, follow_log, read_log

CROSS = Error(b"CROSSSLOT Keys in request don't hash to the same slot")
DOWN = Error(b"CLUSTERDOWN The cluster is down")
FOREIGN = (
    b"ERR %b option of SORT denied in Cluster mode when keys formed by the pattern may be in "
    b"different slots."
)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    local = LocalNode(tmp_path)
    yield local
    local.close()


@pytest.fixture
def client(node: LocalNode) -> LocalClient:
    return node.connect()


def test_debug_clusterlink_kill_validates_its_arguments(tmp_path: Path) -> None:
    node = LocalNode(tmp_path, "--enable-debug-command", "yes")
    client = node.connect()
    cut = ("DEBUG", "CLUSTERLINK", "KILL")
    assert client(*cut, "to", "x") == Error(b"ERR Unknown node x")
    assert client(*cut, "by", OTHER) == Error(b"ERR Unknown direction by")
    assert client(*cut, "all", OTHER) == OK
    node.close()


def test_requests_are_served_moved_or_refused_as_crossslot(client: LocalClient) -> None:
    assert client("SET", MINE, "1") == OK
    assert client("GET", THEIRS) == moved(THEIRS)
    assert client("MGET", MINE, MINE_TOO) == CROSS
    assert client("MSETEX", 2, MINE, "1", MINE_TOO, "1") == CROSS
    assert client("MSETEX", 1, THEIRS, "1") == moved(THEIRS)
    assert client("DELEX", THEIRS, "IFEQ", MINE) == moved(THEIRS)
    assert client("MGET", f"{{{MINE}}}1", f"{{{MINE}}}2", MINE) == [NULL_BULK, NULL_BULK, b"1"]
    assert client("PING") != CROSS
    assert client("SORT", MINE, "STORE", THEIRS) == CROSS


@pytest.mark.parametrize(
    ("kind", "host"), [("ip", "10.0.0.2"), ("hostname", "two.example"), ("unknown-endpoint", "")]
)
def test_endpoints(client: LocalClient, kind: str, host: str) -> None:
    assert client("CONFIG", "SET", "cluster-preferred-endpoint-type", kind) == OK
    assert client("GET", THEIRS) == moved(THEIRS, host)


def test_transactions(client: LocalClient) -> None:
    client("MULTI")
    assert client("SET", THEIRS, "1") == moved(THEIRS)
    reply = client("EXEC")
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"EXECABORT")
    client("MULTI")
    assert client("SET", MINE, "1") == QUEUED
    assert client("SET", MINE_TOO, "1") == QUEUED
    assert client("EXEC") == CROSS
    assert client("EXEC") == Error(b"ERR EXEC without MULTI")


def test_migrating_slot_replies_ask_or_tryagain_for_missing_keys(
    node: LocalNode, client: LocalClient
) -> None:
    tagged = [f"{{{MINE}}}{i}" for i in range(3)]
    client("SET", tagged[0], "here")
    slot = key_slot(MINE.encode())
    assert client("CLUSTER", "SETSLOT", slot, "MIGRATING", OTHER) == OK
    assert client("GET", tagged[0]) == b"here"
    assert client("GET", tagged[1]) == Error(b"ASK %d 10.0.0.2:7002" % slot)
    assert client("MGET", tagged[0], tagged[1]) == AGAIN
    assert client("MGET", tagged[1], tagged[2]) == Error(b"ASK %d 10.0.0.2:7002" % slot)
    refusal = client("CLUSTER", "SETSLOT", slot, "NODE", OTHER)
    assert isinstance(refusal, Error)
    assert b"while I still hold keys" in refusal.text
    client("DEL", tagged[0])
    assert client("CLUSTER", "SETSLOT", slot, "NODE", OTHER) == OK
    assert not node.state.migrating
    assert client("GET", tagged[0]) == moved(MINE)


def test_a_key_that_expires_in_a_redirection_is_logged(
    node: LocalNode, client: LocalClient
) -> None:
    client("SET", MINE, "here", "PX", 1)
    assert client("CLUSTER", "SETSLOT", key_slot(MINE.encode()), "MIGRATING", OTHER) == OK
    log = follow_log(node)
    assert isinstance(node.clock, FakeClock)
    node.clock.sleep(0.01)
    node.engine.refresh()
    assert client("GET", MINE) == Error(b"ASK %d 10.0.0.2:7002" % key_slot(MINE.encode()))
    assert [b"DEL", MINE.encode()] in read_log(log)


def test_asking_holds_for_all_scripts_of_a_transaction(client: LocalClient) -> None:
    assert client("CLUSTER", "SETSLOT", key_slot(THEIRS.encode()), "IMPORTING", OTHER) == OK
    client("ASKING")
    client("MULTI")
    for _ in range(2):
        assert client("EVAL", "return redis.call('INCR', KEYS[1])", 1, THEIRS) == QUEUED
    assert client("EXEC") == [1, 2]
    assert client("GET", THEIRS) == moved(THEIRS)


@pytest.mark.parametrize("way", ["alone", "in a script", "beside a script"])
@pytest.mark.parametrize("name", ["peek", "evaluate"])
def test_asking_does_not_cover_the_undeclared_keys_of_a_module(
    node: LocalNode, client: LocalClient, name: str, way: str
) -> None:
    def peek(ctx: Context, undeclared: bytes) -> object:
        return ctx.call("GET", undeclared)

    module = Module("demo")
    module.command(name)(peek)
    find_component(node.engine.components, Modules).load(module, module.name)
    assert client("CLUSTER", "SETSLOT", key_slot(THEIRS.encode()), "IMPORTING", OTHER) == OK
    client("ASKING")
    if way == "alone":
        reply = client(name, THEIRS)
    elif way == "in a script":
        reply = client("EVAL", "return redis.pcall(unpack(ARGV))", 0, name, THEIRS)
    else:
        for words in (["MULTI"], ["EVAL", "return 1", "0"], [name, THEIRS]):
            client(*words)
        replies = client("EXEC")
        assert isinstance(replies, list)
        reply = replies[1]
    # The key may still be at the slot's owner, so null would be wrong.
    assert isinstance(reply, Error)
    assert reply.text.endswith(moved(THEIRS).text)
    assert client("GET", THEIRS) == moved(THEIRS)


def test_importing_slot_is_served_only_after_asking(node: LocalNode, client: LocalClient) -> None:
    slot = key_slot(THEIRS.encode())
    first, second = f"{{{THEIRS}}}1", f"{{{THEIRS}}}2"
    assert client("CLUSTER", "SETSLOT", slot, "IMPORTING", OTHER) == OK
    assert client("SET", first, "1") == moved(THEIRS)
    client("ASKING")
    assert client("SET", first, "1") == OK
    # ASKING holds for one command.
    assert client("GET", first) == moved(THEIRS)
    client("ASKING")
    assert client("MGET", first, second) == AGAIN
    # Or for one transaction.
    client("ASKING")
    client("MULTI")
    assert client("SET", first, "1") == QUEUED
    assert client("EXEC") == [OK]
    assert client("GET", first) == moved(THEIRS)
    assert client("CLUSTER", "SETSLOT", slot, "NODE", node.state.myself.name) == OK
    assert client("GET", first) == b"1"
    assert node.state.myself.config_epoch == node.state.current_epoch > 0


def test_a_cluster_that_is_down(node: LocalNode, client: LocalClient) -> None:
    node.state.unassign(8191)
    node.state.up = False
    lost = next(f"{i}" for i in range(100_000) if key_slot(f"{i}".encode()) == 8191)
    assert client("GET", lost) == Error(b"CLUSTERDOWN Hash slot not served")
    assert client("GET", MINE) == DOWN
    assert client("PING") != DOWN
    client("CONFIG", "SET", "cluster-allow-reads-when-down", "yes")
    assert client("GET", MINE) == NULL_BULK
    assert client("SET", MINE, "1") == Error(
        b"CLUSTERDOWN The cluster is down and only accepts read commands"
    )
    assert client("SPUBLISH", MINE, "message") == 0
    client("CONFIG", "SET", "cluster-allow-pubsubshard-when-down", "no")
    assert client("SPUBLISH", MINE, "message") == DOWN


def test_replicas(node: LocalNode, client: LocalClient) -> None:
    state = node.state
    state.unassign_all(state.myself)
    for slot in range(8192):
        state.assign(slot, node.other)
    state.set_master(state.myself, node.other)
    assert client("GET", MINE) == moved(MINE)
    assert client("READONLY") == OK
    assert client("GET", MINE) == NULL_BULK
    assert client("SET", MINE, "1") == moved(MINE)
    client("MULTI")
    assert client("GET", MINE) == QUEUED
    assert client("EXEC") == [NULL_BULK]
    assert client("READWRITE") == OK
    assert client("GET", MINE) == moved(MINE)


def test_blocked_client_gets_moved_when_its_slot_moves(
    node: LocalNode, client: LocalClient
) -> None:
    waiting = node.connect()
    waiting.send("BLPOP", MINE, 0)
    slot = key_slot(MINE.encode())
    assert client("CLUSTER", "SETSLOT", slot, "NODE", OTHER) == OK
    node.cluster.redirector.redirect_waiting()
    assert waiting.read() == moved(MINE)


@pytest.mark.parametrize("reads", ["yes", "no"])
def test_blocked_client_gets_clusterdown_when_the_cluster_is_down(
    node: LocalNode, client: LocalClient, reads: str
) -> None:
    """Even if reads are allowed: no write could serve the blocked client."""
    client("CONFIG", "SET", "cluster-allow-reads-when-down", reads)
    waiting = node.connect()
    waiting.send("BLPOP", MINE, 0)
    node.state.up = False
    node.state.move(1 << key_slot(MINE.encode()), node.other)
    node.cluster.redirector.redirect_waiting()
    assert waiting.read() == DOWN


def test_shard_channels_end_with_their_slot(node: LocalNode, client: LocalClient) -> None:
    listener = node.connect()
    listener.send("SSUBSCRIBE", MINE)
    assert listener.read() == [b"ssubscribe", MINE.encode(), 1]
    assert client("SSUBSCRIBE", THEIRS) == moved(THEIRS)
    assert client("SPUBLISH", MINE, "hello") == 1
    assert listener.read() == [b"smessage", MINE.encode(), b"hello"]
    client("CLUSTER", "SETSLOT", key_slot(MINE.encode()), "NODE", OTHER)
    node.cluster.settle()
    assert listener.read() == [b"sunsubscribe", MINE.encode(), 0]


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("SELECT 1", b"ERR SELECT is not allowed in cluster mode"),
        (f"MOVE {MINE} 1", b"ERR MOVE is not allowed in cluster mode"),
        ("SWAPDB 0 1", b"ERR SWAPDB is not allowed in cluster mode"),
        ("REPLICAOF NO ONE", b"ERR REPLICAOF not allowed in cluster mode."),
        (f"SORT {MINE} BY weight_*", FOREIGN % b"BY"),
        (f"SORT {MINE} GET data_*", FOREIGN % b"GET"),
        (
            f"COPY {MINE} {{{MINE}}}2 DB 1",
            b"ERR Copying to another database is not allowed in cluster mode",
        ),
    ],
)
def test_commands_unsupported_in_cluster_mode_are_refused(
    client: LocalClient, words: str, text: bytes
) -> None:
    assert client(*words.split()) == Error(text)


def test_select_0_sort_and_copy_work_in_cluster_mode(client: LocalClient) -> None:
    client("RPUSH", MINE, "2", "1")
    assert client("SELECT", 0) == OK
    assert client("SORT", MINE, "BY", "nosort") == [b"2", b"1"]
    assert client("COPY", MINE, f"{{{MINE}}}2", "DB", "0") == 1


def test_cluster_commands_fail_without_cluster_mode() -> None:
    with LocalServer() as local:
        disabled: Reply = Error(b"ERR This instance has cluster support disabled")
        client = local.connect()
        for words in ("CLUSTER INFO", "CLUSTER NODES", "CLUSTER HELP", "ASKING", "READONLY"):
            assert client(*words.split()) == disabled
        assert local.info("cluster")["cluster_enabled"] == "0"


def test_failed_slot_owner_takes_the_cluster_down(node: LocalNode) -> None:
    machine = node.cluster.machine
    node.other.flags |= FAIL | MIGRATE_TO
    machine.now = node.cluster.now() + 10_000
    machine.health.update_cluster_state()
    machine.health.update_cluster_state()
    assert not node.state.up


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("get", FIRST),
        ("set", FIRST),  # although a key finder determines its flags
        ("del", EACH),
        ("mget", EACH),
        ("mset", PAIRS),
        ("blpop", SPECIFIED),
        ("sort", PATTERNS),
        ("ping", NO_KEYS),
    ],
)
def test_commands_are_classified_by_key_layout(node: LocalNode, name: str, kind: int) -> None:
    assert find_kind(node.engine.table.commands[name.encode()]) == kind


@pytest.mark.parametrize(
    ("flags", "ok", "suspect", "failed"),
    [
        (0, 16384, 0, 0),
        (PFAIL, 8192, 8192, 0),
        (FAIL, 8192, 0, 8192),
        (FAIL | PFAIL, 8192, 0, 8192),
    ],
)
def test_cluster_info_counts_the_slots_of_nodes_that_fail(
    node: LocalNode, client: LocalClient, flags: int, ok: int, suspect: int, failed: int
) -> None:
    node.other.flags |= flags
    text = client("CLUSTER", "INFO")
    assert isinstance(text, bytes)
    fields = dict(line.split(":") for line in text.decode().splitlines())
    assert fields["cluster_slots_assigned"] == "16384"
    assert fields["cluster_slots_ok"] == str(ok)
    assert fields["cluster_slots_pfail"] == str(suspect)
    assert fields["cluster_slots_fail"] == str(failed)


# Networks.


def test_each_client_is_redirected_to_an_address_of_its_network(node: LocalNode) -> None:
    """Also by EXEC, by a script, and while it is blocked."""
    announced = parse_addresses("for=10.0.0.0/8,10.0.0.2,7002;for=0.0.0.0/0,out.example,9002,9003")
    node.state.set_client_addresses(node.other, announced)
    near, far = node.connect(), node.connect()
    near.session.socket.address, far.session.socket.address = b"10.1.2.3:50000", b"192.0.2.9:50000"
    slot = key_slot(THEIRS.encode())
    for client, host in ((near, b"10.0.0.2:7002"), (far, b"out.example:9002")):
        there = Error(b"MOVED %d %b" % (slot, host))
        assert client("GET", THEIRS) == there
        assert client("EVAL", "return 1", 1, THEIRS) == there
        ip, port = host.decode().split(":")
        assert f" {host.decode()}@17002" in render(client("CLUSTER", "NODES"))
        assert f"['{ip}', {port}, '{OTHER}'" in render(client("CLUSTER", "SLOTS"))
        mine = node.state.myself
        node.state.migrating[key_slot(MINE.encode())] = node.other
        assert client("GET", MINE) == Error(b"ASK %d %b" % (key_slot(MINE.encode()), host))
        node.state.migrating.clear()
        queueing = node.connect()
        queueing.session.socket.address = client.session.socket.address
        queueing("MULTI")
        queueing("GET", MINE)
        client.send("BLPOP", MINE, 0)
        node.state.move(1 << key_slot(MINE.encode()), node.other)
        node.cluster.redirector.redirect_waiting()
        gone = Error(b"MOVED %d %b" % (key_slot(MINE.encode()), host))
        assert client.read() == queueing("EXEC") == gone
        node.state.move(1 << key_slot(MINE.encode()), mine)
    far.session.socket.is_tls = True
    assert far("GET", THEIRS) == Error(b"MOVED %d out.example:9003" % slot)


def test_config_set_changes_the_announced_client_address(
    node: LocalNode, client: LocalClient
) -> None:
    name = "cluster-announce-for"
    for value, address in {
        "0.0.0.0/0 out.example 9001": " out.example:9001@",
        "10.0.0.0/8 out.example 9001": " :6379@",
        "": " :6379@",
    }.items():
        assert client("CONFIG", "SET", name, value) == OK
        assert address in render(client("CLUSTER", "NODES")), value
    assert client("CONFIG", "SET", "cluster-announce-client-ipv4", "192.0.2.1") == OK
    assert client("CONFIG", "SET", "cluster-announce-client-port", "9") == OK
    assert " 192.0.2.1:9@" in render(client("CLUSTER", "NODES"))
    refusal = client("CONFIG", "SET", name, "0.0.0.0/0 out.example")
    assert refusal == Error(
        b"ERR CONFIG SET failed (possibly related to argument 'cluster-announce-for') - expected "
        b"CIDR ENDPOINT PORT [TLS-PORT], such as '192.168.0.0/16 203.0.113.5 7001'"
    )
