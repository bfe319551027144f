"""Hides the secrets in a request from MONITOR and the slow log, whether or not it is valid."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.config.syntax import decode
from sentrio.node.protocol.peer_version import is_greeting

if TYPE_CHECKING:
    from sentrio.node.config import Config
    from sentrio.node.engine.command import Command

REDACTED: Final = b"(redacted)"
# The position from which all arguments of a command are secret.
SECRET_FROM: Final = {
    b"auth": 1,
    b"credentials": 2,
    b"acl|setuser": 3,
    b"cluster|retire-passwords": 2,
}
# The options of a command that are followed by secrets, with the number of these.
SECRET_OPTIONS: Final = {
    b"migrate": {b"auth": 1, b"auth2": 2},
    b"sentinel|set": {b"auth-pass": 1},
    b"sentinel|config": {b"sentinel-pass": 1},
}


def redact_request(config: Config, command: Command, argv: list[bytes]) -> list[bytes]:
    """Return a request as MONITOR and the slow log may show it."""
    if command.name == b"hello":
        return _redact_hello(argv)
    secrets = set(range(SECRET_FROM.get(command.name, len(argv)), len(argv)))
    if options := SECRET_OPTIONS.get(command.name):
        for at, word in enumerate(argv, 1):
            secrets.update(range(at, at + options.get(word.lower(), 0)))
    elif command.name == b"config|set":
        for at, word in enumerate(argv, 1):
            if (directive := config.find(decode(word))) and directive.sensitive:
                # A value with a space that was not quoted makes the number of words odd.
                secrets.update(range(at, len(argv) if len(argv) % 2 else at + 1))
    if not secrets:
        return argv
    return [REDACTED if at in secrets else word for at, word in enumerate(argv)]


def _redact_hello(argv: list[bytes]) -> list[bytes]:
    """Hide all words that are not known to be harmless, since a login may be misspelt."""
    if is_greeting(argv):
        return argv
    shown = argv[:2] if argv[1:2] and len(argv[1]) == 1 and argv[1].isdigit() else argv[:1]
    while len(shown) < len(argv):
        at = len(shown)
        option = argv[at].lower()
        if option == b"auth":
            shown += [argv[at], REDACTED, REDACTED]
        elif option == b"setname":
            shown += argv[at : at + 2]
        else:
            shown.append(argv[at] if option == b"proxy" else REDACTED)
    return shown[: len(argv)]
