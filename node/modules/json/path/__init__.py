"""RedisJSON's variant of JSONPath, which predates RFC 9535, and the legacy paths of RedisJSON 1.

The :mod:`.parser` turns text into a :mod:`.query`, which is a list of :mod:`.selectors`. Some of
them are :mod:`.filters`. The :mod:`.evaluation` limits their work.
"""

from sentrio.node.modules.json.path.evaluation import Evaluation, Match, keep_outermost
from sentrio.node.modules.json.path.parser import ROOTS, compile_path, is_legacy
from sentrio.node.modules.json.path.query import Path

__all__ = ["ROOTS", "Evaluation", "Match", "Path", "compile_path", "is_legacy", "keep_outermost"]
