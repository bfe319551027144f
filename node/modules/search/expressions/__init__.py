"""The language of APPLY and FILTER.

The :mod:`.parser` builds a :mod:`.tree` of :mod:`.operations`. An aggregation evaluates the tree
for many rows at once (:mod:`.evaluation`). The FILTER of an index evaluates it for one document,
with other rules for missing fields (:mod:`.admission`).
"""

from sentrio.node.modules.search.expressions.parser import compile_expression
from sentrio.node.modules.search.expressions.tree import Expression

__all__ = ["Expression", "compile_expression"]
