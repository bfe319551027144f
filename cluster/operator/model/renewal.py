"""Lets a program that runs next to a server pick up a rotated password or cluster secret.

The archiver, the console and `sentrio cluster form` read their password once, from a file that is
never rewritten. If FOLLOW_VARIABLE names a server's `credentials.json`, each new connection looks
up the password in that file, and uses its replacement if it has been rotated.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from sentrio.node.config.credentials import PASSWORD, SECRET, read_changes

FOLLOW_VARIABLE: Final = "SENTRIO_CREDENTIALS_FILE"


def renew_value(value: str, kinds: tuple[str, ...]) -> str:
    """Return the replacement for a rotated credential, or ``value`` itself if there is none.

    ``kinds`` are the kinds of credential that ``value`` may be. The first replacement found is
    used.
    """
    path = os.environ.get(FOLLOW_VARIABLE)
    if path and value:
        # If the file is unreadable, keep the old value. If that value is no longer valid, the login
        # will report the error.
        with contextlib.suppress(OSError, ValueError):
            changes = read_changes(path)
            renewed = (changes[kind].renew(value) for kind in kinds if kind in changes)
            return next((each for each in renewed if each != value), value)
    return value


def renew_credentials(credentials: Credentials) -> Credentials:
    """Return the credentials with the default user's current password.

    The credentials of any other user are returned unchanged.
    """
    if credentials.user not in ("", "default"):
        return credentials
    return credentials._replace(password=renew_value(credentials.password, (PASSWORD, SECRET)))


class RenewingConnection(AsyncConnection):
    """A connection that logs in with the current credentials whenever it opens."""

    async def _open(self) -> trio.abc.Stream:
        if not self.is_open:
            self.credentials = renew_credentials(self.credentials)
        return await super()._open()
