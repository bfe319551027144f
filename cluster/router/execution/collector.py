"""Collects the replies to the parts of a request."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable

from sentrio.cluster.router.planning.merging import Merge, chain_arrays, concatenate
from sentrio.cluster.router.upstream.errors import DISCARDED, SKIPPED
from sentrio.cluster.router.upstream.request import Sender
from sentrio.node.protocol.replies import ERROR


class ReplyCollector:
    """Collects and merges the replies to a request that was sent to several nodes (its *parts*).

    ``on_end`` is called with the merged reply, or with the first error. If long arrays are
    concatenated and ``on_chunks`` is set, ``on_chunks`` is called instead, with the merged reply as
    a list of chunks.
    """

    __slots__ = (
        *("client", "on_end", "on_chunks", "size", "parts", "missing", "merge"),
        *("one_success_suffices", "_chunks"),
    )

    def __init__(
        self,
        client: Sender,
        count: int,
        merge: Merge,
        on_end: Callable[[bytes], None],
        on_chunks: Callable[[list[bytes]], None] | None = None,
    ) -> None:
        self.client = client
        self.on_end = on_end
        self.size = 0  # the total bytes of the replies so far
        self.parts: list[bytes] = [b""] * count
        self.missing = count
        self.merge = merge
        self.one_success_suffices = False  # if set, errors are ignored unless all parts fail
        self.on_chunks = on_chunks
        # The chunks of each long reply, by the number of its part. The first chunk is in `parts`
        # instead.
        self._chunks: dict[int, list[bytes]] = {}

    def take_chunks(self, number: int, chunks: list[bytes]) -> None:
        """Record a long reply, given as a list of chunks, to the part with this ``number``."""
        if self.on_chunks is None or self.merge is not concatenate or chunks[0][:1] != b"*":
            self.take(number, b"".join(chunks))
            return
        self._chunks[number] = chunks[1:]
        self.size += sum(map(len, chunks[1:]))
        self.take(number, chunks[0])

    def take(self, number: int, wire: bytes) -> None:
        """Record the reply to one part of the request, and merge the replies once all have arrived.

        A part whose reply is SKIPPED (its master has failed) is left out of the merge.
        """
        self.size += len(wire)
        self.parts[number] = wire if self.client.admit(self.size) else DISCARDED
        self.missing -= 1
        if self.missing:
            return
        if self._chunks and self.on_chunks is not None:
            if all(part[:1] == b"*" or part == SKIPPED for part in self.parts):
                self.on_chunks(chain_arrays(self.parts, self._chunks))
                return
            # Some part has failed. Report its error, because `parts` holds only the first chunk of
            # each long reply and cannot be merged.
            self.one_success_suffices = False
        self.parts = [part for part in self.parts if part != SKIPPED] or [SKIPPED]
        errors = [part for part in self.parts if part[0] == ERROR]
        # For SCRIPT KILL, prefer the error of the node that is running the script.
        errors.sort(key=lambda error: error.startswith(b"-NOTBUSY"))
        if errors and (not self.one_success_suffices or len(errors) == len(self.parts)):
            self.on_end(errors[0])
        else:
            self.on_end(self.merge([part for part in self.parts if part[0] != ERROR]))
