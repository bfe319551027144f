"""The push messages with which a node ends or reports on a router's wait.

``served <id> <reply>``     the node has executed the command
``wait <id> <number> ...``  the position of a key that has data, or the counts for WAIT
``wait <id>``               the node has given the wait back, without executing anything
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.reply_marks import ACCESS_WRITE
from sentrio.node.engine.session import Session

SERVED: Final = b">3\r\n+served\r\n"
ABANDON: Final = [b"CLUSTER", b"AWAIT_ABANDON"]  # see `departures.py`
RETURN: Final = [b"CLUSTER", b"AWAIT_RETURN"]  # undoes the pop of a client that has left
# The index of a wait's completion record is this number plus the wait's ID. No request gets there.
FIRST_WAIT_INDEX: Final = 1 << 56
# A node executes the commands of a router's clients only while it hears from the router. What it
# popped for a dead router would be lost.
MAX_SILENCE_NS: Final = 2_000_000_000
HEARTBEAT_INTERVAL_NS: Final = MAX_SILENCE_NS // 4


def report(session: Session, wait_id: int, numbers: list[int]) -> None:
    """Push a ``wait`` message.

    No data reaches a client this way, so the message does not wait for replicas. The router's next
    request thus overlaps with the replication of the write that has caused it.
    """
    items = b"".join([b":%d\r\n" % number for number in numbers])
    _push(session, b">%d\r\n+wait\r\n:%d\r\n%b" % (len(numbers) + 2, wait_id, items))


def send_reply(session: Session, wait_id: int, wire: bytes) -> None:
    """Push a ``served`` message, which both sides count as a reply of the connection's stream.

    Like the reply to a write, the message waits for the replicas. If they do not confirm it, an
    error takes its place, and makes the router fetch the completion records.
    """
    assert session.stream is not None
    session.stream.add(b"", False)
    session.marks.add(ACCESS_WRITE, len(session.out), len(session.out) + 1)
    _push(session, b"%b:%d\r\n$%d\r\n%b\r\n" % (SERVED, wait_id, len(wire), wire))


def _push(session: Session, wire: bytes) -> None:
    session.out.append(wire)
    if session.wake is not None:
        session.wake()
