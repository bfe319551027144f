"""Which errors stop a script of `sentrio cli`."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from sentrio.cluster.operator.model.errors import EXIT_PROBLEMS, Failed
from sentrio.cluster.operator.prompt.client import PromptClient
from sentrio.cluster.operator.prompt.command import _run_all
from sentrio.cluster.operator.prompt.session import parse_line
from sentrio.node.client.codec import Reply
from sentrio.node.client.errors import ErrorReply


async def run_script(lines: list[str], sent: list[str]) -> int:
    """Run ``lines`` and then a write, at a server that refuses the last of ``lines``."""

    async def answer(requests: list[list[bytes]], _: float) -> list[Reply]:
        sent.append(b" ".join(requests[0]).decode())
        return [ErrorReply("NOPERM refused") if sent[-1] == lines[-1] else b"OK"]

    pool = Mock()
    pool.open.return_value = AsyncMock(pipeline=answer)
    return await _run_all(PromptClient(pool, 0, True), map(parse_line, [*lines, "SET a 1"]))


@pytest.mark.parametrize(
    "script",
    [
        *("auth reader wrong", "RESET", "CLIENT SETNAME job", "SELECT 9", "READONLY", "READWRITE"),
        *("ASKING", "MULTI", "MULTI;DISCARD", "WATCH a", "WATCH a;UNWATCH"),
    ],
)
async def test_a_script_stops_if_it_is_not_who_or_where_it_should_be(script: str) -> None:
    sent: list[str] = []
    with pytest.raises(Failed, match="so the rest of the input was not run"):
        await run_script(script.split(";"), sent)
    assert sent == script.split(";")


@pytest.mark.parametrize("script", ["INCR a", "CLIENT LIST", "DISCARD", "MULTI;EXEC"])
async def test_a_script_goes_on_after_other_errors(script: str) -> None:
    sent: list[str] = []
    assert await run_script(script.split(";"), sent) == EXIT_PROBLEMS
    assert sent[-1] == "SET a 1"
