"""Checks the GitHub workflows with conda-forge's actionlint: `python -m tests.tools.actionlint`."""

from __future__ import annotations

import asyncio
import os
from typing import Final

from tests.tools.oracles import fetch, locate

PACKAGE: Final = "actionlint=1.7.12"

if __name__ == "__main__":
    if not locate(PACKAGE).exists():
        asyncio.run(fetch(PACKAGE))
    os.execv(locate(PACKAGE), ["actionlint"])
