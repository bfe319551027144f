"""Controls the background snapshots of a node whose tasks do not run, and checks their output."""

from __future__ import annotations

from sentrio.node.disk.queue import ProcedureQueue
from sentrio.node.engine.component import find_component
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.persistence.aof_schedule import AofSchedule
from sentrio.node.persistence.loading import check_end
from sentrio.node.persistence.snapshots import Snapshots
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.dialects import FOR_ANY
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.rdb.writer import RdbWriter
from sentrio.node.snapshot.key_writer import KeyWriter
from sentrio.node.snapshot.limits import SnapshotLimits
from sentrio.node.snapshot.scheduler import SnapshotScheduler
from sentrio.node.snapshot.snapshot import KeyspaceSnapshot
from sentrio.node.snapshot.walks import TableWalk
from sentrio.node.structures.module_value import ModuleValue


class HeldQueue(ProcedureQueue):
    """A queue whose procedures run only when it is drained."""

    def start(self, procedure):
        self._procedures.append(procedure)


class HeldSnapshots:
    """Makes BGSAVE and rewrites stop after their cut, until :meth:`settle` is called."""

    def __init__(self, server):
        parts = server.engine.components
        self.scheduler = find_component(parts, SnapshotScheduler)
        self._queues = HeldQueue(server.disk), HeldQueue(server.disk)
        find_component(parts, Snapshots)._queue = self._queues[0]
        find_component(parts, AofSchedule)._rewrites._writes = self._queues[1]

    def settle(self):
        """Let the snapshots run to their end."""
        for queue in self._queues:
            queue.drain()

    def fail(self):
        """Make the running snapshot fail."""
        self.scheduler.job.fail("the test has ended it")

    def cancel(self):
        """Cancel the running snapshot, if any, and let it clean up."""
        self.scheduler.cancel(self.scheduler.kind)
        self.settle()


def encode_all(keyspace, encoder):
    """Return a snapshot of data that do not change."""
    limits = SnapshotLimits()
    walk = TableWalk(encoder, limits, 0, False)
    snapshot = KeyspaceSnapshot(keyspace, keyspace.databases, encoder, walk, limits, False)
    while not snapshot.is_complete:
        snapshot.step()
        assert snapshot.fault is None
    output = snapshot.read(snapshot.unread) if snapshot.unread else b""
    snapshot.close()
    return output


def _list_rows(keyspace, slots):
    keyspace.hide_uncommitted()
    for db in keyspace.databases:
        for key, value, deadline, _ in db.rows():
            if not db.is_hidden(key) if slots is None else slots >> key_slot(key) & 1:
                yield db.index, key, value, deadline


def dump_rdb(keyspace):
    """Return what :func:`describe_rdb` must find in a snapshot whose cut is now."""
    parts = []
    writer = RdbWriter(keyspace.types.codecs, parts.append, False, True)
    writer.begin({})
    for db, key, value, deadline in _list_rows(keyspace, None):
        writer.switch(db)
        writer.entry(key, value, deadline, None, None)
    writer.end()
    return describe_rdb(keyspace, b"".join(parts))


def describe_rdb(keyspace, file):
    """Return the value and the deadline of each key in an RDB file, by database and name."""
    codecs = keyspace.types.codecs
    reader = RdbReader(codecs, keyspace.limits)
    found = {}
    for record in reader.feed(file):
        value, codec = record.value, codecs.of(record.value)
        assert (record.db, record.key) not in found, f"{record.key} is saved twice"
        encoded = b"".join(codec.encode(value, codec.choose_type(value, FOR_ANY), False))
        # A module may save the elements of a Python set, in any order.
        content = sorted(encoded) if isinstance(value, ModuleValue) else encoded
        found[record.db, record.key] = content, record.deadline
    check_end(reader)
    return found


def dump_commands(keyspace, slots=None):
    """Like :func:`dump_rdb`, for commands. ``slots`` is a bit mask of cluster slots."""
    parts = []
    writer = KeyWriter(keyspace.types, parts.append)
    for db, key, value, deadline in _list_rows(keyspace, slots):
        parts.append(b"*2\r\n$6\r\nSELECT\r\n$%d\r\n%d\r\n" % (len(str(db)), db))
        writer.entry(key, value, deadline)
    return describe_commands(b"".join(parts))


def describe_commands(file):
    """Return the requests for each key in a normal form, by database and name."""
    parser = AofParser(len(file))
    found, db = {}, None
    for name, *words in parser.feed(file):
        if name == b"SELECT":
            db = int(words[0])
        elif name == b"MSET":
            for key, value in zip(words[::2], words[1::2], strict=True):
                found.setdefault((db, key), []).append([b"SET", value])
        elif name not in (b"ECHO", b"FUNCTION"):
            requests = found.setdefault((db, words.pop(name == b"XGROUP")), [])
            if name == b"ZADD":
                words[::2] = map(float, words[::2])
            if name == b"SET" and len(words) == 3:
                requests += [b"SET", words[0]], [b"PEXPIREAT", words[2]]
            else:
                requests.append([name, *words])
    assert parser.offset == len(file)
    return {key: _sort_integer_set(requests) for key, requests in found.items()}


def _sort_integer_set(requests):
    """Join and sort the SADDs of a set of integers, as the server that receives them does.

    The C code writes such a set in the order of insertion, and Python in ascending order.
    """
    members = [word for name, *words in requests if name == b"SADD" for word in words]
    if not members or not all(word.removeprefix(b"-").isdigit() for word in members):
        return requests
    return [[b"SADD", *sorted(members)], *(each for each in requests if each[0] != b"SADD")]
