"""Tracks which modules are still building data that their commands need, such as indexes."""

from __future__ import annotations

from collections.abc import Callable

from sentrio.node.engine.information import Fields


class Warmup:
    """The builds of all modules, and whether any of them keeps the server from being ready.

    is_starting        the data that are being loaded belong to the server's start
    has_synchronized   the server has been connected to a master since its start
    """

    def __init__(self) -> None:
        self.is_starting = False
        self.has_synchronized = False
        self._builds: dict[str, bool] = {}  # by module: whether its build delays readiness
        self._waiting: list[Callable[[], None]] = []

    def report(self, module: str, is_building: bool, delays_readiness: bool) -> None:
        """Record the state of a module."""
        if is_building:
            self._builds[module] = delays_readiness
        else:
            self._builds.pop(module, None)
        self._notify()

    def call_when_ready(self, callback: Callable[[], None]) -> None:
        """Call a function once, as soon as no build delays readiness."""
        self._waiting.append(callback)
        self._notify()

    def _notify(self) -> None:
        while self._waiting and not any(self._builds.values()):
            self._waiting.pop(0)()

    def list_fields(self) -> Fields:
        """Return the INFO fields that report modules' index builds, or none if no build runs."""
        if not self._builds:
            return []
        is_delayed = any(self._builds.values())
        return [("module_build_in_progress", 1), ("module_warmup_in_progress", int(is_delayed))]
