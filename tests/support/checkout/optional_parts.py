"""The parts of the package without which a managed cluster must still run."""

from __future__ import annotations

from typing import Final

# For each part, the only modules and packages that may import it, directly or by its name in a
# string. docs/internals/architecture.md shows this table.
OPTIONAL_PARTS: Final[dict[str, set[str]]] = {
    "node.modules": {"node.bundle", "cluster.operator.migrate"},
    "cluster.operator.chaos": {"command_line", "cluster.operator.console", "testing"},
    "cluster.operator.console": {"command_line"},
    "cluster.operator.deploy": {"command_line"},
    "cluster.operator.migrate": {"command_line"},
    "cluster.operator.top": {"command_line", "cluster.operator.up.foreground"},
    "cluster.plain": {"cluster.composition", "testing"},
    "testing": {"__init__"},  # the import hook only compares names with it
}
