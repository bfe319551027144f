"""Recognizes the snapshots of releases whose manifest did not say which snapshots it covers."""

from __future__ import annotations

from collections.abc import Mapping


def may_belong_to_log(aux: Mapping[bytes, bytes], *, has_format_file: bool) -> bool:
    """Return whether such a release may have written a snapshot beside its own log.

    The release that introduced the format file also gave those snapshots the field `aof-state`.
    """
    if b"aof-run-id" in aux:
        return False
    return b"aof-state" in aux or (b"has-checksum" in aux and not has_format_file)
