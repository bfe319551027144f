"""Builds the documentation site with Zensical: `./run docs`.

The pages are written to be read in the repository. :mod:`.sources` adapts a copy of them for the
generator, and :mod:`.navigation` reads the menu from the home page.
"""
