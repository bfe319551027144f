"""Shares the same servers among the tests of a run."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from sentrio.node.client.errors import ErrorReply
from sentrio.testing.errors import NotHealthy, StartFailed
from sentrio.testing.group import ServerGroup
from sentrio.testing.programs import Directives

G = TypeVar("G", bound=ServerGroup[Any])

MAX_ERROR_CHARACTERS: Final = 200


class FixturePool:
    """Holds one fixture of each kind, which starts when a test first needs it.

    ``directives`` are passed to every fixture.
    """

    def __init__(self, directives: Directives | None = None) -> None:
        self._directives = directives
        self._groups: dict[type, ServerGroup[Any]] = {}

    @contextmanager
    def acquire(self, kind: type[G]) -> Iterator[G]:
        """Provide the shared fixture of this kind to one test, reset to its initial state.

        If an earlier test has broken the fixture beyond repair, a new fixture replaces it.

        Raises StartFailed or NotHealthy if a new fixture does not come up.
        """
        group = self._groups.get(kind)
        if group is not None:
            try:
                group.empty()
            except (ErrorReply, NotHealthy, OSError, StartFailed) as error:
                name = kind.__name__
                text = f"An earlier test has broken the shared {name}. This one gets a new one: "
                warnings.warn(f"{text}{str(error)[:MAX_ERROR_CHARACTERS]}", stacklevel=2)
                group.stop()
                group = None
        if group is None:
            group = self._groups[kind] = kind(directives=self._directives).start()
        assert isinstance(group, kind)
        for server in group.members:
            server.is_reported = True
        try:
            yield group
        finally:
            for server in group.members:
                server.is_reported = False

    def close(self) -> None:
        """Stop all fixtures."""
        for group in self._groups.values():
            group.stop()
