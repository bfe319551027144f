"""The first line of a script, which may name its interpreter, its library and its flags.

Redis reads it in evalExtractShebangFlags (eval.c) and functionExtractLibMetaData (functions.c).
"""

from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import cut_at_nul
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.words import split_words

NO_WRITES: Final = 1 << 0  # the script makes no changes
ALLOW_OOM: Final = 1 << 1  # the script may run when memory is exhausted
ALLOW_STALE: Final = 1 << 2  # the script may run on a replica that has lost its master
NO_CLUSTER: Final = 1 << 3  # the script must not run in a cluster
ALLOW_CROSS_SLOT: Final = 1 << 4  # the script may access keys of several slots

FLAGS: Final = {
    b"no-writes": NO_WRITES,
    b"allow-oom": ALLOW_OOM,
    b"allow-stale": ALLOW_STALE,
    b"no-cluster": NO_CLUSTER,
    b"allow-cross-slot-keys": ALLOW_CROSS_SLOT,
}


def name_flags(flags: int) -> list[bytes]:
    """Return the names of a set of flags."""
    return [name for name, flag in FLAGS.items() if flags & flag]


def parse_script_shebang(text: bytes) -> tuple[int | None, bytes]:
    """Return the flags of a script's first line, and the script with that line empty.

    The flags are None if the script does not begin with ``#!``. Raises ReplyError.
    """
    if not text.startswith(b"#!"):
        return None, text
    line, newline, rest = text.partition(b"\n")
    if not newline:
        raise ReplyError(b"ERR Invalid script shebang")
    words = split_words(line)
    if not words:
        raise ReplyError(b"ERR Invalid engine in script shebang")
    if words[0] != b"#!lua":
        raise ReplyError(b"ERR Unexpected engine in script shebang: " + cut_at_nul(words[0]))
    flags = 0
    for word in words[1:]:
        if not word.startswith(b"flags="):
            raise ReplyError(b"ERR Unknown lua shebang option: " + cut_at_nul(word))
        for name in word[6:].split(b",") if len(word) > 6 else ():
            if name not in FLAGS:
                raise ReplyError(b"ERR Unexpected flag in script shebang: " + cut_at_nul(name))
            flags |= FLAGS[name]
    return flags, newline + rest
