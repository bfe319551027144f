"""The protocol of a MIGRATE: the requests to the target, and the interpretation of its replies.

A transfer does no I/O. On each connection it starts again (:meth:`KeyTransfer.begin`) and pipelines
its requests: AUTH if there is a password, SELECT if the connection is in another database, then a
RESTORE for each key. :meth:`KeyTransfer.next_batch` returns the next batch to send.
:meth:`KeyTransfer.receive` takes the replies, which arrive in the order of the requests.

- A key is serialized when it is about to be sent. Keys that have been deleted or have expired by
  then are skipped.
- A large value is serialized in steps, and clients are served between them. The caller must ensure
  that nothing modifies the value until it is complete. If the key is deleted or gets another value,
  its serialization stops.
- Payloads are not compressed: each is read only once, and LZF would cost more than the transfer.
- Redis and Valkey have different payloads for hashes with fields that expire, and refuse each
  other's. If the target refuses the first such payload, that key and all later ones are sent in the
  other format.
- A key counts as moved if its RESTORE has succeeded, and AUTH and SELECT as well. The client
  receives the target's first error.

(``migrateCommand`` in Redis's cluster.c.)
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sentrio.node.client.errors import InvalidReply
from sentrio.node.client.lines import LineReader
from sentrio.node.keyspace.database import EVENT_GENERIC, Database
from sentrio.node.protocol.resp import encode_request
from sentrio.node.rdb.dialects import FOR_ANY, FOR_VALKEY_9_0
from sentrio.node.rdb.format import HASH_METADATA, VALKEY_HASH
from sentrio.node.rdb.payload import dump, dump_chunks
from sentrio.node.structures.collection import Collection, Value
from sentrio.node.structures.compressed_string import CompressedString
from sentrio.node.structures.module_value import ModuleValue

# The approximate size of one batch of requests.
BATCH_BYTES: Final = 64 * 1024
# Collections with more elements than this, and strings and modules' values above BATCH_BYTES, are
# serialized in steps, between which clients are served.
MAX_INLINE_ELEMENTS: Final = 512
# The number of chunks of a large value that are serialized in one step. A chunk has a few hundred
# elements.
CHUNKS_PER_STEP: Final = 4
# The errors with which Redis and Valkey reject each other's payloads. The second occurs if Valkey's
# `rdb-version-check` is "relaxed".
PAYLOAD_ERRORS: Final = (b"-ERR DUMP payload version", b"-ERR Bad data format")
# The longest valid reply in bytes. All replies are single lines.
MAX_LINE_BYTES: Final = 64 * 1024


def find_existing(db: Database, names: list[bytes]) -> list[bytes]:
    """Return the keys that exist."""
    return [name for name in names if db.view(name) is not None]


def _is_same(stored: Value | None, sent: Value) -> bool:
    """Return whether a key still has the value that was sent. Strings are compared by value."""
    return stored is sent or (isinstance(stored, bytes | CompressedString) and stored == sent)


def _is_large(value: Value) -> bool:
    """Return whether a value is to be serialized in steps."""
    if isinstance(value, ModuleValue):
        return value.memory > BATCH_BYTES
    return len(value) > (MAX_INLINE_ELEMENTS if isinstance(value, Collection) else BATCH_BYTES)


class SentKey:
    """A key whose RESTORE has been sent, the value that was sent, and its RDB type."""

    __slots__ = ("key", "value", "rdb_type")

    def __init__(self, key: bytes, value: Value, rdb_type: int) -> None:
        self.key = key
        self.value = value
        self.rdb_type = rdb_type


class KeyTransfer:
    """The transfer of ``keys`` from ``db`` to the database ``target_db`` of another server.

    ``asking`` selects RESTORE-ASKING, for a target that imports the keys' slot. ``moved`` lists the
    keys that the target has confirmed. ``error`` is the target's first error, without the minus
    sign. If ``valkey`` is true, hashes with expiring fields are sent in Valkey's format.
    """

    __slots__ = (
        "db",
        "keys",
        "target_db",
        "credentials",
        "client_name",
        "is_uncertain",
        "error",
        "valkey",
        "moved",
        "answered",
        "in_flight",
        "_command",
        "_tail",
        "_queue",
        "_at",
        "_retry_keys",
        "_format_switched",
        "_pending",
        "_preamble",
        "_preamble_left",
        "_denied",
        "_received",
        "_large",
        "_large_chunks",
        "_large_size",
        "_large_value",
        "_replies",
        "_input",
    )

    def __init__(
        self,
        db: Database,
        keys: list[bytes],
        target_db: int,
        *,
        credentials: list[bytes],
        replace: bool,
        asking: bool,
    ) -> None:
        self.db = db
        self.keys = keys
        self.target_db = target_db
        # The arguments of AUTH. The list is empty if no AUTH is to be sent.
        self.credentials = credentials
        self.client_name = b""  # the argument of CLIENT SETNAME; empty if none is to be sent
        self.is_uncertain = False  # the target may have keys that it has not confirmed
        # The constant beginning and end of a RESTORE request.
        words = 5 if replace else 4
        name = b"RESTORE-ASKING" if asking else b"RESTORE"
        self._command = b"*%d\r\n$%d\r\n%b\r\n" % (words, len(name), name)
        self._tail = b"\r\n$7\r\nREPLACE\r\n" if replace else b"\r\n"
        self.begin(-1)

    def begin(self, selected: int, valkey: bool = False) -> None:
        """Start from the first key, on a connection whose current database is ``selected``.

        ``selected`` is -1 if the database is unknown. ``valkey`` is true if an earlier transfer on
        this connection found that the target reads Valkey's payload format.
        """
        self.error: bytes | None = None
        self.valkey = valkey
        self._format_switched = False  # `valkey` has been toggled on this connection
        self.moved: list[SentKey] = []
        # True when the target has answered the RESTORE of any key.
        self.answered = False
        # The total size of the unanswered RESTORE requests, in bytes.
        self.in_flight = 0
        self._queue = self.keys
        self._at = 0  # position of the next key to send in `_queue`
        self._retry_keys: list[bytes] = []  # keys to resend in the other payload format
        self._preamble: list[bytes] = []  # the unsent setup requests: AUTH, CLIENT SETNAME, SELECT
        if self.credentials:
            self._preamble.append(encode_request([b"AUTH", *self.credentials]))
        if self.client_name:
            self._preamble.append(encode_request([b"CLIENT", b"SETNAME", self.client_name]))
        if selected != self.target_db:
            self._preamble.append(encode_request([b"SELECT", b"%d" % self.target_db]))
        # The number of setup requests that the target has not answered yet.
        self._preamble_left = len(self._preamble)
        self._denied = False  # a setup request, such as AUTH or SELECT, has failed
        # The keys that have been sent, with the size of their requests in bytes. The first
        # ``_received`` of them have been answered.
        self._pending: list[tuple[SentKey, int]] = []
        self._received = 0
        self._large: Iterator[bytes] | None = None
        self._large_chunks: list[bytes] = []
        self._large_size = 0
        self._large_value: Value = b""
        self._input = LineReader(MAX_LINE_BYTES)  # buffers an incomplete reply

    @property
    def complete(self) -> bool:
        """True when everything has been sent and answered."""
        return self.sent and not self._preamble_left and self._received == len(self._pending)

    @property
    def sent(self) -> bool:
        """True when everything has been sent."""
        return (
            self._at == len(self._queue)
            and not self._retry_keys
            and not self._preamble
            and self._large is None
        )

    def remove_moved(self) -> list[bytes]:
        """Delete the keys that the target has confirmed, unless their value here has changed.

        Returns the deleted keys. The caller logs the deletion.
        """
        removed: list[bytes] = []
        db = self.db
        for sent in self.moved:
            key = sent.key
            if _is_same(db.stored(key), sent.value):
                db.delete(key)
                db.changed(key, None, EVENT_GENERIC, b"del")
                removed.append(key)
        return removed

    # Requests.

    def next_batch(self) -> list[bytes]:
        """Return the next chunks to send: about BATCH_BYTES of requests, or one large request.

        The result is empty while a large value is being serialized. The caller then serves clients
        and calls again.
        """
        chunks: list[bytes] = []
        if self._is_serializing_large():
            self._serialize_more(chunks)
            return chunks
        chunks.extend(self._preamble)
        self._preamble = []
        size = 0
        if self._at == len(self._queue) and self._retry_keys:
            self._queue = self._retry_keys
            self._retry_keys = []
            self._at = 0
        keys = self._queue
        while self._at < len(keys) and size < BATCH_BYTES and not self._is_serializing_large():
            key = keys[self._at]
            self._at += 1
            size += self._add_request(key, chunks)
        return [b"".join(chunks)] if chunks else chunks

    def _is_serializing_large(self) -> bool:
        """Return whether a large value is being serialized.

        Callers must not test ``_large`` directly, because mypyc assumes that an attribute found to
        be None stays None across calls.
        """
        return self._large is not None

    def _add_request(self, key: bytes, chunks: list[bytes]) -> int:
        """Append the request for a key and return its size, or start serializing a large value."""
        value = self.db.stored(key)
        if value is None:
            return 0
        ttl = self._ttl(key)
        if ttl < 0:
            return 0
        codecs = self.db.keyspace.types.codecs
        if _is_large(value):
            # Expired elements are deleted even while the key is being moved, so a value with
            # expiring elements is serialized from a copy.
            frozen: Value = value
            if isinstance(value, Collection) and value.has_expiring_elements():
                frozen = value.copy()
            self._large = dump_chunks(codecs, frozen, False, self._choose_dialect(frozen))
            self._large_value = value
            return 0
        payload = dump(codecs, value, False, self._choose_dialect(value))
        request = self._head(key, ttl, len(payload)) + payload + self._tail
        chunks.append(request)
        self._add_pending(key, value, payload[0], len(request))
        return len(request)

    def _serialize_more(self, chunks: list[bytes]) -> None:
        """Serialize the next step of a large value, and append its request when it is done."""
        large = self._large
        assert large is not None
        key = self._queue[self._at - 1]
        value = self._large_value
        if not _is_same(self.db.stored(key), value):
            self._reset_large()  # the value was deleted, and may already be partly freed
            return
        parts = self._large_chunks
        for _ in range(CHUNKS_PER_STEP):
            part = next(large, None)
            if part is None:
                ttl = self._ttl(key)
                if ttl >= 0:
                    chunks.append(self._head(key, ttl, self._large_size))
                    chunks.extend(parts)
                    chunks.append(self._tail)
                    self._add_pending(key, value, parts[0][0], sum(map(len, chunks)))
                self._reset_large()
                return
            parts.append(part)
            self._large_size += len(part)

    def _reset_large(self) -> None:
        self._large = None
        self._large_chunks = []
        self._large_size = 0
        self._large_value = b""

    def _ttl(self, key: bytes) -> int:
        """Return the key's TTL in milliseconds, 0 if it does not expire, -1 if it has expired."""
        deadline = self.db.deadline(key)
        if deadline is None:
            return 0
        left = deadline - self.db.keyspace.now
        return max(left, 1) if left >= 0 else -1

    def _head(self, key: bytes, ttl: int, size: int) -> bytes:
        """Return the beginning of a key's request, up to its payload of ``size`` bytes."""
        time = b"%d" % ttl
        return self._command + b"$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n" % (
            len(key),
            key,
            len(time),
            time,
            size,
        )

    def _add_pending(self, key: bytes, value: Value, rdb_type: int, size: int) -> None:
        self._pending.append((SentKey(key, value, rdb_type), size))
        self.in_flight += size

    # Replies.

    def receive(self, data: bytes) -> None:
        """Interpret bytes from the target. Raises InvalidReply."""
        self._input.feed(data)
        while (line := self._input.read()) is not None:
            self._take_reply(line)

    def _take_reply(self, line: bytes) -> None:
        if not line:
            return
        failed = line.startswith(b"-")
        if self._preamble_left:
            self._preamble_left -= 1
            if failed:
                self._denied = True
                self._fail(line)
            return
        if self._received == len(self._pending):
            raise InvalidReply("a reply without a request")
        sent, size = self._pending[self._received]
        self._received += 1
        self.in_flight -= size
        self.answered = True
        if line.startswith(b"-UNCONFIRMED") or (self._denied and not failed):
            self.is_uncertain = True
        if not failed:
            if not self._denied:
                self.moved.append(sent)
        elif line.startswith(PAYLOAD_ERRORS) and self._should_retry_in_other_format(sent.rdb_type):
            self._retry_keys.append(sent.key)
        else:
            self._fail(line)

    def _fail(self, line: bytes) -> None:
        """Keep the target's first error."""
        if self.error is None:
            self.error = line[1:]

    def _choose_dialect(self, value: Value) -> int:
        """Return a value's dialect. A refused hash does not tell which streams a Valkey reads."""
        if self.valkey and isinstance(value, Collection) and value.has_expiring_elements():
            return FOR_VALKEY_9_0
        return FOR_ANY

    def _should_retry_in_other_format(self, rdb_type: int) -> bool:
        """Return whether to resend a refused value in the other hash format (Redis or Valkey).

        The first refusal of the current format also switches the format for all later keys.
        """
        if rdb_type not in (HASH_METADATA, VALKEY_HASH):
            return False
        if (rdb_type == VALKEY_HASH) == self.valkey and not self._format_switched:
            self.valkey = not self.valkey
            self._format_switched = True
        return (rdb_type == VALKEY_HASH) != self.valkey
