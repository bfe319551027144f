"""Reads the rules from this folder's TOML files."""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class SafetyRule:
    """One table of a TOML file. ``area`` is the file's name, without its suffix."""

    area: str
    name: str
    rule: str
    file: str
    patch: list[list[str]]
    test: str
    symptom: str = ""
    internal: str = ""

    def remove_from(self, source: str) -> str:
        """Return the patched text of ``file``. Raises ValueError or SyntaxError.

        Any whitespace in the old text matches any other, so that a patch survives reindentation.
        """
        for old, new in self.patch:
            parts = re.split(r"\s+".join(map(re.escape, old.split())), source)
            if len(parts) != 2:
                raise ValueError(
                    f"{self.file} has `{old}` {len(parts) - 1} times instead of once. Update "
                    f"[{self.name}] in tests/removals/{self.area}.toml."
                )
            source = new.join(parts)
        compile(source, self.file, "exec")
        return source


def read_rules() -> list[SafetyRule]:
    """Return all rules, in the order of the files."""
    return [
        SafetyRule(path.stem, name, **fields)
        for path in sorted(Path(__file__).parent.glob("*.toml"))
        for name, fields in tomllib.loads(path.read_text(encoding="utf-8")).items()
    ]
