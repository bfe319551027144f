"""The type of the only callbacks that another module may assign."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias, TypeVar

F = TypeVar("F", bound=Callable[..., object])

ClientCallback: TypeAlias = F | None
"""A function that is part of one client's changing state, such as what to do when its wait ends.

The code that serves the client at the moment sets it. None is a state of its own, in which nothing
is to be called. Components never use such a field to reach each other: see "Connect two components"
in `docs/internals/extending.md`.
"""
