"""Login tokens, with which a router's client stays logged in after its password has been removed.

In Redis, a connection stays logged in when its password is removed. But a router opens new
connections for a client long after the client's AUTH: after a failover, or for a blocking command.
If a node refuses the password then, the router sends a token in its place. The token says that the
nodes have accepted this password earlier, and is signed with a credential that the router and the
nodes share.

A token consists of PREFIX, the role, the password's SHA-256, and an HMAC over these parts and the
user's name. Hashes are written in hexadecimal.

>>> token = make_token(b"secret", b"shop", b"old", False)
>>> is_signed(token, b"secret", b"shop"), is_signed(token, b"secret", b"admin")
(True, False)
"""

# Compiled by mypyc.
from __future__ import annotations

import hmac
from typing import Final

from sentrio.node.acl.user import HASH_LENGTH, digest_password

PREFIX: Final = b"sentrio-login:"
OPERATOR_PREFIX: Final = PREFIX + b"operator:"
USER_PREFIX: Final = PREFIX + b"user:"


def make_token(key: bytes, name: bytes, password: bytes, is_operator: bool) -> bytes:
    """Return the token for a client that has logged in with this name and password."""
    claim = (OPERATOR_PREFIX if is_operator else USER_PREFIX) + digest_password(password)
    return claim + _sign(key, name, claim)


def is_signed(token: bytes, key: bytes, name: bytes) -> bool:
    """Return whether a token was made with this key, and for this user."""
    return hmac.compare_digest(token[-HASH_LENGTH:], _sign(key, name, token[:-HASH_LENGTH]))


def read_digest(token: bytes) -> bytes:
    """Return the hash of the password in a signed token."""
    return token[-2 * HASH_LENGTH : -HASH_LENGTH]


def _sign(key: bytes, name: bytes, claim: bytes) -> bytes:
    return hmac.new(key, claim + b" " + name, "sha256").hexdigest().encode()
