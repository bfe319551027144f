"""Whole runs of a node in the current folder, for the tests of what the next start loads."""

from contextlib import closing
from pathlib import Path

import pytest

from sentrio.node.server.server import LoadFailed
from tests.unit.node.persistence.logged import LoggedNode


def start(*options: str, is_explicit: bool = True) -> closing[LoggedNode]:
    node = LoggedNode(*options, is_explicit=is_explicit)
    for hook in node.server.loaded_hooks:
        hook()
    node.sync()
    return closing(node)


def run(*requests: str, options: tuple[str, ...] = (), is_explicit: bool = True) -> None:
    """Start a node, execute each request to its end, and kill the node."""
    with start(*options, is_explicit=is_explicit) as node:
        for request in requests:
            node.batch(request)
            node.settle()


def read_order(*options: str, is_explicit: bool = True) -> object:
    with start(*options, is_explicit=is_explicit) as node:
        return node.client("GET", "order") or None


def read_refusal(*options: str, is_explicit: bool = True) -> str:
    """Return the log of a start that fails."""
    Path("log").write_text("")
    with closing(LoggedNode(*options, load=False, is_explicit=is_explicit)) as node:
        with pytest.raises(LoadFailed):
            node.load()
        return node.log
