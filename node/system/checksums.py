"""Checksums for small text files, such as manifests and the state of nodes and sentinels.

The checksum comes first, so that a truncated file still has it. Content without a checksum is
accepted: older versions, other servers and people write such files. This module does no I/O.
"""

# Compiled by mypyc.
from __future__ import annotations

import zlib
from dataclasses import dataclass
from typing import Final

DIGITS: Final = 8


class ChecksumError(ValueError):
    """A file's content differs from what was written. The message describes the damage."""


@dataclass(frozen=True, slots=True)
class Seal:
    r"""The form of a file's checksum: the bytes before and after its hexadecimal digits.

    >>> sealed = COMMENT_SEAL.add(b"epoch 7\n")
    >>> COMMENT_SEAL.check(sealed)
    b'epoch 7\n'
    >>> COMMENT_SEAL.is_on(sealed), COMMENT_SEAL.is_on(b"epoch 7\n")
    (True, False)
    """

    opening: bytes
    closing: bytes

    def add(self, content: bytes) -> bytes:
        """Return the content with its checksum in front. The content must not have a zero byte."""
        return b"%b%08x%b%b" % (self.opening, zlib.crc32(content), self.closing, content)

    def is_on(self, found: bytes) -> bool:
        """Return whether a file begins with a checksum, even one with a damaged byte."""
        head = found[: len(self.opening)]
        differences = sum(a != b for a, b in zip(head, self.opening, strict=False))
        return len(head) == len(self.opening) and differences <= 1

    def check(self, found: bytes) -> bytes:
        """Return a file's content without its checksum, if it has one. Raises ChecksumError.

        An empty file passes. Only the caller knows whether the file may be empty.
        """
        if b"\0" in found:
            raise ChecksumError(f"it has a zero byte at offset {found.index(0)}")
        if not self.is_on(found):
            if found and self.opening.startswith(found):
                raise ChecksumError("it ends within its checksum")
            return found
        content = found[len(self.opening) + DIGITS + len(self.closing) :]
        if self.add(content) != found:
            raise ChecksumError("its content does not match its checksum")
        return content


COMMENT_SEAL: Final = Seal(b"# checksum ", b"\n")
"""For files in which a line that begins with `#` is a comment."""
