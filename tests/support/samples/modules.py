"""The example modules, and a way to load a module that a test has declared."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from sentrio.modules import Module
from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from tests.support.engine.inprocess import LocalServer

EXAMPLES: Final = Path(__file__).resolve().parents[3] / "examples/modules"
LIMITER: Final = str(EXAMPLES / "limiter.py")
TALLY: Final = str(EXAMPLES / "tally.py")
LOAD_EXAMPLES: Final = ("--loadmodule", LIMITER, "--loadmodule", TALLY)


def serve(module: Module, *directives: str) -> LocalServer:
    """Return a server that has loaded a module."""
    server = LocalServer(*directives)
    find_component(server.engine.components, Modules).load(module, module.name)
    return server


def finish_tasks(server: LocalServer) -> None:
    """Run the background work of modules to its end."""
    background = find_component(server.engine.components, Modules).background
    while background.tasks:
        background.run_slice()
