"""Lends the same servers to one test after another."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

from sentrio.node.client.errors import ErrorReply
from sentrio.testing.errors import NotWhole, StartFailed
from sentrio.testing.group import Obstacle, ServerGroup

F = TypeVar("F", bound=ServerGroup)

LONGEST: Final = 200
"""Characters of an error in a warning."""


class FixturePool:
    """Has one formation of each kind, which starts when a test first needs it."""

    def __init__(self) -> None:
        self._formations: dict[type[ServerGroup], ServerGroup] = {}

    @contextmanager
    def acquire(self, kind: type[F]) -> Iterator[F]:
        """Lend a formation to a test, as if it were new.

        If an earlier test has broken it so that it cannot be repaired, this is a new one.
        """
        formation = self._formations.get(kind)
        if formation is not None:
            try:
                formation.empty()
            except (ErrorReply, NotWhole, Obstacle, OSError, StartFailed) as error:
                name = kind.__name__
                text = f"An earlier test has broken the shared {name}. This one gets a new one: "
                warnings.warn(f"{text}{str(error)[:LONGEST]}", stacklevel=2)
                formation.stop()
                formation = None
        if formation is None:
            formation = self._formations[kind] = kind().start()
        assert isinstance(formation, kind)
        formation.is_used = True
        try:
            yield formation
        finally:
            formation.is_used = False

    def close(self) -> None:
        """Stop all formations."""
        for formation in self._formations.values():
            formation.stop()
