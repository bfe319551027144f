"""The page of applications that work with our nodes, from the tests that run them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container, Sequence
from typing import Final

from docs.pages.commands import installed_commands
from tests.applications.catalogue import TITLES, Application, list_uses

NAME: Final = "reference/compatibility.md"

_INTRODUCTION: Final = """\
# Compatibility

<!-- Written by `python -m docs.pages` from the tests in tests/applications. -->

Any client works for single commands. Most of the applications and libraries below need more of a
server: their state changes in Lua scripts. The tests run each of them with a Sentrio node, with a
cluster of three if the application supports clusters, with such a cluster behind a
[router](router.md), and with real redis-servers as the judge. *Version* is the one that was tested
last.

Behind a router, they need a plain URL and no hash tag. With synchronous replication, Celery, RQ,
Dramatiq and BullMQ also run each job exactly once while masters are killed, and Django loses no
session. Dramatiq and BullMQ compute key names in their scripts, so the router executes these
itself, with a round trip for each command. With `namespace="{dramatiq}"` or `prefix: "{bull}"`,
a node executes them, and all their keys are in one shard.

| application | version | what it does in the tests | one node | cluster | cluster behind a router |
| --- | --- | --- | --- | --- | --- |
"""

_NEWER_COMMANDS: Final = """
## ioredis in clusters

ioredis 5 sends a command to the wrong node if `{}` stands before another `}` in its key, as in
JSON: `posts:[{},{"limit":5}]`. The cluster redirects it, so each takes two requests. ioredis 6.1
finds the right node.

## Newer commands

Some commands of Redis 8 and Valkey 9 exist, too: [commands.md](commands.md) shows *since* which
version. Where the two differ, this server follows Redis:

| command | as in Redis, and here | Valkey |
| --- | --- | --- |
| `SET` | also compares with `IFNE`, `IFDEQ` and `IFDNE` | 9.1 has only `IFEQ` |
| `DELEX` | the condition is optional, and may compare digests; a key of another type is an `ERR` \
| 9.2 needs `IFEQ` or `IFNE`; a key of another type is a `WRONGTYPE` |
| `MSETEX` | "invalid numkeys value", "wrong number of key-value pairs" \
| "invalid numkeys value or out of range", "syntax error" |
| `INCREX` | has no conditions | 9.2 also has `NX` and `XX` |
| `CLIENT LIST ID` | one line for each ID, in their order | one line for each client |
| `CLIENT KILL ID 1 ID 2` | closes only the last one | closes both |

`DELIFEQ` is a command of Valkey only. ioredis 6.2 and iovalkey 0.4 do not know it, and send its key
without their `keyPrefix`.

Replicas and the append-only file get `SET`, `MSET` and `DEL` instead of the newer commands, so
older servers can read them. But they get `LMOVEM`, and `COUNT` of `ZUNIONSTORE` and `ZINTERSTORE`,
as they are, like those of Redis. So do not use these while a replica is an older server.

`COMMANDLOG` comes from Valkey, `HOTKEYS` from Redis. Both report the sizes that the original does,
with these exceptions: inline commands have the size that they would have as arrays, a redacted
argument has the size of the word `(redacted)`, and `COMMANDLOG` does not add messages of subscribed
channels to the next reply. With `SLOTS`, `HOTKEYS` also counts scripts that have called commands,
which Redis 8.8 forgets.

`LSET` refuses every index outside the list. Redis 8.8 and Valkey 9.1 keep only the lowest 32 bits
of it, so 4294967296 replaces the first element there.

`GEOSEARCH` and `GEORADIUS` find the same members around longitude 180 as around -180. Redis 8.8 and
Valkey 9.1 miss some of them around 180 (`findings/geosearch-at-longitude-180.sh`).

`SORT` reads an empty element as 0 and skips leading spaces, as Redis 7 does. Redis 8.8 and Valkey
9.1 refuse both.

Scripts pass a number to a command as the shortest text that reads back as the same double. Redis
8.8 prints a few doubles with other digits, such as 1e23 as `99999999999999990000000`, and 0/0 as
`-nan`.
"""


def _row(application: Application, texts: Sequence[str], commands: Container[str]) -> str:
    missing = [TITLES[name] for name in application.needs if name.lower() not in commands]
    works = f"not yet, needs {' and '.join(missing)}" if missing else "works"
    cells = (
        f"[{application.name}]({application.address})",
        application.find_version(),
        "; ".join(texts),
        works,
        works if application.in_clusters else "not supported by the application",
        works,
    )
    return f"| {' | '.join(cells)} |\n"


def write() -> str:
    """Return the whole page."""
    commands = {command.spec.name for command in installed_commands()}
    texts: defaultdict[Application, list[str]] = defaultdict(list)
    for use in list_uses():
        texts[use.application].append(use.text)
    rows = "".join(_row(each, texts[each], commands) for each in texts)
    return _INTRODUCTION + rows + _NEWER_COMMANDS


def hide_versions(page: str) -> str:
    """Return the page without the versions, which change with each release of an application."""
    return re.sub(r"^(\| \[[^|]*\|)[^|]*\|", r"\1 |", page, flags=re.MULTILINE)
