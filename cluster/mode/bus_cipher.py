"""The handshake and the encryption of a link between nodes that share `cluster-secret`. No I/O.

The handshake is modeled on that of TLS 1.3 with a pre-shared key and ephemeral keys (``psk_dhe_ke``
in RFC 8446). Each field is 32 bytes long::

    initiator -> responder   hello:    public key, binder, binder
    initiator <- responder   reply:    public key, responder's proof
    initiator -> responder   finished: initiator's proof

A *binder* is an HMAC of the initiator's public key, and shows which secret it knows. There are two
because a node has two secrets while they are rotated. The responder says nothing until a binder
matches, so merely connecting to a node yields nothing from which to guess its secret.

HKDF (RFC 5869) derives both proofs, and a key for each direction, from the secret, the X25519
exchange (RFC 7748) and the messages so far. So a recorded handshake cannot be replayed, and a
secret that leaks later does not decrypt recorded traffic.

Redis's packets then travel in records, as in the Noise protocol framework::

    <length of the rest, 2 bytes> <up to 65,519 bytes, encrypted> <tag, 16 bytes>

The cipher is ChaCha20-Poly1305 (RFC 8439), and the nonce is the record's number. A record that was
changed, repeated, reordered or taken from another link fails to decrypt.

>>> key = derive_key(b"a secret")
>>> initiator = Initiator([key])
>>> responder = Responder([derive_key(b"another one"), key], initiator.hello)
>>> finished, sender = initiator.finish(responder.reply)
>>> responder.finish(finished).decrypt(sender.encrypt(b"RCmb"))
b'RCmb'
"""

from __future__ import annotations

import hashlib
import hmac
import os
from collections.abc import Sequence
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from sentrio.cluster.machine.message import Malformed

PROTOCOL_NAME: Final = b"sentrio cluster bus 1"
FIELD_BYTES: Final = 32
BINDERS: Final = 2
HELLO_BYTES: Final = (1 + BINDERS) * FIELD_BYTES
REPLY_BYTES: Final = 2 * FIELD_BYTES
FINISHED_BYTES: Final = FIELD_BYTES
LENGTH_BYTES: Final = 2
NONCE_BYTES: Final = 12
MAX_PLAINTEXT_BYTES: Final = 0xFFFF - 16
WRONG_SECRET: Final = "it has another cluster-secret"


def derive_key(secret: bytes) -> bytes:
    """Return the pre-shared key for a secret. scrypt (RFC 7914) makes guessing slow."""
    return hashlib.scrypt(secret, salt=PROTOCOL_NAME, n=4096, r=8, p=1, dklen=FIELD_BYTES)


class LinkCipher:
    """Encrypts and decrypts the records at one end of a link.

    ``shared_key`` is the pre-shared key that both ends have proved to know.
    """

    def __init__(self, shared_key: bytes, sending_key: bytes, receiving_key: bytes) -> None:
        self.shared_key = shared_key
        self._sending = ChaCha20Poly1305(sending_key)
        self._receiving = ChaCha20Poly1305(receiving_key)
        self._sent = 0  # the numbers of the next records
        self._received = 0
        self._partial = b""  # the beginning of the next record

    def encrypt(self, data: bytes) -> bytes:
        """Return the records for the data. They must be sent in the order of the calls."""
        parts = []
        for at in range(0, len(data), MAX_PLAINTEXT_BYTES):
            nonce = self._sent.to_bytes(NONCE_BYTES)
            self._sent += 1
            record = self._sending.encrypt(nonce, data[at : at + MAX_PLAINTEXT_BYTES], None)
            parts += [len(record).to_bytes(LENGTH_BYTES), record]
        return b"".join(parts)

    def decrypt(self, data: bytes) -> bytes:
        """Add received data, and return the plaintext of the records that they complete.

        Raises Malformed if a record is not authentic. The link must then be closed.
        """
        data = self._partial + data
        parts = []
        at = 0
        while True:
            begin = at + LENGTH_BYTES
            end = begin + int.from_bytes(data[at:begin])
            if end > len(data):
                break
            nonce = self._received.to_bytes(NONCE_BYTES)
            self._received += 1
            try:
                parts.append(self._receiving.decrypt(nonce, data[begin:end], None))
            except InvalidTag:
                raise Malformed("its data were altered in transit") from None
            at = end
        self._partial = data[at:]
        return b"".join(parts)


class Initiator:
    """The handshake of the node that has connected. It offers one or two ``keys``."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        self._keys = keys
        self._private = X25519PrivateKey.generate()
        public = self._private.public_key().public_bytes_raw()
        padding = os.urandom((BINDERS - len(keys)) * FIELD_BYTES)
        self.hello = b"".join([public, *(_bind(key, public) for key in keys), padding])

    def finish(self, reply: bytes) -> tuple[bytes, LinkCipher]:
        """Check the reply, and return the last message and the cipher. Raises Malformed."""
        public, proof = reply[:FIELD_BYTES], reply[FIELD_BYTES:]
        for key in self._keys:
            derived = _derive_link_keys(key, self._private, public, self.hello + public)
            if hmac.compare_digest(proof, derived.responder_proof):
                cipher = LinkCipher(key, derived.initiator_key, derived.responder_key)
                return derived.initiator_proof, cipher
        raise Malformed(WRONG_SECRET)


class Responder:
    """The handshake of the node that has accepted. It takes the first of ``keys`` on offer.

    Raises Malformed if the hello offers none of them.
    """

    def __init__(self, keys: Sequence[bytes], hello: bytes) -> None:
        theirs, *binders = _split_fields(hello)
        offered = [
            key
            for key in keys
            if any(hmac.compare_digest(binder, _bind(key, theirs)) for binder in binders)
        ]
        if not offered:
            raise Malformed(WRONG_SECRET)
        self._key = offered[0]
        private = X25519PrivateKey.generate()
        public = private.public_key().public_bytes_raw()
        self._derived = _derive_link_keys(self._key, private, theirs, hello + public)
        self.reply = public + self._derived.responder_proof

    def finish(self, finished: bytes) -> LinkCipher:
        """Check the last message, and return the cipher. Raises Malformed."""
        derived = self._derived
        if not hmac.compare_digest(finished, derived.initiator_proof):
            raise Malformed("it has replayed the handshake of another link")
        return LinkCipher(self._key, derived.responder_key, derived.initiator_key)


class _LinkKeys(NamedTuple):
    initiator_proof: bytes
    responder_proof: bytes
    initiator_key: bytes
    responder_key: bytes


def _bind(key: bytes, public: bytes) -> bytes:
    return hmac.digest(key, b"binder" + public, "sha256")


def _derive_link_keys(
    key: bytes, private: X25519PrivateKey, public: bytes, transcript: bytes
) -> _LinkKeys:
    try:
        exchanged = private.exchange(X25519PublicKey.from_public_bytes(public))
    except ValueError:
        raise Malformed("it has sent an invalid public key") from None
    size = len(_LinkKeys._fields) * FIELD_BYTES
    derivation = HKDF(SHA256(), size, salt=key, info=PROTOCOL_NAME + transcript)
    return _LinkKeys(*_split_fields(derivation.derive(exchanged)))


def _split_fields(data: bytes) -> list[bytes]:
    return [data[at : at + FIELD_BYTES] for at in range(0, len(data), FIELD_BYTES)]
