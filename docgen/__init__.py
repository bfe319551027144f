"""The programs that generate the pages, the pictures and the site of `docs/`."""
