"""Keeps a client's requests from overtaking an earlier one that has several keys in a slot.

While a slot moves key by key, a node answers TRYAGAIN to a request whose keys are on both sides,
but executes the requests after it. The router learns of the move only then, which is too late. So
a request is not sent while it shares a key with such an earlier one, unless both only read. The
same holds after any WATCH, which waits for the end of the move if its key has left.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.machine.slots import key_slot
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.engine.session import Session

MOST_KEYS: Final = 65_536
"""With more keys in flight, a client waits for its replies, after which the keys are forgotten."""


def claim_keys(
    claimed: dict[bytes, bool], session: Session, command: Command, argv: list[bytes]
) -> bool:
    """Return whether a request may be sent before the client's earlier ones are answered.

    ``claimed`` has the keys of those that may get TRYAGAIN, each with whether it is written. The
    keys of this request are added if it is such a one, and may be sent.
    """
    keys: dict[bytes, bool] = {}
    if session.queue is not None and command.name == b"exec":
        for queued in session.queue:
            _add_keys(keys, queued.command, queued.argv)
    else:
        _add_keys(keys, command, argv)
    if len(claimed) > MOST_KEYS:
        return False
    if claimed:
        for key, is_written in keys.items():
            if key in claimed and (is_written or claimed[key]):
                return False
    shares_slot = len(keys) > 1 and len({key_slot(key) for key in keys}) < len(keys)
    if shares_slot or command.name == b"watch":
        claimed.update(keys)
    return True


def _add_keys(keys: dict[bytes, bool], command: Command, argv: list[bytes]) -> None:
    try:
        positions = command.key_positions(argv)
    except ValueError:
        return  # the node reports the error
    for at in positions:
        keys[argv[at]] = not command.flags & READONLY or keys.get(argv[at], False)
