"""A block of stream entries, in the listpack layout of a Redis stream node (`t_stream.c`).

The listpack starts with a header: the live count, the deleted count, the number of fields of the
first entry, those fields, and a zero. Each stream entry then follows as::

    flags  time  sequence  [number of fields]  field value ...  number of preceding items

Times and sequence numbers are deltas from the first entry's ID. An entry with the same fields as
the first has the flag SAME_FIELDS and stores only its values. A deleted entry stays in place as a
tombstone, with the flag DELETED. Block boundaries therefore match Redis's, which matters because
they determine what an approximate XTRIM keeps.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64, mypyc_attr, u8

from sentrio.node.structures.collection import ALIGNMENT_MASK, OBJECT_BYTES
from sentrio.node.structures.listpack import (
    convert_lengths,
    find_end,
    find_start,
    read_integer,
    read_text,
    write_integer,
    write_text,
)
from sentrio.node.types.stream.entry_id import MAX_ID, MAX_UINT64

DELETED: Final = 1
SAME_FIELDS: Final = 2

FRAME_BYTES: Final = 7
"""The size of a listpack's header and terminator."""

BLOCK_BYTES: Final = 112 + 8
"""The memory of a block without its data: the object, and the stream's reference."""

LAZY_APPEND_BYTES: Final = 16384
"""Above this size, appended entries are buffered and joined on the next read.

Otherwise every append would copy the whole block. Blocks of the default size stay below this limit.
"""

UNKNOWN_COUNT: Final = 65535
"""The item count in the header of a listpack that has this many items or more."""

_MAX_SMALL_INT: Final = (1 << 62) - 1


@mypyc_attr(acyclic=True, free_list_len=1)
class StreamEntry:
    """An entry that was read from a stream. `words` alternates fields and values."""

    __slots__ = ("sequence", "time", "words")

    def __init__(self, time: int, sequence: int, words: list[bytes]) -> None:
        self.time = time
        self.sequence = sequence
        self.words = words

    @property
    def id(self) -> int:
        """The entry's ID as one number."""
        return self.time << 64 | self.sequence


def _to_signed(difference: int) -> i64:
    """Wrap the difference of two unsigned 64-bit numbers to the signed value that is stored."""
    if -_MAX_SMALL_INT <= difference <= _MAX_SMALL_INT:
        return difference
    difference &= MAX_UINT64
    return difference - (MAX_UINT64 + 1) if difference > MAX_UINT64 >> 1 else difference


def _add(base: int, difference: i64) -> int:
    """Add a stored signed difference to `base`, wrapping to an unsigned 64-bit number."""
    # Convert to `int` first. In compiled code, the sum of an `int` and an `i64` is an `i64`, which
    # could overflow.
    unbounded: int = difference
    number = base + unbounded
    return number if 0 <= number <= _MAX_SMALL_INT else number & MAX_UINT64


def measure_number(number: i64) -> i64:
    """Return the size in bytes of the listpack item that encodes a count."""
    if number < 128:
        return 2
    if number < 4096:
        return 3
    if number < 32768:
        return 4
    return 5 if number < 8388608 else 6


_NO_ENTRIES: Final[list[bytes]] = []
"""The empty append buffer that all blocks share. It must never be modified."""


