"""SCRAM-SHA-256 (RFC 5802 and RFC 7677): two peers prove a secret to each other, and hide it.

The client sends each of its two messages in a HELLO, which every user may send in every state of a
server, and the server's messages are the replies::

    HELLO 2 PROXY sentrio-scram p=sentrio-server,,n=default,r=<nonce>
    +r=<both nonces>,s=<salt>,i=4096
    HELLO 2 PROXY sentrio-scram c=<channel binding>,r=<both nonces>,p=<client's proof>
    +v=<server's proof>

The channel binding names the server that the client means. Any other server refuses the proof, so
whoever listens at a dead server's address cannot pass the exchange on to a live one. The
name may be followed by others, each after EXCEPT, which the server must not have.

The salt and the iteration count are fixed, because an impostor must not choose what a login costs.
A secret is taken as the bytes that it consists of, without SASLprep.
"""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Final

OPTION: Final = b"sentrio-scram"
REQUEST: Final = (b"HELLO", b"2", b"PROXY", OPTION)
HEADER: Final = b"p=sentrio-server,,"
EXCEPT: Final = b" except "
SALT: Final = b"sentrio cluster-secret"
ITERATIONS: Final = 4096
MAX_MESSAGE_BYTES: Final = 512


class ScramError(Exception):
    """A message is malformed, or its proof is wrong."""


class WrongBinding(ScramError):
    """The client means another server."""


def is_scram(argv: list[bytes]) -> bool:
    """Return whether a HELLO has a message of this exchange."""
    return len(argv) == len(REQUEST) + 1 and argv[3] == OPTION and tuple(argv[1:3]) == REQUEST[1:3]


@lru_cache(maxsize=8)
def derive_keys(secret: bytes, salt: bytes = SALT) -> tuple[bytes, bytes]:
    """Return the client's key and the server's. That takes a millisecond, so they are cached."""
    salted = hashlib.pbkdf2_hmac("sha256", secret, salt, ITERATIONS)
    return _sign(salted, b"Client Key"), _sign(salted, b"Server Key")


def make_proofs(keys: tuple[bytes, bytes], transcript: bytes) -> tuple[bytes, bytes]:
    """Return the client's proof and the server's, in base64. The RFC's AuthMessage is signed."""
    client_key, server_key = keys
    signature = _sign(hashlib.sha256(client_key).digest(), transcript)
    proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
    return b64encode(proof), b64encode(_sign(server_key, transcript))


class ScramClient:
    """The client's side of one exchange. ``server`` is a name of the server that it means."""

    def __init__(self, secret: bytes, server: bytes, nonce: bytes) -> None:
        self._secret = secret
        self._server = server
        self._nonce = nonce
        self._first = b"n=default,r=" + nonce
        self._expected = b""

    def begin(self) -> bytes:
        """Return the first message."""
        return HEADER + self._first

    def answer(self, challenge: bytes) -> bytes:
        """Return the message with the client's proof. Raises ScramError."""
        nonces = challenge.partition(b",")[0].removeprefix(b"r=")
        if challenge != _format_challenge(nonces) or not nonces.startswith(self._nonce):
            raise ScramError
        unsigned = _format_binding(self._server) + b",r=" + nonces
        transcript = b",".join((self._first, challenge, unsigned))
        proof, signature = make_proofs(derive_keys(self._secret), transcript)
        self._expected = b"v=" + signature
        return unsigned + b",p=" + proof

    def verify(self, message: bytes) -> None:
        """Raise ScramError unless the server's last message proves that it has the secret."""
        if not self._expected or not hmac.compare_digest(message, self._expected):
            raise ScramError


class ScramServer:
    """The server's side of one exchange, from the client's first message on. Raises ScramError.

    ``challenge`` is the reply to that message.
    """

    def __init__(self, message: bytes, nonce: bytes) -> None:
        self._first = message.removeprefix(HEADER)
        user, _, theirs = self._first.partition(b",r=")
        is_valid = user == b"n=default" and theirs.replace(b"-", b"").replace(b"_", b"").isalnum()
        if not is_valid or len(message) > MAX_MESSAGE_BYTES:
            raise ScramError
        self._nonces = theirs + nonce
        self.challenge = _format_challenge(self._nonces)

    def finish(
        self, message: bytes, secrets: Iterable[bytes], names: Collection[bytes]
    ) -> tuple[bytes, bytes]:
        """Return the secret that the client has proved, and the reply with the server's proof.

        ``names`` are those by which a client may mean this server. Raises ScramError.
        """
        unsigned, _, given = message.partition(b",p=")
        binding, _, nonces = unsigned.partition(b",r=")
        if nonces != self._nonces:
            raise ScramError
        meant, *excepted = _read_binding(binding).split(EXCEPT)
        if meant not in names or any(name in names for name in excepted):
            raise WrongBinding
        transcript = b",".join((self._first, self.challenge, unsigned))
        for secret in secrets:
            proof, signature = make_proofs(derive_keys(secret), transcript)
            if hmac.compare_digest(proof, given):
                return secret, b"v=" + signature
        raise ScramError


def _sign(key: bytes, text: bytes) -> bytes:
    return hmac.digest(key, text, "sha256")


def _format_challenge(nonces: bytes) -> bytes:
    return b"r=%b,s=%b,i=%d" % (nonces, b64encode(SALT), ITERATIONS)


def _format_binding(server: bytes) -> bytes:
    return b"c=" + b64encode(HEADER + server)


def _read_binding(attribute: bytes) -> bytes:
    try:
        server = b64decode(attribute.removeprefix(b"c=")).removeprefix(HEADER)
    except ValueError:
        raise ScramError from None
    if attribute != _format_binding(server):
        raise ScramError
    return server
