"""Writes the pages of `docs/` that follow from the source: `python -m docgen.pages`."""
