"""The RDB reader, with and without the loader of the C key table."""

from __future__ import annotations

from sentrio.node.rdb.output import encode_string
from sentrio.node.structures.collection import Limits
from tests.fuzz import MAX_INPUT_BYTES
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.rdb_loading import NOW, load_both_ways, save
from tests.support.samples import rdb_files


def check(data: bytes) -> None:
    """Load records. The first byte of ``data`` decides the size of the chunks of the file."""
    if data:
        # No checksum: the fuzzer would not get past it.
        file = rdb_files.file(12, rdb_files.SELECT_0, data[1:], checksum=False)
        alone, helped = load_both_ways(file, Limits(), 8 * data[0] + 7)
        assert helped == alone


def make_seeds() -> list[bytes]:
    """Return a record of each type as this server writes it, and of the older encodings."""
    records = [
        rdb_files.entry(kind, key, body[:MAX_INPUT_BYTES])
        for key, kind, body in rdb_files.old_values()
    ]
    records.append(b"\0" + encode_string(b"compressed", False) + encode_string(b"ab" * 99, True))
    for commands in (
        [f"SET key 12345 PXAT {NOW * 2}"],
        ["RPUSH key a 1 -70000 text"],
        ["SADD key 1 2 70000"],
        ["SADD key a b 3"],
        ["ZADD key 1 a 2.5 b inf c"],
        [f"ZADD key 1 {'a' * 70}"],
        ["HSET key a 1 b text"],
        ["HSET key a 1 b 2", f"HPEXPIREAT key {NOW * 2} FIELDS 1 a"],
        ["XADD key 1-1 a b", "XGROUP CREATE key g 0", "XREADGROUP GROUP g c STREAMS key >"],
    ):
        with LocalServer() as server:
            client = server.connect()
            for command in commands:
                client(*command.split())
            records.append(save(server.keyspace, "allkeys-lru")[9:-9])  # without head and end
    return [b"\xff" + record for record in records]
