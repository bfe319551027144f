"""From the text of a query to scored documents.

The :mod:`.lexer` and the :mod:`.parser` make a tree of :mod:`.nodes`. :mod:`.matching` finds its
documents, and :mod:`.scoring` rates them with the :mod:`.statistics` of all shards.
"""
