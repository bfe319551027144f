"""A data type in plain Python: the example of CONTRIBUTING.md, which must show the same text."""
