"""Protects the shared table on the cluster bus, which anyone who reaches its port can join.

Write access to the table is enough to create a user. So a message is only for peers that know a
*secret* of this node: `masterauth`, or the password of a user with all rights. A node that lets
anyone do everything has nothing to protect, and exchanges messages in the clear.

Nodes may have only some secrets in common, as when one has missed a new `requirepass`. So a message
is encrypted with a key of its own, and that key with each secret::

    "E" <number of secrets, 1 byte> <encrypted key, 48 bytes> ... <encrypted message>

Both use AES-SIV (RFC 5297), which authenticates, and needs no nonce. scrypt (RFC 7914) turns a
secret into a key, to make guessing slow.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.anti_entropy import MessageCipher
from sentrio.node.acl.user import digest_password
from sentrio.node.acl.users import DEFAULT

if TYPE_CHECKING:
    from sentrio.cluster.machine.state import ClusterLink
    from sentrio.node.engine.engine import Engine

ENCRYPTED: Final = b"E"
ENCRYPTED_KEY_BYTES: Final = 48
MAX_SECRETS: Final = 4
LOOPBACK_ADDRESSES: Final = ("127.0.0.1", "::1")
# Messages are also refused for a moment while a password changes, which is not worth a warning.
WARNING_DELAY_NS: Final = 5_000_000_000
WARNING_INTERVAL_NS: Final = 60_000_000_000


class Keyring(MessageCipher):
    """The secrets of one node. A password stops being one as soon as it is replaced."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._retained: tuple[bool, list[bytes]] | None = None
        self._refused_ns = 0  # when a message was last refused
        self._warning_due_ns = 0

    @property
    def is_open(self) -> bool:
        default = self._engine.users.default
        return default.is_open and default.unlimited

    @property
    def can_send(self) -> bool:
        """Whether other nodes can have a reason to trust this one."""
        return self.is_open or bool(self._list_secrets())

    @contextmanager
    def retain(self) -> Iterator[None]:
        """Keep sending with the present secrets, so that a change of them reaches the others."""
        self._retained = self.is_open, self._list_secrets()
        try:
            yield
        finally:
            self._retained = None

    def encrypt(self, message: bytes) -> bytes:
        is_open, secrets = self._retained or (self.is_open, self._list_secrets())
        if is_open or not secrets:
            return message if is_open else b""
        keys = [_derive_key(secret) for secret in secrets]
        own = hmac.digest(b"".join(keys), message, "sha256")
        parts = [_encrypt(key, own) for key in keys]
        return b"".join((ENCRYPTED, bytes([len(parts)]), *parts, _encrypt(own, message)))

    def decrypt(self, link: ClusterLink, payload: bytes) -> bytes:
        message = b""
        if payload.startswith(ENCRYPTED):
            message = self._try_secrets(payload)
        elif self.is_open:
            is_protected = self._engine.config.boolean("protected-mode")
            message = b"" if is_protected and link.peer not in LOOPBACK_ADDRESSES else payload
        if not message:
            self._note_refusal(link)
        return message

    def _try_secrets(self, payload: bytes) -> bytes:
        end = 2 + min(int.from_bytes(payload[1:2]), MAX_SECRETS) * ENCRYPTED_KEY_BYTES
        for secret in self._list_secrets():
            for at in range(2, end, ENCRYPTED_KEY_BYTES):
                if own := _decrypt(_derive_key(secret), payload[at : at + ENCRYPTED_KEY_BYTES]):
                    return _decrypt(own, payload[end:]) if len(own) == 32 else b""
        return b""

    def _list_secrets(self) -> list[bytes]:
        """Return the digests of the secrets, in an order that is the same at all nodes."""
        login = self._engine.config.raw_bytes("masterauth")
        digests = [digest_password(login)] if login else []
        users = [each for each in self._engine.users.named.values() if each.unlimited]
        for user in sorted(users, key=lambda each: (each.name != DEFAULT, each.name)):
            if user.enabled:
                digests += user.passwords
        return list(dict.fromkeys(digests))[:MAX_SECRETS]

    def _note_refusal(self, link: ClusterLink) -> None:
        now_ns = self._engine.clock.monotonic_ns()
        if not self._refused_ns or now_ns - self._refused_ns > WARNING_INTERVAL_NS:
            self._warning_due_ns = now_ns + WARNING_DELAY_NS
        self._refused_ns = now_ns
        if now_ns >= self._warning_due_ns:
            self._warning_due_ns = now_ns + WARNING_INTERVAL_NS
            self._engine.log.warning(
                f"Sharing no settings, users and scripts with a node at {link.peer}, which has no "
                "password in common with this one. Give all nodes the same masterauth."
            )


@lru_cache(maxsize=4 * MAX_SECRETS)
def _derive_key(secret: bytes) -> bytes:
    """Return the key for a secret. It takes 4 MB, and holds up the node for milliseconds."""
    return hashlib.scrypt(secret, salt=b"sentrio shared table", n=4096, r=8, p=1, dklen=32)


# Nodes without passwords do not spend time and memory on importing the library.


def _encrypt(key: bytes, text: bytes) -> bytes:
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV

    return AESSIV(key).encrypt(text, None)


def _decrypt(key: bytes, data: bytes) -> bytes:
    """Return the text, or b"" if it was changed or encrypted with another key."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV

    try:
        return AESSIV(key).decrypt(data, None)
    except (InvalidTag, ValueError):
        return b""
