"""The site's menu, which is the list of pages in `docs/README.md`."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

DOCS: Final = Path(__file__).resolve().parents[2] / "docs"

type Menu = dict[str, Path | Menu]
"""Pages and submenus by their titles, in order."""

_LINE: Final = re.compile(r"^## (?P<group>.+)|^- \[(?P<title>.+?)\]\((?P<page>.+?)\)", re.MULTILINE)


def read_menu() -> Menu:
    """Return a page for each list item that starts with a link, grouped by the headings."""
    home = DOCS / "README.md"
    menu: Menu = {"Home": home}
    group = menu
    for line in _LINE.finditer(home.read_text(encoding="utf-8")):
        if line["group"]:
            menu[line["group"]] = group = {}
        else:
            group[line["title"]] = (DOCS / line["page"]).resolve()
    return {title: entry for title, entry in menu.items() if entry}


def list_pages(menu: Menu) -> list[Path]:
    """Return the pages of a menu and of its submenus."""
    return [
        page
        for entry in menu.values()
        for page in ([entry] if isinstance(entry, Path) else list_pages(entry))
    ]
