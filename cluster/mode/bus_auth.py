"""Decides which links the cluster bus admits, and runs the handshake of `cluster-secret` on them.

A link begins with Redis's signature, or with ours and the handshake of :mod:`.bus_cipher`.

========================== ================================== ==============================
this node has              it accepts                         it connects with
========================== ================================== ==============================
no secret                  plain links                        a plain link
`cluster-secret`           that secret                        that secret
`cluster-previous-secret`  either secret                      both secrets on offer
`cluster-secret-optional`  plain links as well                a plain link if refused
========================== ================================== ==============================

A node in one of the last two rows works with nodes before and after a change. So a change takes two
passes over the nodes, in any order, and no two nodes ever fail to connect.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.machine.message import Malformed

if TYPE_CHECKING:
    from sentrio.cluster.mode.bus_cipher import LinkCipher
    from sentrio.node.system.log import Log

# In place of Redis's `RCmb`. A node without a secret, or Redis's, closes such a link at once.
HANDSHAKE_SIGNATURE: Final = b"SCh1"
# A node that is refused tries again ten times a second.
WARNING_INTERVAL_MS: Final = 60_000
MAX_WARNINGS_PER_INTERVAL: Final = 20

Admission = tuple["LinkCipher | None", bytes]
"""A link's cipher, or None if it is plain, and the data that came after the handshake."""


class BusAuthenticator:
    """The secrets of one node. ``now`` returns milliseconds.

    Its methods import :mod:`.bus_cipher` themselves, which saves a node without a secret the time
    and memory that the cryptography library takes.
    """

    def __init__(self, log: Log, now: Callable[[], int]) -> None:
        self._log = log
        self._now = now
        self._keys: list[bytes] = []  # the current one first
        self.admits_plain = True
        self.failures = 0  # links that were refused by either end, or were tampered with
        self._warned: set[tuple[str, str]] = set()  # the peers and reasons of this interval
        self._interval_end = 0

    @property
    def has_secret(self) -> bool:
        return bool(self._keys)

    def configure(self, secret: bytes, previous: bytes, is_optional: bool) -> None:
        """Set the secrets for new links. Without ``secret``, the other arguments have no effect."""
        self.admits_plain = is_optional or not secret
        self._keys = []
        if secret:
            from sentrio.cluster.mode.bus_cipher import derive_key

            self._keys = [derive_key(each) for each in (secret, previous) if each]

    def admits(self, cipher: LinkCipher | None) -> bool:
        """Return whether a link with this cipher, or a plain one, may stay open."""
        return self.admits_plain if cipher is None else cipher.shared_key in self._keys

    async def initiate(self, stream: trio.abc.Stream) -> Admission:
        """Authenticate an outbound link. Raises Malformed, or trio.BrokenResourceError."""
        from sentrio.cluster.mode.bus_cipher import REPLY_BYTES, Initiator

        initiator = Initiator(self._keys)
        await stream.send_all(HANDSHAKE_SIGNATURE + initiator.hello)
        try:
            reply, rest = await _receive_exactly(stream, REPLY_BYTES, b"")
        except trio.BrokenResourceError:
            raise Malformed("it has hung up on this node's cluster-secret") from None
        finished, cipher = initiator.finish(reply)
        await stream.send_all(finished)
        return cipher, rest

    async def respond(self, stream: trio.abc.Stream) -> Admission:
        """Authenticate an inbound link. Raises Malformed, or trio.BrokenResourceError."""
        from sentrio.cluster.mode.bus_cipher import FINISHED_BYTES, HELLO_BYTES, Responder

        signature, rest = await _receive_exactly(stream, len(HANDSHAKE_SIGNATURE), b"")
        if signature != HANDSHAKE_SIGNATURE:
            if not self.admits_plain:
                raise Malformed("it has no cluster-secret")
            return None, signature + rest
        hello, rest = await _receive_exactly(stream, HELLO_BYTES, rest)
        responder = Responder(self._keys, hello)
        await stream.send_all(responder.reply)
        finished, rest = await _receive_exactly(stream, FINISHED_BYTES, rest)
        return responder.finish(finished), rest

    def note_failure(self, peer: str, reason: str) -> None:
        """Count a failure, and log it unless it has been logged within the last minute."""
        self.failures += 1
        if self._now() >= self._interval_end:
            self._interval_end = self._now() + WARNING_INTERVAL_MS
            self._warned.clear()
        if (peer, reason) not in self._warned and len(self._warned) < MAX_WARNINGS_PER_INTERVAL:
            self._warned.add((peer, reason))
            self._log.warning(
                f"Cluster bus authentication with {peer} failed: {reason}. If it is a node of this "
                "cluster, give both nodes the same cluster-secret."
            )


async def _receive_exactly(stream: trio.abc.Stream, size: int, data: bytes) -> tuple[bytes, bytes]:
    """Receive until ``data`` has ``size`` bytes. Return those, and any that follow."""
    while len(data) < size:
        received = await stream.receive_some(size - len(data))
        if not received:
            raise trio.BrokenResourceError("the link has ended during its handshake")
        data += received
    return data[:size], data[size:]
