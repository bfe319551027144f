"""Writes all generated pages to `docs/`."""

from __future__ import annotations

import sys
from pathlib import Path

from docs.pages import command_line, commands, compatibility, configuration, metrics, python_api

for page in (command_line, commands, compatibility, configuration, metrics, python_api):
    target = Path(__file__).resolve().parents[1] / page.NAME
    target.write_text(page.write(), encoding="utf-8")
    sys.stdout.write(f"{target}\n")
