"""The page of applications that work with our nodes, from the tests that run them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container, Sequence
from typing import Final

from docgen.pages.commands import installed_commands
from docgen.pages.markdown import format_table
from tests.applications.catalogue import SEARCH, TITLES, Application, list_uses

NAME: Final = "reference/compatibility.md"

_INTRODUCTION: Final = """\
# Tested applications

<!-- Written by `python -m docgen.pages` from the tests in tests/applications. -->

Simple commands work with any client. Most of the applications and libraries below demand more,
because they keep their logic in Lua scripts. The tests run each one against a single Sentrio node,
a three-node cluster (if the application supports clusters) and a cluster behind a
[router](router.md), with real Redis servers as the reference. *Version* is the most recent one
tested.

Behind a router, they need only a plain URL and no hash tags. With synchronous replication,
RQ, Dramatiq and BullMQ run each job exactly once while masters are being killed, and Django loses
no sessions. The libraries that need [JSON](json.md) and [search](search.md) also run across a
killed master. Their tests check fixed results, since the reference servers lack those modules.

**For Celery to run each task exactly once, use `--without-gossip` and
`worker_enable_remote_control = False`.** Gossip and remote control subscribe to channels,
and a failover [disconnects subscribers](router.md#subscriptions-and-tracking).
A worker of Celery 5.7 then puts back the tasks that it has not acknowledged. With `acks_late` or
the `solo` pool, that includes a task that has already run.

Dramatiq and BullMQ compute key names inside their scripts, so the router executes those scripts
itself, which takes additional round trips. With `namespace="{dramatiq}"` or
`prefix: "{bull}"`, a node executes them instead, and all their keys live on one shard.

"""

_HEAD: Final = ("Application", "Version", "In the tests, it", "One node", "Cluster", "Router")

_NOTES: Final = """
## Job queues with a backlog

[BullMQ](https://docs.bullmq.io) with flows, [Sidekiq](https://sidekiq.org) 6.4,
[Laravel's queue](https://laravel.com/docs/queues) 8 and [saq](https://github.com/tobymao/saq) 0.26
each get a backlog of 200,000 jobs of 1 kB, of which 50,000 are due at once. 100 workers use two
routers with a plain URL, while every master is killed and a shard is added. A file outside Sentrio
records each run. The test (`tests/applications/test_backlog.py`) fails if a job is lost or runs
twice, or if the library reports an error. It turns off the timers with which the libraries repeat a
slow worker's job, since those make duplicates on any server.

## Client notes

ioredis 5 sends a command to the wrong node if its key contains `{}` followed by another `}`, as
JSON often does: `posts:[{},{"limit":5}]`. The cluster redirects it, so each such command takes two
requests. ioredis 6.1 fixes this.

ioredis 6.2 and iovalkey 0.4 do not know Valkey's `DELIFEQ` command, and send its key without their
`keyPrefix`.
"""


def _row(application: Application, texts: Sequence[str], commands: Container[str]) -> Sequence[str]:
    missing = [TITLES[name] for name in application.needs if name.lower() not in commands]
    works = f"not yet, needs {' and '.join(missing)}" if missing else "works"
    without_cluster = (
        "not tested" if SEARCH in application.needs else "not supported by the application"
    )
    return (
        f"[{application.name}]({application.address})",
        application.find_version(),
        "; ".join(texts),
        works,
        works if application.in_clusters else without_cluster,
        works,
    )


def write() -> str:
    """Return the whole page."""
    commands = {command.spec.name for command in installed_commands()}
    texts: defaultdict[Application, list[str]] = defaultdict(list)
    for use in list_uses():
        texts[use.application].append(use.text)
    rows = [_row(each, texts[each], commands) for each in texts]
    return _INTRODUCTION + format_table(_HEAD, rows) + _NOTES


def hide_versions(page: str) -> str:
    """Return the page without the versions, which change with each release of an application."""
    return re.sub(r"^(\| \[[^|]*\|)[^|]*\|", r"\1 |", page, flags=re.MULTILINE)
