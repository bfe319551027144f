"""Writes all generated pages to `docs/`, and the Helm chart's list of directives."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from bench.results import PUBLISHED_RUN, Run
from docgen.pages import (
    command_line,
    commands,
    compatibility,
    configuration,
    metrics,
    python_api,
)
from docgen.pages.performance.excerpts import EXCERPTS, update_excerpt
from docgen.pages.performance.pages import write_files

argparse.ArgumentParser(description=__doc__).parse_args()
pages = (command_line, commands, compatibility, configuration, metrics, python_api)
files = {page.NAME: page.write() for page in pages}
files["../deploy/helm/sentrio/directives.txt"] = configuration.write_names()
docs, run = Path(__file__).resolve().parents[2] / "docs", Run.load(PUBLISHED_RUN)
files |= write_files(run)
for name in EXCERPTS:
    files[name] = update_excerpt(name, (docs / name).read_text(encoding="utf-8"), run)
for name, text in files.items():
    target = docs / name
    target.parent.mkdir(exist_ok=True)
    target.write_text(text, encoding="utf-8")
    sys.stdout.write(f"{target}\n")
