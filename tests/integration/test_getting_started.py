"""The first page's examples with `sentrio cli` and redis-py work as shown, and need only Python."""

from __future__ import annotations

import ast
import re
import subprocess
from typing import Any

from sentrio.cluster.operator.model.local.plan import FIRST_PORT, SENTINEL_PORT_OFFSET
from sentrio.testing import SENTRIO, Cluster, scale_timeout, wait_until
from tests.support.checkout.installation import ROOT
from tests.support.checkout.pages import list_command_lines

PAGE = ROOT / "docs/tutorial/getting-started.md"
PROMPT = re.compile(r"^127\.0\.0\.1:6379(?:\[\d+\])?(?:\(TX\))?> ", re.MULTILINE)


def find_blocks(kind: str) -> list[str]:
    """Return the page's code blocks of a language."""
    return re.findall(rf"```{kind}\n(.*?)```", PAGE.read_text(), re.DOTALL)


def test_tour(sentrio_cluster: Cluster) -> None:
    router = sentrio_cluster.router
    sessions = [block for block in find_blocks("console") if PROMPT.search(block)]
    assert sessions
    for session in sessions:
        before, *exchanges = PROMPT.split(session)
        assert before == "$ sentrio cli\n"
        requests, replies = zip(
            *[exchange.split("\n", maxsplit=1) for exchange in exchanges], strict=True
        )
        done = subprocess.run(
            [*SENTRIO, "cli", "-p", str(router.port), "--no-raw"],
            input="\n".join(requests) + "\n",
            capture_output=True,
            text=True,
            timeout=scale_timeout(60),
            check=False,
        )
        assert done.stdout == "".join(replies), done.stderr
    check_program('os.environ["REDIS_URL"]', repr(f"redis://127.0.0.1:{router.port}"))


def test_the_sentinel_example_reaches_all_masters(sentrio_cluster: Cluster) -> None:
    # The reader's cluster has a router, which SENTINEL MASTERS lists after the shards.
    assert sentrio_cluster.router.call("PING")
    sentinel = sentrio_cluster.sentinels[0]
    wait_until(
        lambda: "master,router" in repr(sentinel.call("SENTINEL", "MASTERS")), "the router's entry"
    )
    check_program(str(FIRST_PORT + SENTINEL_PORT_OFFSET), str(sentinel.port))


def test_only_the_tutorial_on_redirects_needs_redis_programs() -> None:
    pages = PAGE.parent.glob("*.md")
    lines = [line for page in pages for line in list_command_lines(page)]
    assert {line.page for line in lines if "redis-" in line.text} == {"docs/tutorial/cluster.md"}


def check_program(old: str, new: str) -> None:
    """Run the Python example that contains ``old``, with ``new`` in its place.

    A comment after an expression shows its value.
    """
    (program,) = (block for block in find_blocks("python") if old in block)
    assert "#" in program
    names: dict[str, Any] = {}
    for line in program.replace(old, new).splitlines():
        code, _, value = line.partition("#")
        if value:
            assert eval(code, names) == ast.literal_eval(value.strip()), line
        else:
            exec(code, names)
