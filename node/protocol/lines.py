"""Reads the lines of the files that people edit: config files, ACL files and scripts for `cli`.

A byte order mark and any line ending give the same lines as a clean file. Bytes that are not UTF-8
are kept, because a password, a path or a key may have them.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import BinaryIO, Final

SAVE_AS_UTF8: Final = "it is probably encoded as UTF-16. Save it as UTF-8."


class EncodingError(Exception):
    """A file has a NUL character. The text is a predicate, which follows the file's name."""

    def __init__(self, number: int) -> None:
        super().__init__(f"has a NUL character in line {number}, so {SAVE_AS_UTF8}")


def read_lines(source: BinaryIO) -> Iterator[bytes]:
    r"""Yield each line as soon as it has arrived, without the blanks around it.

    Raises EncodingError in place of the first line that has a NUL character.

    >>> list(read_lines(io.BytesIO(b"\xef\xbb\xbfport 1\r\n\r\thz 20")))
    [b'port 1', b'', b'hz 20']
    """
    for number, line in enumerate(_decode(source), 1):
        if "\0" in line:
            raise EncodingError(number)
        yield _trim(line)


def split_lines(content: bytes) -> list[bytes]:
    r"""Return the lines of a file that may be damaged, including those with NUL characters.

    The last item is what follows the last line break, so it is empty in a complete file.

    >>> split_lines(b"port 1\r\0\0\r")
    [b'port 1', b'\x00\x00', b'']
    """
    return [_trim(line) for line in _decode(io.BytesIO(content)).read().split("\n")]


def _decode(source: BinaryIO) -> io.TextIOWrapper:
    return io.TextIOWrapper(source, "utf-8-sig", "surrogateescape")


def _trim(line: str) -> bytes:
    # Files that were concatenated have byte order marks in front of later lines, too.
    return line.lstrip(" \t\ufeff").rstrip(" \t\n").encode("utf-8", "surrogateescape")
