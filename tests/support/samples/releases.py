"""The folders that each release has written, which `tests/tools/release_folders.py` packs.

An archive in `tests/releases/` has those of these folders that its release could write:

| name | content |
| --- | --- |
| `node` | a node with a snapshot, a log and a rewritten config file |
| `sentinel` | a sentinel that monitors this node |
| `up` | a cluster of `sentrio up` with the default options |
| `backup` | a backup of that cluster |
| `up-options` | one with a password, a user, a log, and an archive in its own folder |
| `deploy` | a deployment on HOSTS |

Beside each folder with data, `NAME.json` has the release's own replies to READS.
"""

from __future__ import annotations

import tarfile
from pathlib import Path
from typing import Final

from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import OK, Argument, Client, Error

RELEASES: Final = (
    *("2203367", "5f93c53", "50190e3b", "6fe3e72c"),
    *("4664066d", "c1e83223", "0a4a408f", "255843547"),
)
"""The commits of the releases, oldest first."""
ARCHIVES: Final = ROOT / "tests/releases"
ORIGIN: Final = "/srv/shop"
"""The folder in which the files say that they were written."""
HOSTS: Final = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
FIRST_PASSWORD: Final = "the-first-password"
SECOND_PASSWORD: Final = "the-second-password"
"""The password of `up-options`. The releases in ROTATING have retired the first in its favour."""
ROTATING: Final = ("c1e83223", "0a4a408f", "255843547")
USER: Final = ("shop", "the-shops-password")

_LIBRARY: Final = "#!lua name=shop\nredis.register_function('price', function() return 42 end)"
WRITES: Final[list[tuple[Argument, ...]]] = [
    ("SET", "session", "alice", "EXAT", 2**33),
    ("RPUSH", "queue", "a", "b", "c"),
    ("SADD", "tags", 1, 2, 3),
    ("HSET", "user:1", "name", "alice", "city", "Oslo"),
    ("ZADD", "scores", 1.5, "alice", 2, "bob"),
    ("XADD", "events", "1-1", "kind", "order"),
    ("XGROUP", "CREATE", "events", "workers", 0),
    ("XREADGROUP", "GROUP", "workers", "one", "STREAMS", "events", ">"),
    ("JSON.SET", "cart", "$", '{"items":[1,2]}'),
    ("FUNCTION", "LOAD", _LIBRARY),
    ("FT.CREATE", "users", "PREFIX", 1, "user:", "SCHEMA", "city", "TAG"),
]
LATER_WRITES: Final[list[tuple[Argument, ...]]] = [
    ("INCRBY", "visits", 7),
    ("LPOP", "queue"),
    ("MSET", "a", 1, "b", 2),  # in two shards
]
"""The writes after the snapshot, which only the log has."""
READS: Final[list[tuple[Argument, ...]]] = [
    *(("GET", key) for key in ("session", "visits", "a", "b")),
    ("EXPIRETIME", "session"),
    ("LRANGE", "queue", 0, -1),
    ("SMEMBERS", "tags"),
    ("HMGET", "user:1", "name", "city"),
    ("ZRANGE", "scores", 0, -1, "WITHSCORES"),
    ("XRANGE", "events", "-", "+"),
    ("XPENDING", "events", "workers"),
    ("JSON.GET", "cart"),
    ("FCALL", "price", 0),
    ("FT.SEARCH", "users", "@city:{Oslo}", "NOCONTENT"),
]


def find_port(release: str, name: str) -> int:
    """Return the first port of a folder. The next two belong to it too.

    A cluster keeps its ports. These are outside the ranges of `sentrio.testing.ports`, also with
    the offsets of the bus and the sentinels.
    """
    offset = {"up": 0, "up-options": 4, "node": 8, "sentinel": 9}[name]
    return 10400 + 10 * RELEASES.index(release) + offset


def unpack(release: str, folder: Path) -> None:
    """Put a release's folders into ``folder``, with the modes that the release gave them."""
    with tarfile.open(ARCHIVES / f"{release}.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(folder)


def send(port: int, password: str, *words: Argument) -> object:
    """Send a request on a new connection, and follow a redirection."""
    with Client(port) as client:
        assert not password or client("AUTH", password) == OK
        reply = client(*words)
    if isinstance(reply, Error) and reply.text.startswith(b"MOVED"):
        return send(int(reply.text.rpartition(b":")[2]), password, *words)
    return reply


def read_all(port: int, password: str = "") -> dict[str, str]:
    """Return the replies to READS as text, by request. Errors are left out."""
    replies = {" ".join(map(str, words)): send(port, password, *words) for words in READS}
    return {key: repr(reply) for key, reply in replies.items() if not isinstance(reply, Error)}
