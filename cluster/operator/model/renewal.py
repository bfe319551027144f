"""Lets a program that runs next to a server pick up a rotated cluster secret.

The archiver, the console and `sentrio cluster form` read the secret once, from a file that is never
rewritten. If FOLLOW_VARIABLE names a server's `credentials.json`, each new connection looks up the
secret in that file, and uses its replacement if it has been rotated.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from sentrio.node.config.credentials import SECRET, read_changes

FOLLOW_VARIABLE: Final = "SENTRIO_CREDENTIALS_FILE"
FOLLOWER: Final = "sentrio-follows-secret"
"""The library name that marks a client which picks up a rotated secret by itself."""


def renew_secret(value: str) -> str:
    """Return the replacement for a rotated secret, or ``value`` itself if there is none."""
    path = os.environ.get(FOLLOW_VARIABLE)
    if path and value:
        # If the file is unreadable, keep the old value. If that value is no longer valid, the login
        # will report the error.
        with contextlib.suppress(OSError, ValueError):
            if change := read_changes(path).get(SECRET):
                return change.renew(value)
    return value


def renew_credentials(credentials: Credentials) -> Credentials:
    """Return the credentials with the current cluster secret in place of a former one.

    The secret may also be the default user's password, as that of SENTRIO_AUTH.
    """
    credentials = credentials._replace(secret=renew_secret(credentials.secret))
    if credentials.user not in ("", "default"):
        return credentials
    return credentials._replace(password=renew_secret(credentials.password))


class RenewingConnection(AsyncConnection):
    """A connection that logs in with the current credentials whenever it opens."""

    async def _open(self) -> trio.abc.Stream:
        if self.is_open:
            return await super()._open()
        self.credentials = renew_credentials(self.credentials)
        stream = await super()._open()
        if (
            self.credentials.secret
            and not self.credentials.password
            and FOLLOW_VARIABLE in os.environ
        ):
            await self.pipeline([("CLIENT", "SETINFO", "LIB-NAME", FOLLOWER)])
        return stream
