"""The site's menu, which is the list of pages in the `README.md` of each section."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final, TypeAlias

DOCS: Final = Path(__file__).resolve().parents[2] / "docs"
SECTIONS: Final = ("tutorial", "how-to", "reference", "internals")

Menu: TypeAlias = "dict[str, Path | Menu]"
"""Pages and submenus by their titles, in order."""

_LINE: Final = re.compile(r"^## (?P<group>.+)|^- \[(?P<title>.+?)\]\((?P<page>.+?)\)", re.MULTILINE)


def read_menu() -> Menu:
    """Return the whole menu."""
    menu: Menu = {"Home": DOCS / "README.md"}
    for section in SECTIONS:
        index = DOCS / section / "README.md"
        title = index.read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ")
        menu[title] = _read_section(index)
    return menu


def _read_section(index: Path) -> Menu:
    """Return a page for each list item that starts with a link, grouped by the headings."""
    section: Menu = {"Overview": index}
    group = section
    for line in _LINE.finditer(index.read_text(encoding="utf-8")):
        if line["group"]:
            section[line["group"]] = group = {}
        else:
            group[line["title"]] = (index.parent / line["page"]).resolve()
    return section


def list_pages(menu: Menu) -> list[Path]:
    """Return the pages of a menu and of its submenus."""
    return [
        page
        for entry in menu.values()
        for page in ([entry] if isinstance(entry, Path) else list_pages(entry))
    ]
