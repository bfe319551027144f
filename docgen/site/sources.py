"""The generator's input: every file that the menu leads to, adapted for the site.

Pages link to files anywhere in the repository, such as `deploy/alerts.yml`. Each of those becomes
a page that shows the file, so that the site is complete without a copy of the repository.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from docgen.site.navigation import DOCS

ROOT: Final = DOCS.parent
MERMAID: Final = Path("assets/mermaid.min.js")

_IMAGES: Final = (".png", ".svg")
_LANGUAGES: Final = {".py": "python", ".sh": "sh", ".yml": "yaml", ".yaml": "yaml", ".json": "json"}
# Code comes first, so that what looks like a link inside it is skipped.
_LINK: Final = re.compile(r"```.*?```|`[^`]*`|(?<=\]\()(?P<path>[^#:)\s]+)(?=[#)])", re.DOTALL)
_TABLE_ROW: Final = re.compile(r"^\|.*", re.MULTILINE)
_CODE: Final = re.compile(r"`[^`]*`")


def locate(source: Path) -> Path:
    """Return where a file or folder of the repository goes, relative to the site's root."""
    if source.is_relative_to(DOCS):
        place = source.relative_to(DOCS)
    else:  # the generator skips hidden files
        place = Path("repository", *(part.lstrip(".") for part in source.relative_to(ROOT).parts))
    return place if source.suffix in (".md", *_IMAGES) else place.with_name(f"{place.name}.md")


def collect(pages: Iterable[Path], *, has_mermaid: bool) -> dict[Path, bytes]:
    """Return the content of these pages and of all that they link to, by place in the site.

    A link to a file that does not exist stays as it is, for the generator to report.
    """
    files: dict[Path, bytes] = {}
    pending = list(pages)
    while pending:
        source = pending.pop()
        place = locate(source)
        if place in files:
            continue
        if source.suffix in _IMAGES:
            files[place] = source.read_bytes()
            continue
        text, targets = _relink(_read_as_markdown(source), source)
        files[place] = _add_diagrams(_unescape_pipes(text), place, has_mermaid).encode()
        pending += targets
    return files


def _read_as_markdown(source: Path) -> str:
    """Return a page as it is, another file as a code block, and a folder as a list of links."""
    if source.suffix == ".md":
        return source.read_text(encoding="utf-8")
    if source.is_dir():
        names = sorted(path.name for path in source.iterdir() if path.name != "__pycache__")
        body = "".join(f"- [{name}]({source.name}/{name})\n" for name in names)
    else:
        language = _LANGUAGES.get(source.suffix, "text")
        body = f"````{language}\n{source.read_text(encoding='utf-8')}````\n"
    return f"---\nsearch:\n  exclude: true\n---\n\n# `{source.relative_to(ROOT)}`\n\n{body}"


def _relink(text: str, source: Path) -> tuple[str, list[Path]]:
    """Return the text with its links pointing into the site, and the files that they name."""
    targets = []

    def replace(found: re.Match[str]) -> str:
        if not found["path"] or not (target := (source.parent / found["path"]).resolve()).exists():
            return found[0]
        targets.append(target)
        return os.path.relpath(locate(target), locate(source).parent)

    return _LINK.sub(replace, text), targets


def _unescape_pipes(text: str) -> str:
    """Drop the backslash that GitHub needs before a pipe in a table's code. The site shows it."""
    return _TABLE_ROW.sub(
        lambda row: _CODE.sub(lambda code: code[0].replace("\\|", "|"), row[0]), text
    )


def _add_diagrams(text: str, place: Path, has_mermaid: bool) -> str:
    """Load the site's own Mermaid where it is needed. The theme would fetch it from a CDN."""
    if "```mermaid" not in text:
        return text
    if not has_mermaid:
        return text.replace("```mermaid", "```text")
    return f'{text}\n<script src="{os.path.relpath(MERMAID, place.parent)}"></script>\n'
