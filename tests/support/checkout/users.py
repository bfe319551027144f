"""The users of docs/reference/users.md, with exactly the rights that it gives them."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

PAGE: Final = Path(__file__).parents[3] / "docs/reference/users.md"
PASSWORD: Final = "the-secret"
RIGHTS: Final[dict[str, list[str]]] = {}
ON_SENTINELS: Final[dict[str, list[str]]] = {}
"""The rights of programs that also log in to sentinels, where they need others."""
for name, rules in re.findall(r"^ACL SETUSER (\S+) (.+)$", PAGE.read_text(), re.MULTILINE):
    rights = ON_SENTINELS if name in RIGHTS else RIGHTS
    rights[name] = rules.replace("PASSWORD", PASSWORD).split()


def define(*names: str) -> str:
    """Return the content of an ACL file with these users, and no default user."""
    lines = [f"user {name} {' '.join(RIGHTS[name])}\n" for name in names]
    return "".join([*lines, "user default off\n", f"user admin on >{PASSWORD} ~* &* +@all\n"])
