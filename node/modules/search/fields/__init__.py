"""The index of one field, for each type. A document is a small integer, a set of them a bitmap."""
