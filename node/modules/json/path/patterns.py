"""The operator ``=~``. It uses RE2 which, like RedisJSON's engine, takes linear time."""

from __future__ import annotations

from typing import Any, Final

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.json.path.evaluation import Evaluation

MAX_PATTERN_LENGTH: Final = 4096
MAX_PROGRAM_BYTES: Final = 1024 * 1024
TOO_LARGE: Final = "REFUSED The regular expression is too large. Simplify it."
COMPILATION_STEPS: Final = 50
# At worst, RE2 executes each instruction of its program for each character.
INSTRUCTIONS_PER_STEP: Final = 512


def contains_pattern(text: str, pattern: str, evaluation: Evaluation) -> bool:
    """Return whether a regular expression matches anywhere in ``text``.

    As in RedisJSON, an invalid expression matches nothing.
    """
    if pattern not in evaluation.patterns:
        program = evaluation.patterns[pattern] = _compile(pattern)
        evaluation.charge(COMPILATION_STEPS + (program.programsize if program else len(pattern)))
    program = evaluation.patterns[pattern]
    if program is None:
        return False
    evaluation.charge(len(text) * program.programsize // INSTRUCTIONS_PER_STEP)
    return program.search(text.encode()) is not None


def _compile(pattern: str) -> Any:
    import re2  # imported late, because few paths have a regular expression

    if len(pattern) > MAX_PATTERN_LENGTH:
        raise ReplyError(TOO_LARGE)
    options = re2.Options()
    options.max_mem = MAX_PROGRAM_BYTES
    options.never_capture = True
    options.log_errors = False
    try:
        return re2.compile(pattern.encode(), options)
    except re2.error as error:
        if "too large" in str(error) or "repetition size" in str(error):
            raise ReplyError(TOO_LARGE) from None
        return None
