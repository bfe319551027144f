"""Parses queries, finds the matching documents, and scores them.

The :mod:`.lexer` and the :mod:`.parser` build a tree of :mod:`.nodes`. :mod:`.matching` finds the
documents that match the tree, and :mod:`.scoring` scores them with the :mod:`.statistics` of all
shards.
"""
