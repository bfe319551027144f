"""The language of APPLY and FILTER. The :mod:`.parser` compiles it to closures."""

from sentrio.node.modules.search.expressions.parser import Expression, compile_expression
from sentrio.node.modules.search.expressions.values import is_true

__all__ = ["Expression", "compile_expression", "is_true"]
