"""Redis and Valkey replicate transactions over several slots, and load files that have them."""

from __future__ import annotations

import shutil
from collections.abc import Callable

import pytest

from sentrio.cluster.transactions.protocol import messages
from sentrio.cluster.transactions.shard.transfers import WHOLE
from sentrio.node.keyspace.keyspace import STAGED_PREFIX
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import ServerProcess, wait_until
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.support.clients.coordinator import make_prepare
from tests.support.clients.wire import Client
from tests.support.deployments.clusters import make_managed_cluster

FindCommand = Callable[[], list[str]]

SWAP = """
local one, other = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])
redis.call('SET', KEYS[1], other)
redis.call('SET', KEYS[2], one)
"""
LONG_LIST = [b"%d" % number for number in range(1_000)]
LONG_TEXT = b"".join(LONG_LIST)
# {b} and {c} are in the first shard, and {a} is in the second.
REQUESTS: list[tuple[bytes | str | int, ...]] = [
    ("MSET", "{b}one", 1, "{c}two", 2, "{a}three", 3),
    ("MSET", "{a}four", 4, "{b}five", 5),
    ("EVAL", SWAP, 2, "{b}one", "{a}three"),
    ("RPUSH", "{a}list", "x", "y"),
    ("LMOVE", "{a}list", "{b}list", "LEFT", "RIGHT"),
    ("SADD", "{a}set", 1, 2),
    ("SUNIONSTORE", "{c}set", "{a}set", "{b}none"),
    ("RENAME", "{b}five", "{c}five"),
    ("RENAME", "{a}four", "{b}four"),
    # These values move in chunks.
    ("RPUSH", "{a}long", *LONG_LIST),
    ("EXPIRE", "{a}long", 10_000),
    ("RENAME", "{a}long", "{b}long"),
    ("SET", "{a}text", LONG_TEXT),
    ("COPY", "{a}text", "{c}text"),
    # These run at one node, and are logged with keys in several slots.
    ("MSET", "{b}six", 6, "{c}seven", 7, "{c}eight", 8),
    ("DEL", "{c}seven", "{b}six"),
    ("EVAL", "redis.call('RENAME', KEYS[1], '{b}eight')", 1, "{c}eight"),
    ("SMOVE", "{c}set", "{b}set", 2),
    ("SUNIONSTORE", "{c}set", "{b}set", "{c}set"),
    ("DEL", "{b}set"),
]
DATA = {
    b"{b}one": b"3",
    b"{c}two": b"2",
    b"{b}four": b"4",
    b"{c}five": b"5",
    b"{b}eight": b"8",
    b"{b}list": [b"x"],
    b"{c}set": [b"1", b"2"],
    b"{b}long": LONG_LIST,
    b"{c}text": LONG_TEXT,
}


def read_data(server: ServerProcess) -> dict[bytes, object]:
    with server.client(single_connection_client=True, protocol=2) as client:
        readers = {b"list": lambda key: client.lrange(key, 0, -1), b"string": client.get}
        readers[b"set"] = lambda key: sorted(client.smembers(key))
        return {key: readers[client.type(key)](key) for key in client.scan_iter()}


def check_files(master: ServerProcess, command: list[str], name: str, *directives: str) -> None:
    """Start a real server with a copy of the master's file or folder."""
    server = ServerProcess(command, *directives)
    copy = shutil.copytree if (master.folder / name).is_dir() else shutil.copy
    copy(master.folder / name, server.folder / name)
    with server:
        assert read_data(server) == DATA


@pytest.mark.long
@pytest.mark.parametrize("find_command", [require_oracle, require_newest, require_valkey])
def test_a_real_server_has_what_is_committed_and_nothing_that_is_prepared(
    find_command: FindCommand,
) -> None:
    command = find_command()
    with (
        make_managed_cluster(2, "--appendonly", "yes", "--appendfsync", "always") as cluster,
        ServerProcess(command, "--replicaof", cluster[0].ip, str(cluster[0].port)) as replica,
    ):
        master, other = cluster.form(2).nodes
        replica.wait_until_synchronized()
        for node in (master, other):
            node.call("CONFIG", "SET", "cluster-transaction-chunk-size", 512)
        for request in REQUESTS:
            cluster.router.call(*request)

        # This stays prepared as long as the other shard does not answer.
        master.call("CONFIG", "SET", "masteruser", "unknown", "masterauth", "to the other shard")
        with Client(master) as link:
            prepare = make_prepare(link, b"t", [b"SET", b"{b}one", b"in place"], b"{a}")
        name = STAGED_PREFIX + b"{b}"
        chunk = WHOLE + encode_request([b"RPUSH", name, b"staged"])
        messages.add_step(prepare, messages.STAGE, [b"0", chunk, name, b"0"])
        messages.add_step(prepare, messages.GIVE, [b"{b}new", messages.RECEIVED + b"0:" + name])
        messages.add_step(prepare, messages.ADOPT, [b"{b}new", b"0"])
        messages.add_step(prepare, messages.DEFER, [b"SET", b"{b}one", b"prepared"])
        master.call(*prepare)
        wait_until(lambda: read_data(replica) == DATA, "the replica's data")

        check_files(master, command, "appendonlydir", "--appendonly", "yes")
        for preamble in ("yes", "no"):
            master.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble)
            master.call("BGREWRITEAOF")
            wait_until(
                lambda: int(master.info("persistence")["aof_rewrite_in_progress"]) == 0, "a rewrite"
            )
            check_files(master, command, "appendonlydir", "--appendonly", "yes")
        master.call("CONFIG", "SET", "rdbcompression", "no")
        master.call("SAVE")
        assert b"prepared" in (master.folder / "dump.rdb").read_bytes()
        check_files(master, command, "dump.rdb")

        replica.kill()
        (replica.folder / "dump.rdb").unlink(missing_ok=True)
        replica.start()
        replica.wait_until_synchronized()
        assert int(master.info("cluster")["cluster_transactions_prepared"]) == 1
        assert read_data(replica) == DATA

        slots = [key_slot(b"{b}")]
        master.call(*messages.make_request(b"t", messages.MORE, {}, messages.COMMIT, slots, True))
        committed = DATA | {b"{b}one": b"prepared", b"{b}new": [b"staged"]}
        wait_until(lambda: read_data(replica) == committed, "the commit")
