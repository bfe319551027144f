"""Directives with which short sequences of commands reach every encoding."""

from __future__ import annotations

# So small that a few elements are enough to change an encoding.
SMALL = [
    *["--hash-max-listpack-entries", "4"],
    *["--hash-max-listpack-value", "32"],
    *["--zset-max-listpack-entries", "4"],
    *["--zset-max-listpack-value", "32"],
    *["--set-max-intset-entries", "3"],
    *["--list-max-listpack-size", "4"],
    *["--hll-sparse-max-bytes", "200"],
    *["--stream-node-max-entries", "3"],
]
