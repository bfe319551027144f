"""Tells a router how long its clients' commands have run, for its SLOWLOG and its statistics.

A router cannot measure that, since the replies to many clients arrive together. The report is a
push message before the reply: `timing`, the nanoseconds, the command's name, and the start of its
first argument. The last two identify the command within a transaction.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.command import SKIP_SLOWLOG, Command
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply, encode

TIMING: Final = b">4\r\n+timing\r\n"
# For a faster command, the report would be a large part of its cost.
MIN_REPORTED_NS: Final = 100_000
MAX_ARGUMENT_BYTES: Final = 128


def report_timing(
    session: Session, command: Command, argv: list[bytes], duration_ns: int, reply: Reply
) -> None:
    """Report a command to the router whose request is running (:data:`.SlowObserver`)."""
    if command.flags & SKIP_SLOWLOG or session.caller is not None:
        return  # the commands of a transaction are reported, but not those of a script
    if command.spec.group in ("connection", "cluster"):
        return  # the router sends these for itself
    # The steps of a distributed transaction run in a session of their own.
    router = session if session.stream is not None else session.engine.gated
    if router is not None and router.stream is not None and router.impersonation is not None:
        words = encode(command.name, 2) + encode(cut_argument(argv), 2)
        router.out.append(b"%b:%d\r\n%b" % (TIMING, duration_ns, words))


def cut_argument(argv: list[bytes]) -> bytes:
    """Return the start of a command's first argument, or b"" if it has none."""
    return argv[1][:MAX_ARGUMENT_BYTES] if len(argv) > 1 else b""
