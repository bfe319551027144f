"""Decides which links the cluster bus admits, and runs the TLS handshake of `cluster-secret`.

A link begins with Redis's signature, or with the handshake (:mod:`.bus_tls`).

========================== ================================== ==============================
this node has              it accepts                         it connects with
========================== ================================== ==============================
no secret                  plain links                        a plain link
`cluster-secret`           that secret                        that secret
`cluster-previous-secret`  either secret                      `cluster-secret`
`cluster-secret-optional`  plain links as well                a plain link if refused
========================== ================================== ==============================

The last two rows are for changing the secret: such a node can connect both to nodes with the old
setting and to nodes with the new one. A change is rolled out in several passes over the nodes, in
any order within a pass, and no two nodes ever fail to connect.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.protocol.message import Malformed

if TYPE_CHECKING:
    from sentrio.cluster.member.bus_tls import BusContexts, LinkTls
    from sentrio.node.system.log import Log

# The first byte of a TLS handshake. Redis, and a node without a secret, close such a link at once.
HANDSHAKE_SIGNATURE: Final = b"\x16"
HANDSHAKE_READ_BYTES: Final = 4096
# Warnings are rate-limited, because a refused node retries ten times a second.
WARNING_INTERVAL_MS: Final = 60_000
MAX_WARNINGS_PER_INTERVAL: Final = 20


class BusAuthenticator:
    """Authenticates bus links with this node's secrets. ``now`` returns milliseconds.

    :mod:`.bus_tls` is imported only if a secret is set, so that nodes without a secret do not spend
    time and memory on loading the cryptography library.
    """

    def __init__(self, log: Log, now: Callable[[], int]) -> None:
        self._log = log
        self._now = now
        self._contexts: BusContexts | None = None
        self.admits_plain = True
        self.failures = 0  # links that were refused by either end, or were tampered with
        # The (peer, reason) pairs that have been logged in the current interval.
        self._warned: set[tuple[str, str]] = set()
        self._interval_end = 0

    @property
    def has_secret(self) -> bool:
        return self._contexts is not None

    def configure(self, secret: bytes, previous: bytes, is_optional: bool) -> None:
        """Set the secrets for new links. Without ``secret``, the other arguments have no effect."""
        self.admits_plain = is_optional or not secret
        self._contexts = None
        if secret:
            from sentrio.cluster.member.bus_tls import BusContexts

            self._contexts = BusContexts([secret, previous] if previous else [secret])

    def admits(self, tls: LinkTls | None) -> bool:
        """Return whether a link may stay open. ``tls`` is None for a plain link."""
        if tls is None:
            return self.admits_plain
        return self._contexts is not None and tls.peer_certificate in self._contexts.trusted

    async def authenticate(
        self, stream: trio.abc.Stream, is_inbound: bool
    ) -> tuple[LinkTls | None, bytes]:
        """Authenticate a new link. Return its TLS (None if plain) and the plaintext read ahead.

        This node must have a secret. Raises Malformed, or trio.BrokenResourceError.
        """
        contexts = self._contexts
        assert contexts is not None
        data = await _receive(stream) if is_inbound else b""
        if is_inbound and not data.startswith(HANDSHAKE_SIGNATURE):
            if not self.admits_plain:
                raise Malformed("it has no cluster-secret")
            return None, data
        tls = contexts.begin(is_server=is_inbound)
        try:
            while not await _answer(stream, tls, data):
                data = await _receive(stream)
        except trio.BrokenResourceError:
            if is_inbound:
                raise
            raise Malformed("it has hung up on this node's cluster-secret") from None
        return tls, tls.decrypt(b"")

    def note_failure(self, peer: str, reason: str) -> None:
        """Count an authentication failure, and log it. The warnings are rate-limited."""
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


async def _answer(stream: trio.abc.Stream, tls: LinkTls, data: bytes) -> bool:
    """Take one step of a handshake. Return whether it is complete."""
    try:
        return tls.shake_hands(data)
    finally:
        # Send the output even after a failure. It is then a TLS alert, from which the other node
        # learns why the handshake failed.
        if output := tls.take_output():
            await stream.send_all(output)


async def _receive(stream: trio.abc.Stream) -> bytes:
    data = await stream.receive_some(HANDSHAKE_READ_BYTES)
    if not data:
        raise trio.BrokenResourceError("the link has ended during its handshake")
    return bytes(data)
