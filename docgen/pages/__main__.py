"""Writes all generated pages to `docs/`, and the Helm chart's list of directives."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from bench.results import PUBLISHED_RUN, SHOP_RUN, Run
from docgen.pages import (
    command_line,
    commands,
    compatibility,
    configuration,
    metrics,
    performance,
    python_api,
    shop,
)

argparse.ArgumentParser(description=__doc__).parse_args()
pages = (command_line, commands, compatibility, configuration, metrics, python_api)
files = {page.NAME: page.write() for page in pages}
files["../deploy/helm/sentrio/directives.txt"] = configuration.write_names()
docs, shop_run = Path(__file__).resolve().parents[2] / "docs", Run.load(SHOP_RUN)
files |= performance.write_files(Run.load(PUBLISHED_RUN), shop.write_section(shop_run))
sizing = (docs / shop.SIZING_PAGE).read_text(encoding="utf-8")
files[shop.SIZING_PAGE] = shop.update_sizing(sizing, shop_run)
for name, text in files.items():
    target = docs / name
    target.parent.mkdir(exist_ok=True)
    target.write_text(text, encoding="utf-8")
    sys.stdout.write(f"{target}\n")
