"""Formats replies and stored data for people and for scripts."""

from __future__ import annotations

from sentrio.node.client.codec import Reply
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.system.escaping import escape_text


def format_data(data: bytes | str | int, limit: int = 200, keep: str = "") -> str:
    r"""Return up to ``limit`` bytes as text, with unprintable characters escaped.

    Characters that reverse the direction of text are escaped too. Characters in ``keep`` are not.

    >>> print(format_data("caf\u00e9\n\u202e".encode() + b"\xff"))
    café\n\u202e\xff
    """
    if not isinstance(data, bytes):
        data = str(data).encode(errors="replace")
    shown = escape_text(data[:limit].decode(errors="surrogateescape"), keep)
    return shown + ("…" if len(data) > limit else "")


def format_reply(reply: Reply | Unreachable, indent: str = "") -> str:
    r"""Format a reply much like redis-cli does, but without quotes around strings.

    Control characters are escaped, so that stored data cannot send commands to a terminal.

    >>> print(format_reply([b"a\x1b[2J", [1, None], b""]))
    1) a\x1b[2J
    2) 1) 1
       2) (nil)
    3) ""
    """
    if isinstance(reply, ErrorReply | Unreachable):
        reply = f"(error) {reply}".encode(errors="replace")
    if reply is None:
        return "(nil)"
    if isinstance(reply, int):
        return str(reply)
    if isinstance(reply, bytes):
        data = reply.replace(b"\r\n", b"\n").rstrip(b"\n")
        return format_data(data, len(data), keep="\n\t") or '""'
    if not reply:
        return "(empty array)"
    width = len(str(len(reply)))
    deeper = indent + " " * (width + 2)
    lines = [f"{n:{width}}) {format_reply(item, deeper)}" for n, item in enumerate(reply, start=1)]
    return f"\n{indent}".join(lines)


def format_raw(reply: Reply) -> bytes:
    r"""Return a reply's values unchanged, one on each line, as `redis-cli --raw` does.

    >>> format_raw([b"a", [1, None]])
    b'a\n1\n'
    """
    if isinstance(reply, list):
        return b"\n".join(map(format_raw, reply))
    if isinstance(reply, bytes):
        return reply
    return b"" if reply is None else str(reply).encode(errors="replace")


def format_key(key: bytes) -> str:
    """Format a whole key for display, in quotes."""
    return f"'{format_data(key, len(key))}'"
