"""Keeps retired words out of the tree: `python -m tests.tools.vocabulary [PATH...]`.

`./run check` runs this. `retired_words.txt` lists the words, and what to write instead. They are
looked for in file names, identifiers, comments and documentation. A line that has to contain one,
such as an alias for an old name, says ``retired: ok``.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.support.checkout.installation import ROOT

WORDS: Final = Path(__file__).with_name("retired_words.txt")
EXEMPTION: Final = "retired: ok"
CHECKED: Final = (
    *("cluster", "node", "sentinel", "sentrio"),
    *("bench", "deploy", "docgen", "docs", "examples", "tests"),
    *("CONTRIBUTING.md", "README.md", "docker-compose.yml", "pyproject.toml", "run", "setup.py"),
)
SUFFIXES: Final = ("", ".c", ".conf", ".h", ".lua", ".md", ".py", ".pyi", ".sh", ".toml", ".yml")
GENERATED: Final = ("__pycache__", "node_modules")

_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_IDENTIFIER: Final = re.compile(r"\w+")


class Vocabulary:
    """The retired words, parsed from the text of `retired_words.txt`."""

    def __init__(self, text: str) -> None:
        self._replacements: dict[str, str] = {}
        for line in text.splitlines():
            if line and not line.startswith("#"):
                retired, _, replacement = line.partition(" -> ")
                self._replacements |= dict.fromkeys(retired.split(), replacement)
        self._verdicts: dict[str, str] = {}  # by identifier, since most occur many times

    def check(self, line: str) -> list[str]:
        """Return a message for each identifier or word of ``line`` that has a retired word."""
        if EXEMPTION in line:
            return []
        messages = []
        for identifier in _IDENTIFIER.findall(line):
            if identifier not in self._verdicts:
                self._verdicts[identifier] = self._find_replacement(identifier)
            if replacement := self._verdicts[identifier]:
                messages.append(f"{identifier} has a retired word. Use: {replacement}")
        return messages

    def _find_replacement(self, identifier: str) -> str:
        words = _WORD.findall(identifier)
        candidates = [identifier.strip("_"), *map(str.lower, words)]
        if identifier.isupper():
            candidates += words
        return next(filter(None, map(self._replacements.get, candidates)), "")


def list_files(top: Path) -> Iterator[Path]:
    """Iterate over the sources and documents at or below ``top``, without following links."""
    if top.is_file():
        yield top
    for folder, folders, names in os.walk(top):
        folders[:] = sorted(name for name in folders if name not in GENERATED)
        paths = (Path(folder, name) for name in sorted(names))
        yield from (path for path in paths if path.suffix in SUFFIXES)


def main(*tops: str) -> int:
    """Print every use of a retired word, and return the exit code."""
    vocabulary = Vocabulary(WORDS.read_text())
    found = 0
    for top in tops or CHECKED:
        for path in list_files(ROOT / top):
            name = str(path.relative_to(ROOT))
            # Line 0 is the file's name.
            for number, line in enumerate([name, *path.read_text(errors="replace").splitlines()]):
                for message in vocabulary.check(line):
                    print(f"{name}:{number}: {message}")
                    found += 1
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
