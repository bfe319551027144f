"""Distinguishes damaged data files from incomplete files and from files of other programs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from sentrio.node.disk.files import WRITE_SIZE, Files
from sentrio.node.persistence.aof_checksums import HEADER, AofFormatError, AofVerifier
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.envelope import Envelope
from sentrio.node.rdb.format import ENVELOPE_MAGIC, RdbError
from sentrio.node.server.server import LoadFailed
from sentrio.node.system.escaping import escape_text

MAX_REASON_LENGTH: Final = 200
MAX_BATCH_HEADER_BYTES: Final = 64
SELECT: Final = b"*2\r\n$6\r\nSELECT\r\n"


class DamagedFile(LoadFailed):
    """A data file is missing or corrupt. The exception's message is one printable line.

    ``lost_bytes`` is the size of the logged changes from ``offset`` on, including the changes in
    later files. It is None if no data at all can be used.
    """

    def __init__(self, path: str, offset: int, reason: str, lost_bytes: int | None = None) -> None:
        loss = "all data of this node"
        if lost_bytes is not None:
            loss = f"all changes that this node has logged from there on ({lost_bytes} bytes known)"
        text = f"{path} is damaged at offset {offset}: {reason[:MAX_REASON_LENGTH]}"
        finding = escape_text(text)
        consequence = f"Without another copy, that loses {loss}."
        super().__init__(f"{finding}. {consequence}")
        self.finding = finding
        self.consequence = consequence
        self.loses_all = lost_bytes is None


class OutdatedLog(DamagedFile):
    """The log in ``folder`` is intact, but lacks writes that no snapshot is known to have."""

    def __init__(self, folder: str, snapshot: str) -> None:
        super().__init__(folder, 0, "", 0)
        self.finding = f"{folder} is outdated: it lacks writes from a time with `appendonly no`"
        self.consequence = (
            f"Without another copy, these are lost. To start from {snapshot} instead, or empty if "
            "there is no such file, remove that folder."
        )
        self.args = (f"{self.finding}. {self.consequence}",)


def _read_from(files: Files, path: str, offset: int) -> Iterator[bytes]:
    descriptor = files.open(path)
    try:
        while data := files.read(descriptor, WRITE_SIZE):
            if offset < len(data):
                yield data[offset:]
            offset = max(0, offset - len(data))
    finally:
        files.close(descriptor)


def is_intact_snapshot(files: Files, path: str) -> bool:
    """Return whether a file ends with a valid checksum, as an intact RDB file does.

    If such a file cannot be loaded, the cause is not damage, but a missing module, a setting or the
    file's version.
    """
    crc = 0
    end = b""
    try:
        if _peek(files, path, 0).startswith(ENVELOPE_MAGIC):
            return _is_intact_envelope(files, path)
        for data in _read_from(files, path, 0):
            data = end + data
            crc, end = crc64(data[:-8], crc), data[-8:]
    except OSError:
        return False
    return crc != 0 and crc == int.from_bytes(end, "little")


def _is_intact_envelope(files: Files, path: str) -> bool:
    envelope = Envelope()
    with suppress(ValueError, RdbError):
        for data in _read_from(files, path, 0):
            envelope.feed(data)
            if envelope.finished:
                return True
    return False


def has_zero_tail(files: Files, path: str, offset: int) -> bool:
    """Return whether a file ends with zeros, either from ``offset`` on or after a partial entry.

    The partial entry is an incomplete batch or a command that begins at ``offset``. A power failure
    leaves such a tail if the file's length has reached the disk before its content. Raises OSError.
    """
    verifier = AofVerifier(offset)
    zeros = 0
    try:
        for data in _read_from(files, path, offset):
            if content := data.rstrip(b"\0"):
                for at in range(0, zeros, WRITE_SIZE):
                    verifier.feed(bytes(min(WRITE_SIZE, zeros - at)))
                verifier.feed(content)
                zeros = 0
            zeros += len(data) - len(content)
    except AofFormatError:
        return False
    return zeros > 0 and verifier.verified == offset


def measure_cut_batch(files: Files, path: str, offset: int, total: int) -> int:
    """Return the size of the #CRC header at ``offset`` if another program truncated its batch.

    Otherwise return 0. Redis and redis-check-aof truncate a file after a command, and Redis may
    then append more commands. So only whole commands follow such a header, up to the file's length
    ``total``. Raises OSError.
    """
    header = HEADER.match(_peek(files, path, offset))
    if header is None:
        return 0
    start = offset + header.end()
    end = start + int(header[1])
    if end == total or _peek(files, path, end).startswith(SELECT):
        return 0  # the batch has its full length
    parser = AofParser(total, start)
    try:
        for data in _read_from(files, path, start):
            parser.feed(data)
            if parser.batches or parser.is_truncated:
                return 0
        parser.finish()
    except AofFormatError:
        return 0
    return header.end() if parser.offset == total and not parser.batches else 0


def _peek(files: Files, path: str, offset: int) -> bytes:
    found = b""
    for data in _read_from(files, path, offset):
        found += data[:MAX_BATCH_HEADER_BYTES]
        if len(found) >= MAX_BATCH_HEADER_BYTES:
            break
    return found
