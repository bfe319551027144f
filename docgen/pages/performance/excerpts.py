"""The generated tables in the README."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from bench.results import PUBLISHED_RUN, Result, Run
from docgen.pages.performance import durable
from docgen.pages.performance.blocks import Block, format_blocks, ours, tabulate, theirs
from docgen.pages.performance.rounding import format_figure

_GENERATED: Final = re.compile(r"(<!-- Generated .*?-->\n).*?(<!-- End)", re.DOTALL)
_LOST_HOST: Final = re.compile(
    r"^\| A host is lost[^|]*\| ([\d.]+) s[^|]*\| ([\d.]+) s", re.MULTILINE
)


def _summarize(run: Run) -> Iterator[Block]:
    failover = _get_result(run, "failover")
    yield from durable.tabulate_disks(_get_result(run, "shop-durable"))
    outages = {table.title: table["median outage"] for table in failover.tables[1:-1]}
    timeout = failover.options["timeout_ms"] / 1000
    rows = [
        [f"`kill -9`: {title.lower()}", ours(row), theirs(row)] for title, row in outages.items()
    ]
    yield tabulate(
        [f"Outage, with a timeout of {timeout:g} s", "Sentrio", "Redis"], [*rows, _read_lost_host()]
    )


def _read_lost_host() -> list[str]:
    """Return the row for a lost host, which the partition test measures. Raises ValueError."""
    found = _LOST_HOST.search((PUBLISHED_RUN.parent / "partitions.md").read_text(encoding="utf-8"))
    if found is None:
        raise ValueError(
            "partitions.md has no outage for a lost host. Run `tests/long partitions`."
        )
    outages = [format_figure(float(seconds) * 1000, "ms") for seconds in found.groups()]
    return ["[A whole host is lost](docs/partitions.md#outages)", *outages]


# By the path of the page, from `docs/`.
EXCERPTS: Final[dict[str, Callable[[Run], Iterator[Block]]]] = {
    "../README.md": _summarize,
}


def update_excerpt(name: str, page: str, run: Run) -> str:
    """Return the text of a page with a new excerpt between its two comments. Raises ValueError."""
    excerpt = format_blocks(EXCERPTS[name](run))
    return _GENERATED.sub(lambda found: f"{found[1]}\n{excerpt}\n{found[2]}", page)


def _get_result(run: Run, name: str) -> Result:
    result = run.results.get(name)
    if result is None or result.error:
        raise ValueError(
            f"The benchmark {name} has no complete result. "
            f"Run `./run bench --json docs/performance.json {name}`."
        )
    return result
