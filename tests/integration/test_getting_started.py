"""The first page's examples with redis-cli and redis-py work as shown, through a router."""

from __future__ import annotations

import ast
import re
import subprocess

import redis

from sentrio.testing import Cluster, ServerProcess, scale_timeout
from tests.conftest import require_program
from tests.installation import ROOT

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
        assert before.startswith("$ redis-cli"), before
        requests, replies = zip(
            *[exchange.split("\n", maxsplit=1) for exchange in exchanges], strict=True
        )
        options = before.split()[2:]
        done = subprocess.run(
            [require_program("redis-cli"), "-p", str(router.port), "--no-raw", *options],
            input="\n".join(requests) + "\n",
            capture_output=True,
            text=True,
            timeout=scale_timeout(60),
            check=False,
        )
        # redis-cli ends an error with an empty line when it is not interactive.
        assert done.stdout.replace("\n\n", "\n") == "".join(replies), done.stdout
    check_program(router)


def check_program(router: ServerProcess) -> None:
    """Check the example with redis-py, which uses the data of the examples before it."""
    (program,) = find_blocks("python")
    setup, _, calls = program.partition("\n\n")
    assert setup == "import redis"
    start, *lines = calls.splitlines()
    assert start == "db = redis.Redis(decode_responses=True)"
    with redis.Redis(port=router.port, decode_responses=True) as db:
        for line in lines:
            call, _, reply = line.partition("#")
            # `eval` is safe here: the text comes from the page.
            assert eval(call, {"db": db}) == ast.literal_eval(reply.strip()), line
