"""With synchronous replication, a working append-only file replaces the default save points."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.config.durability import DEFAULT_SAVE_POINTS
from sentrio.node.server.server import ShutdownRefused, ShutdownRequest
from tests.unit.node.persistence.logged import LoggedNode

DEFAULT: Final = ("--save", *DEFAULT_SAVE_POINTS)


def start(*options: str, is_synchronous: bool = True) -> closing[LoggedNode]:
    node = LoggedNode(*options)
    node.server.config.adopt("sync-replication", is_synchronous)  # this needs no sentinels
    node.batch("SET a 1")
    return closing(node)


@pytest.mark.parametrize("is_final", [False, True])
@pytest.mark.parametrize(
    ("options", "is_synchronous", "saves"),
    [
        (DEFAULT, True, False),
        (DEFAULT, False, True),
        (("--save", "60", "1"), True, True),
        ((*DEFAULT, "--appendonly", "no"), True, True),
    ],
)
def test_only_a_redundant_snapshot_is_skipped(
    folder: Path, options: tuple[str, ...], is_synchronous: bool, saves: bool, is_final: bool
) -> None:
    with start(*options, is_synchronous=is_synchronous) as node:
        if is_final:
            node.server.finish_shutdown(ShutdownRequest(()))
        else:
            node.advance(3602)
            node.settle()
    assert (folder / "dump.rdb").exists() == saves


def test_a_node_whose_log_fails_does_not_exit_without_a_snapshot(folder: Path) -> None:
    with start(*DEFAULT) as node:
        node.files.fill(0)
        node.batch("SET b 1")
        with pytest.raises(ShutdownRefused):
            node.server.finish_shutdown(ShutdownRequest(()))
