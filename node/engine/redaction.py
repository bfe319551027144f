"""Hides the secrets in a request that a router logs. On a node, the command's handler does that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.config.syntax import decode

if TYPE_CHECKING:
    from sentrio.node.config import Config
    from sentrio.node.engine.command import Command

# Handlers overwrite secret arguments with this, so that SLOWLOG and MONITOR do not show them.
REDACTED: Final = b"(redacted)"
# The position from which all arguments of a command are secret.
SECRET_FROM: Final = {b"auth": 1, b"credentials": 2, b"acl|setuser": 3}
# The options of a command that are followed by secrets, with the number of these.
SECRET_OPTIONS: Final = {b"hello": {b"auth": 2}, b"migrate": {b"auth": 1, b"auth2": 2}}


def redact_request(config: Config, command: Command, argv: list[bytes]) -> list[bytes]:
    """Return a request as a node's MONITOR and SLOWLOG would show it."""
    secrets = set(range(SECRET_FROM.get(command.name, len(argv)), len(argv)))
    if options := SECRET_OPTIONS.get(command.name):
        for at, word in enumerate(argv, 1):
            secrets.update(range(at, at + options.get(word.lower(), 0)))
    elif command.name == b"config|set":
        for at, word in enumerate(argv, 1):
            if (directive := config.find(decode(word))) and directive.sensitive:
                secrets.add(at)
    if not secrets:
        return argv
    return [REDACTED if at in secrets else word for at, word in enumerate(argv)]