@mypyc_attr(acyclic=True)
class EntryBlock:
    """A run of consecutive entries, typically a few kilobytes in size.

    `data` holds the listpack's items except for the two leading counts, which are kept in `live`
    and `dead`. `items` is the number of listpack items in `data`. The first and last entries may be
    tombstones. Their IDs are stored as 64-bit halves, because 128-bit arithmetic is slow.
    """

    __slots__ = (
        *("dead", "items", "live"),
        *("_data", "_buffered", "_last_sequence", "_last_time", "_length", "_sequence", "_time"),
    )

    def __init__(
        self, first: int, last: int, live: int, dead: int, items: int, data: bytes
    ) -> None:
        self._time = first >> 64
        self._sequence = first & MAX_UINT64
        self._last_time = last >> 64
        self._last_sequence = last & MAX_UINT64
        self.live = live
        self.dead = dead
        self.items = items
        self._data = data
        self._buffered = _NO_ENTRIES  # entries not yet joined to `_data`
        self._length = len(data)  # the length of `data`, including the buffered entries

    @property
    def first_id(self) -> int:
        """The ID of the first entry."""
        return self._time << 64 | self._sequence

    @property
    def last_id(self) -> int:
        """The ID of the last entry."""
        return self._last_time << 64 | self._last_sequence

    @property
    def data(self) -> bytes:
        """The listpack's items, except for the two leading counts."""
        if self._buffered is not _NO_ENTRIES:
            self._data = b"".join([self._data, *self._buffered])
            self._buffered = _NO_ENTRIES
        return self._data

    @property
    def size(self) -> int:
        """The size of the listpack in bytes."""
        return FRAME_BYTES + measure_number(self.live) + measure_number(self.dead) + self._length

    @property
    def memory(self) -> int:
        """The memory of the block, in bytes."""
        return BLOCK_BYTES + ((self._length + OBJECT_BYTES) & ALIGNMENT_MASK)

    def set_last_id(self, last: int) -> None:
        """Set the ID of the last entry."""
        self._last_time = last >> 64
        self._last_sequence = last & MAX_UINT64

    def copy(self) -> EntryBlock:
        """Return an independent block with the same entries."""
        return EntryBlock(self.first_id, self.last_id, self.live, self.dead, self.items, self.data)

    def pack(self, has_short_lengths: bool = False) -> bytes:
        """Return the block as a listpack, whose ambiguous backward lengths have the given form."""
        out = BytesWriter()
        data = convert_lengths(self.data, has_short_lengths)
        size: i64 = self.size + len(data) - self._length
        items: i64 = min(self.items + 2, UNKNOWN_COUNT)
        for shift in range(0, 32, 8):
            out.append(u8(size >> shift & 255))
        out.append(u8(items & 255))
        out.append(u8(items >> 8))
        write_integer(out, self.live)
        write_integer(out, self.dead)
        out.write(data)
        out.append(255)
        return out.getvalue()

    # Adding.

    def append(self, time: int, sequence: int, words: list[bytes]) -> None:
        """Append an entry with a higher ID."""
        same_fields = self._has_fields(words)
        out = BytesWriter()
        count: i64 = len(words)
        write_integer(out, SAME_FIELDS if same_fields else 0)
        write_integer(out, _to_signed(time - self._time))
        write_integer(out, _to_signed(sequence - self._sequence))
        at: i64 = 0
        items: i64 = count // 2 + 3
        if same_fields:
            while at < count:
                write_text(out, words[at + 1])
                at += 2
        else:
            write_integer(out, count // 2)
            while at < count:
                write_text(out, words[at])
                at += 1
            items += count // 2 + 1
        write_integer(out, items)
        entry = out.getvalue()
        self._length += len(entry)
        if self._length < LAZY_APPEND_BYTES:
            self._data += entry
        elif self._buffered:
            self._buffered.append(entry)
        else:
            self._buffered = [entry]
        self.items += items + 1
        self._last_time = time
        self._last_sequence = sequence
        self.live += 1

    def _has_fields(self, words: list[bytes]) -> bool:
        """Return whether the field names in `words` equal those of the block's first entry."""
        data = self._data
        count: i64 = len(words)
        if read_integer(data, 0) * 2 != count:
            return False
        at: i64 = 0
        index: i64 = 0
        while index < count:
            at = find_end(data, at)
            if read_text(data, at) != words[index]:
                return False
            index += 2
        return True

    # Navigation. A position is the byte offset of an entry in `data`.

    def fields(self) -> list[bytes]:
        """Return the fields of the first entry."""
        data = self.data
        count: i64 = read_integer(data, 0)
        at: i64 = find_end(data, 0)
        found: list[bytes] = []
        while count > 0:
            found.append(read_text(data, at))
            at = find_end(data, at)
            count -= 1
        return found

    def _first_offset(self) -> i64:
        """Return the position of the first entry."""
        data = self.data
        count: i64 = read_integer(data, 0) + 2
        at: i64 = 0
        while count > 0:
            at = find_end(data, at)
            count -= 1
        return at

    def _next_offset(self, at: i64, fields: i64) -> i64:
        """Return the position of the next entry. `fields` is the first entry's field count."""
        data = self.data
        count: i64 = fields + 1
        flags: i64 = data[at]
        at = find_end(data, find_end(data, at + 2))
        if not flags & SAME_FIELDS:
            count = read_integer(data, at) * 2 + 2
        while count > 0:
            at = find_end(data, at)
            count -= 1
        return at

    def _previous_offset(self, at: i64) -> i64:
        """Return the position of the previous entry."""
        data = self.data
        at = find_start(data, at)
        count: i64 = read_integer(data, at)
        while count > 0:
            at = find_start(data, at)
            count -= 1
        return at

    def _id_at(self, at: i64) -> int:
        """Return the ID of the entry at a position."""
        data = self.data
        time = _add(self._time, read_integer(data, at + 2))
        return time << 64 | _add(self._sequence, read_integer(data, find_end(data, at + 2)))

    def _is_before(self, at: i64, time: int, sequence: int) -> bool:
        """Return whether the entry at a position has a lower ID than the given one."""
        data = self.data
        own = _add(self._time, read_integer(data, at + 2))
        if own != time:
            return own < time
        return _add(self._sequence, read_integer(data, find_end(data, at + 2))) < sequence

    def begins_after(self, time: int, sequence: int) -> bool:
        """Return whether the first entry has a higher ID than the given one."""
        return time < self._time or (time == self._time and sequence < self._sequence)

    def _ends_before(self, time: int, sequence: int) -> bool:
        return self._last_time < time or (
            self._last_time == time and self._last_sequence < sequence
        )

    def _seek(self, time: int, sequence: int, fields: i64) -> i64:
        """Return the position of the first entry at or after an ID, or the end of the data.

        The scan starts from whichever end is probably nearer. Most readers want recent entries.
        """
        if self.begins_after(time, sequence):
            return self._first_offset()
        end: i64 = len(self.data)
        if self._ends_before(time, sequence):
            return end
        if self._time == self._last_time:
            from_start = sequence - self._sequence < self._last_sequence - sequence
        else:
            from_start = time - self._time < self._last_time - time
        if from_start:
            at: i64 = self._first_offset()
            while at < end and self._is_before(at, time, sequence):
                at = self._next_offset(at, fields)
            return at
        start: i64 = self._first_offset()
        at = end
        while at > start:
            before: i64 = self._previous_offset(at)
            if self._is_before(before, time, sequence):
                break
            at = before
        return at

    def find(self, identifier: int) -> int:
        """Return the position of a live entry, or -1."""
        fields: i64 = read_integer(self.data, 0)
        at: i64 = self._seek(identifier >> 64, identifier & MAX_UINT64, fields)
        if at < len(self.data) and self._id_at(at) == identifier:
            return -1 if self.data[at] & DELETED else at
        return -1

    # Reading.

    def entries(self) -> list[StreamEntry]:
        """Return the live entries."""
        found: list[StreamEntry] = []
        self.read(self.first_id, self.last_id, self.live, found)
        return found

    def read(self, low: int, high: int, limit: int, found: list[StreamEntry]) -> None:
        """Append the live entries from `low` to `high` to `found`, until it has `limit` entries."""
        data = self.data
        fields = self.fields()
        count: i64 = len(fields)
        at: i64 = self._seek(low >> 64, low & MAX_UINT64, count)
        end: i64 = len(data)
        if high != MAX_ID and high < self.last_id:
            high += 1
            end = self._seek(high >> 64, high & MAX_UINT64, count)
        left: i64 = limit - len(found)
        time = self._time
        sequence = self._sequence
        while at < end and left > 0:
            if data[at] & DELETED:
                at = self._next_offset(at, count)
                continue
            # An inlined `_get` that also advances to the next entry.
            same_fields = data[at] & SAME_FIELDS != 0
            at += 2
            own_time = _add(time, read_integer(data, at))
            at = find_end(data, at)
            own_sequence = _add(sequence, read_integer(data, at))
            at = find_end(data, at)
            words: list[bytes] = []
            if same_fields:
                for field in fields:
                    words.append(field)
                    words.append(read_text(data, at))
                    at = find_end(data, at)
            else:
                more: i64 = read_integer(data, at) * 2
                at = find_end(data, at)
                while more > 0:
                    words.append(read_text(data, at))
                    at = find_end(data, at)
                    more -= 1
            at = find_end(data, at)
            found.append(StreamEntry(own_time, own_sequence, words))
            left -= 1

    def read_reverse(self, low: int, high: int, limit: int, found: list[StreamEntry]) -> None:
        """Like `read`, but in descending order."""
        fields = self.fields()
        count: i64 = len(fields)
        at: i64 = len(self.data)
        if high != MAX_ID and high < self.last_id:
            high += 1
            at = self._seek(high >> 64, high & MAX_UINT64, count)
        start: i64 = self._seek(low >> 64, low & MAX_UINT64, count)
        data = self.data
        while at > start and len(found) < limit:
            at = self._previous_offset(at)
            if not data[at] & DELETED:
                found.append(self._get(at, fields))

    def _get(self, at: i64, fields: list[bytes]) -> StreamEntry:
        """Return the entry at a position."""
        data = self.data
        same_fields = data[at] & SAME_FIELDS != 0
        time = _add(self._time, read_integer(data, at + 2))
        at = find_end(data, at + 2)
        sequence = _add(self._sequence, read_integer(data, at))
        at = find_end(data, at)
        words: list[bytes] = []
        if same_fields:
            for field in fields:
                words.append(field)
                words.append(read_text(data, at))
                at = find_end(data, at)
        else:
            count: i64 = read_integer(data, at) * 2
            while count > 0:
                at = find_end(data, at)
                words.append(read_text(data, at))
                count -= 1
        return StreamEntry(time, sequence, words)

    # Deleting.

    def delete(self, at: int) -> None:
        """Mark the live entry at a position as deleted."""
        data = self.data
        self._data = data[:at] + bytes((data[at] | DELETED,)) + data[at + 1 :]
        self.live -= 1
        self.dead += 1

    def delete_first(self, limit: int, before: int) -> int:
        """Delete up to `limit` live entries with IDs below `before`. Return their number."""
        data = self.data
        fields: i64 = read_integer(data, 0)
        out = BytesWriter()
        at: i64 = self._first_offset()
        out.write(data[:at])
        deleted = 0
        time = before >> 64
        sequence = before & MAX_UINT64
        while deleted < limit and at < len(data) and self._is_before(at, time, sequence):
            end: i64 = self._next_offset(at, fields)
            if not data[at] & DELETED:
                deleted += 1
            out.append(u8(data[at] | DELETED))
            out.write(data[at + 1 : end])
            at = end
        out.write(data[at:])
        self._data = out.getvalue()
        self.live -= deleted
        self.dead += deleted
        return deleted

    def truncate_after(self, last: int) -> None:
        """Drop the entries after an ID. They must be tombstones, and an entry must remain."""
        data = self.data
        end: i64 = len(data)
        while self.last_id > last:
            self.items -= read_integer(data, find_start(data, end)) + 1
            self.dead -= 1
            end = self._previous_offset(end)
            self.set_last_id(self._id_at(self._previous_offset(end)))
        self._data = data[:end]
        self._length = end

    def live_ids(self) -> list[int]:
        """Return the IDs of the live entries."""
        data = self.data
        fields: i64 = read_integer(data, 0)
        at: i64 = self._first_offset()
        found: list[int] = []
        while at < len(data):
            if not data[at] & DELETED:
                found.append(self._id_at(at))
            at = self._next_offset(at, fields)
        return found

    def delete_all(self, identifiers: list[int]) -> None:
        """Mark live entries as deleted. `identifiers` must be in ascending order."""
        data = self.data
        fields: i64 = read_integer(data, 0)
        out = BytesWriter()
        at: i64 = self._first_offset()
        out.write(data[:at])
        count: i64 = len(identifiers)
        done: i64 = 0
        while done < count:
            end: i64 = self._next_offset(at, fields)
            flags: i64 = data[at]
            if self._id_at(at) == identifiers[done]:
                flags |= DELETED
                done += 1
            out.append(u8(flags))
            out.write(data[at + 1 : end])
            at = end
        out.write(data[at:])
        self._data = out.getvalue()
        self.live -= len(identifiers)
        self.dead += len(identifiers)


def create_block(time: int, sequence: int, words: list[bytes]) -> EntryBlock:
    """Return a new block that contains one entry."""
    fields = words[::2]
    out = BytesWriter()
    write_integer(out, len(fields))
    for field in fields:
        write_text(out, field)
    write_integer(out, 0)
    identifier = time << 64 | sequence
    block = EntryBlock(identifier, identifier, 0, 0, len(fields) + 2, out.getvalue())
    block.append(time, sequence, words)
    return block


def read_block(first: int, packed: bytes, items: int) -> EntryBlock:
    """Build a block from a well-formed listpack with `items` items.

    Raises ValueError if the items are not a valid stream node
    (``streamValidateListpackIntegrity``).
    """
    end: i64 = len(packed) - 1
    at: i64 = 6
    # The offset of the last count that was read. The block's data begins at the third count. That
    # offset cannot be computed from the first two counts, because they may not be minimally
    # encoded.
    start = at
    counts: list[int] = []
    while len(counts) < 3:
        if at >= end:
            raise ValueError("Stream node without a head")
        start = at
        counts.append(read_integer(packed, at))
        at = find_end(packed, at)
    fields = counts[2]
    if items < 4 or not 0 < fields <= items - 4:
        raise ValueError("Stream node with a wrong number of fields")
    block = EntryBlock(first, first, counts[0], counts[1], items - 2, packed[start:end])
    _check(block, fields)
    return block


def _check(block: EntryBlock, fields: i64) -> None:
    """Validate a block's entries and set its last ID. Raises ValueError if they are invalid."""
    data = block.data
    end: i64 = len(data)
    # The number of items left. It is checked before each entry is read, so no read runs past the
    # data.
    left: i64 = block.items - fields - 2
    at: i64 = find_end(data, 0)
    for _ in range(fields):
        at = find_end(data, at)
    if data[at] != 0:
        raise ValueError("Stream node without the end of its fields")
    at += 2
    live = 0
    dead = 0
    previous = -1
    while at < end:
        if data[at] > DELETED | SAME_FIELDS or left < 5:
            raise ValueError("Stream entry with unknown flags")
        flags: i64 = data[at]
        identifier = block._id_at(at)
        if identifier <= previous or identifier < block.first_id:
            raise ValueError("Stream entries are not in ascending order")
        previous = identifier
        at = find_end(data, find_end(data, at + 2))
        count: i64 = fields
        if not flags & SAME_FIELDS:
            count = read_integer(data, at)
            # Doubling a huge count could overflow. Replace an invalid count with `left`, so that
            # the next check rejects it.
            count = count * 2 + 1 if 0 < count < left else left
        if count + 4 > left:
            raise ValueError("Stream entry with a wrong number of fields")
        left -= count + 4
        for _ in range(count):
            at = find_end(data, at)
        if read_integer(data, at) != count + 3:
            raise ValueError("Stream entry with a wrong number of items")
        at = find_end(data, at)
        if flags & DELETED:
            dead += 1
        else:
            live += 1
    if left or live != block.live or dead != block.dead or previous < 0:
        raise ValueError("Stream node with a wrong number of entries")
    block.set_last_id(previous)
