"""The one version of all protocols between Sentrio's servers, and how two servers exchange it.

The server that opens a connection sends GREETING, and hangs up if the reply names another version.
The other server refuses Sentrio's own requests on a connection that has not stated its version
(:mod:`sentrio.node.server.version_check`). On the cluster bus, each ping has the version.

The greeting is a HELLO, which every user may send in every state of a server. Redis and Valkey
reject its option PROXY. A Sentrio without a version knows that option, and rejects the next one.
So one reply of one line tells the three apart.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeGuard

# Raise this with the first change after a release that a server of that release would misread or
# miss: in replication, its stream, the sentinels' votes, the bus, slot moves or a router's
# requests. Then add the upgrade step to the changelog. Files of earlier versions must still load.
# `sentrio deploy` finds this line in the source that it is about to install.
PROTOCOL_VERSION: Final = 1
UNVERSIONED: Final = 0  # a Sentrio that states no version

OPTION: Final = b"sentrio-protocol"
VERSION_FIELD: Final = "sentrio_protocol"  # in INFO
REFUSED_FIELD: Final = "sentrio_refused_peers"  # in INFO, while there are any
UPGRADE_STEP: Final = (
    "Stop all servers, and start them with the new build (docs/how-to/upgrade.md)."
)

_ANSWER: Final = f"{OPTION.decode()} "
_UNKNOWN_OPTION: Final = f"ERR Syntax error in HELLO option '{OPTION.decode()}'"


def make_greeting(version: int) -> tuple[bytes, ...]:
    """Return the request that states a version, and asks for that of the other server."""
    return b"HELLO", b"2", b"PROXY", OPTION, b"%d" % version


GREETING: Final = make_greeting(PROTOCOL_VERSION)
ANSWER: Final = f"{_ANSWER}{PROTOCOL_VERSION}".encode()


def is_greeting(argv: list[bytes]) -> bool:
    """Return whether a request is the greeting of any version."""
    return len(argv) == len(GREETING) and argv[3] == OPTION and tuple(argv[:3]) == GREETING[:3]


def read_answer(text: str | bytes) -> int | None:
    """Return the version that the reply to a greeting shows, or None if it is not Sentrio's.

    ``text`` is the status or the error, without its first byte.

    >>> read_answer("sentrio-protocol 7")
    7
    >>> read_answer("ERR Syntax error in HELLO option 'sentrio-protocol'")
    0
    >>> read_answer("ERR Syntax error in HELLO option 'PROXY'") is None
    True
    """
    line = text if isinstance(text, str) else text.decode(errors="replace")
    if line == _UNKNOWN_OPTION:
        return UNVERSIONED
    number = line.removeprefix(_ANSWER)
    return int(number) if number != line and number.isdecimal() else None


def read_version(info: Mapping[str, str]) -> int | None:
    """Return the version in the fields of INFO SERVER, or None if they are not Sentrio's."""
    if "sentrio_version" not in info:
        return None
    number = info.get(VERSION_FIELD, "")
    return int(number) if number.isdecimal() else UNVERSIONED


def is_other_version(version: int | None) -> TypeGuard[int]:
    """Return whether a peer must be refused. None stands for Redis or Valkey, which never are."""
    return version is not None and version != PROTOCOL_VERSION


def explain_mismatch(peer: str, version: int) -> str:
    """Return why a peer is refused, and the remedy. ``peer`` begins the sentence."""
    return (
        f"{peer} has Sentrio's protocol version {version}, and this build has {PROTOCOL_VERSION}. "
        f"{UPGRADE_STEP}"
    )
