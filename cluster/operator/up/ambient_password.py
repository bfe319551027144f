"""Keeps REDISCLI_AUTH, which may be meant for another server, from becoming the password."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.local.directives import read_directives
from sentrio.cluster.operator.model.local.plan import SECRET_NAME
from sentrio.cluster.operator.up.sentinels import read_directive
from sentrio.node.config import ConfigFileError

VARIABLE: Final = "REDISCLI_AUTH"


def check_ambient_password(
    folder: Path, saved: Mapping[str, Any], requested: Mapping[str, Any]
) -> None:
    """Raise Refused if VARIABLE is this start's only password, and the folder does not have it.

    ``saved`` has the folder's options, and ``requested`` those of this command. Ignoring the
    variable would start an open cluster for a user who has meant to set a password with it.
    """
    password = os.environ.get(VARIABLE)
    if not password or _list_passwords(requested):
        return
    secret = read_directive(folder / SECRET_NAME, b"cluster-secret")
    if password not in (*_list_passwords(saved), secret):
        raise Refused(
            f"{VARIABLE} may be meant for another server, since the cluster in {folder} has no "
            "such password. To make it the cluster's password, put it in SENTRIO_AUTH. "
            f"Otherwise, unset {VARIABLE}."
        )


def _list_passwords(options: Mapping[str, Any]) -> list[str]:
    """Return the passwords that these options set, also through included files."""
    passwords = [options.get("secret", "")]
    with suppress(ConfigFileError):  # the nodes report an invalid line when they start
        passwords.append(read_directives(options.get("directives", ())).text("requirepass"))
    return [password for password in passwords if password]
