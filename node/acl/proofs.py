"""Proofs of a login, with which a router acts for its clients without keeping their passwords.

A node answers the AUTH of a router's client with a *proof*: OPERATOR for the cluster secret, NOPASS
for a user that needs no password, and otherwise the password's SHA-256. It is followed by the
user's identity, if the user has one. The router presents the proof with the client's requests. As
in Redis, a login thus outlasts its password. But it is never valid for a new user with the same
name.

A proof is not a credential. Nodes accept it only on a connection whose own user may act for others
(:meth:`~.users.Users.may_impersonate`). On such a connection, AUTH also takes PROOF_PREFIX and a
proof in place of a password.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

OPERATOR: Final = b"operator"
NOPASS: Final = b"nopass"
CERTIFICATE: Final = b"certificate"  # only for a node's own clients
PROOF_PREFIX: Final = b"sentrio-login:"
SEPARATOR: Final = b":"


def format_identity(number: int) -> bytes:
    """Return what follows the proofs of a user with this identity, which is 0 if it has none."""
    return b"%b%d" % (SEPARATOR, number) if number else b""


def split_proof(proof: bytes) -> tuple[bytes, int]:
    """Return a proof without the user's identity, and that identity or 0.

    >>> split_proof(NOPASS + format_identity(7))
    (b'nopass', 7)
    """
    login, _, number = proof.partition(SEPARATOR)
    return login, int(number) if number.isdigit() else 0
