"""Operations on the values of many rows at once, which sorting and aggregation are built on.

:mod:`.reading` turns a field of an index into one of the :mod:`.arrays`. :mod:`.ordering` sorts
arrays, and :mod:`.grouping` finds their equal values.
"""
