"""Proofs of a login, with which a router acts for its clients without keeping their passwords.

A node answers the AUTH of a router's client with a *proof*: OPERATOR for the cluster secret, NOPASS
for a user that needs no password, and otherwise the password's SHA-256. The router presents the
proof with the client's requests. As in Redis, a login thus outlasts its password. But the hash
tells a deleted user's clients from those of a new user with the same name.

A proof is not a credential. Nodes accept it only on a connection whose own user may act for others
(:meth:`~.users.Users.may_impersonate`). On such a connection, AUTH also takes PROOF_PREFIX and a
proof in place of a password.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

OPERATOR: Final = b"operator"
NOPASS: Final = b"nopass"
PROOF_PREFIX: Final = b"sentrio-login:"
