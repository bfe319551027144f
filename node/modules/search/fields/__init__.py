"""The index structures for each type of field.

A document is identified by a small integer, and a set of documents is a bitmap.
"""
