"""The page of applications that work with our nodes, from the tests that run them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from docgen.pages.markdown import format_table
from tests.applications.catalogue import SEARCH, Application, list_uses

NAME: Final = "reference/compatibility.md"

_INTRODUCTION: Final = """\
# Tested applications

<!-- Written by `python -m docgen.pages` from the tests in tests/applications. -->

The applications and libraries below demand more of a server than simple commands do, mostly because
they keep their logic in Lua scripts. Behind a [router](router.md), they need only a plain URL and
no hash tags. The tests run each of them on a single node and behind a router, and compare the
results with those on a real Redis. Those that need JSON or search are checked against fixed
results instead. [Job queues](../how-to/connect.md#job-queues) has the settings that matter.

While masters are being killed, RQ, Dramatiq and BullMQ run each job exactly once, and Django loses
no sessions.

The last column says whether the application also works with its cluster client, directly at the
nodes.

"""

_HEAD: Final = ("Application", "Version", "In the tests, it", "Cluster client")

_NOTES: Final = """
## Job queues with a backlog

[BullMQ](https://docs.bullmq.io) with flows, [Sidekiq](https://sidekiq.org) 6.4,
[Laravel's queue](https://laravel.com/docs/queues) 8 and [saq](https://github.com/tobymao/saq) 0.26
each get a backlog of 200,000 jobs of 1 kB, of which 50,000 are due at once. 100 workers use two
routers, while every master is killed and a shard is added. The test
(`tests/applications/test_backlog.py`) fails if a job is lost or runs twice, or if the library
reports an error. It turns off the timers with which the libraries repeat a slow worker's job, since
those make duplicates on any server.
"""


def _row(application: Application, texts: Sequence[str]) -> Sequence[str]:
    without_cluster = "not tested" if SEARCH in application.needs else "has none"
    return (
        f"[{application.name}]({application.address})",
        application.find_version(),
        "; ".join(texts),
        "works" if application.in_clusters else without_cluster,
    )


def write() -> str:
    """Return the whole page."""
    texts: defaultdict[Application, list[str]] = defaultdict(list)
    for use in list_uses():
        texts[use.application].append(use.text)
    rows = [_row(each, texts[each]) for each in texts]
    return _INTRODUCTION + format_table(_HEAD, rows) + _NOTES


def hide_versions(page: str) -> str:
    """Return the page without the versions, which change with each release of an application."""
    return re.sub(r"^(\| \[[^|]*\|)[^|]*\|", r"\1 |", page, flags=re.MULTILINE)
