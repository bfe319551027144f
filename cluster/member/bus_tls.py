"""Mutual TLS 1.3 between nodes that share `cluster-secret`. No I/O.

Every node generates the same key and self-signed certificate from the secret, presents that
certificate and trusts no other. So there are no files to distribute, and none that expire.

>>> contexts = BusContexts([b"a secret"])
>>> client, server = contexts.begin(is_server=False), contexts.begin(is_server=True)
>>> client.shake_hands(b""), server.shake_hands(client.take_output())
(False, False)
>>> client.shake_hands(server.take_output()), server.shake_hands(client.take_output())
(True, True)
>>> server.decrypt(client.encrypt(b"RCmb"))
b'RCmb'
"""

from __future__ import annotations

import contextlib
import datetime as dt
import hashlib
import os
import ssl
from collections.abc import Iterator, Sequence
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from sentrio.cluster.protocol.message import Malformed
from sentrio.node.system.tls_wire import MAX_RECORD_BYTES, describe_tls_error

SALT: Final = b"sentrio cluster bus"
# The certificate's validity period. Its end date is the one that RFC 5280 reserves for certificates
# that do not expire.
VALIDITY: Final = (
    dt.datetime(1970, 1, 1, tzinfo=dt.UTC),
    dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC),
)
WRONG_SECRET: Final = "it has another cluster-secret"


class BusContexts:
    """TLS contexts that present the first secret's certificate, and trust that of any secret."""

    def __init__(self, secrets: Sequence[bytes]) -> None:
        keys = [_derive_key(secret) for secret in secrets]
        certificates = [_certify(key) for key in keys]
        self.trusted = [certificate.public_bytes(Encoding.DER) for certificate in certificates]
        own_certificate = certificates[0].public_bytes(Encoding.PEM)
        own_key = keys[0].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        self._client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._server.num_tickets = 0  # sessions are never resumed
        for context in (self._client, self._server):
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            # Choose P-256 explicitly. The system's default may be P-384, with which a handshake
            # takes five times as much CPU time.
            context.set_ecdh_curve("prime256v1")
            context.check_hostname = False
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(cadata=b"".join(self.trusted))
            with _open_pipe(own_certificate) as certificate, _open_pipe(own_key) as key:
                context.load_cert_chain(certificate, key)

    def begin(self, *, is_server: bool) -> LinkTls:
        """Return the TLS state for this end of a new link."""
        return LinkTls(self._server if is_server else self._client, is_server)


class LinkTls:
    """The TLS state of one end of a link. Its methods raise Malformed if the peer is untrusted.

    OpenSSL's memory buffers never shrink, so they are given one TLS record at a time.
    """

    def __init__(self, context: ssl.SSLContext, is_server: bool) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)

    @property
    def peer_certificate(self) -> bytes | None:
        """The other end's certificate in DER, once the handshake is complete."""
        return self._tls.getpeercert(binary_form=True)

    def shake_hands(self, data: bytes) -> bool:
        """Continue the handshake with received data. Return whether it is complete."""
        self._incoming.write(data)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise _explain(error) from None
        return True

    def take_output(self) -> bytes:
        """Return the handshake messages to send, or the TLS alert if the handshake has failed."""
        return self._outgoing.read()

    def encrypt(self, data: bytes) -> bytes:
        """Encrypt ``data``, and return the TLS records."""
        records = []
        for start in range(0, len(data), MAX_RECORD_BYTES):
            self._tls.write(data[start : start + MAX_RECORD_BYTES])
            records.append(self._outgoing.read())
        return b"".join(records)

    def decrypt(self, data: bytes) -> bytes:
        """Decrypt all complete TLS records, including any that arrived with the handshake."""
        parts = []
        for start in range(0, len(data) or 1, MAX_RECORD_BYTES):
            self._incoming.write(data[start : start + MAX_RECORD_BYTES])
            try:
                while self._incoming.pending and (part := self._tls.read(MAX_RECORD_BYTES)):
                    parts.append(part)
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                raise _explain(error) from None
        return b"".join(parts)


def _explain(error: ssl.SSLError) -> Malformed:
    reason = describe_tls_error(error)
    is_untrusted = isinstance(error, ssl.SSLCertVerificationError) or "unknown ca" in reason
    return Malformed(WRONG_SECRET if is_untrusted else f"TLS reports: {reason}")


def _derive_key(secret: bytes) -> Ed25519PrivateKey:
    """Return the key for a secret. scrypt (RFC 7914) makes guessing slow."""
    seed = hashlib.scrypt(secret, salt=SALT, n=4096, r=8, p=1, dklen=32)
    return Ed25519PrivateKey.from_private_bytes(seed)


def _certify(key: Ed25519PrivateKey) -> x509.Certificate:
    """Return a self-signed certificate. It is reproducible, because Ed25519 is deterministic."""
    # OpenSSL looks up trusted certificates by name, so each secret needs a different name.
    label = key.public_key().public_bytes_raw()[:8].hex()
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, f"sentrio-bus-{label}")])
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(VALIDITY[0])
        .not_valid_after(VALIDITY[1])
        .sign(key, None)
    )


@contextlib.contextmanager
def _open_pipe(content: bytes) -> Iterator[str]:
    """Yield a path from which the short ``content`` can be read once.

    The `ssl` module loads keys only from paths.
    """
    reading, writing = os.pipe()
    try:
        with os.fdopen(writing, "wb") as pipe:
            pipe.write(content)
        yield f"/dev/fd/{reading}"
    finally:
        os.close(reading)
