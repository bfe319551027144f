"""`sentrio down` kills only a process that makes no progress. The time is virtual."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from sentrio.cluster.operator.up.processes import ManagedProcess, stop
from sentrio.node.client.address import Address


@pytest.mark.parametrize("is_stuck", [False, True])
async def test_a_final_snapshot_may_take_as_long_as_it_grows(
    autojump_clock: trio.testing.MockClock, tmp_path: Path, is_stuck: bool
) -> None:
    def poll() -> int | None:
        now = int(trio.current_time())
        (tmp_path / "temp-1.rdb").write_bytes(bytes(min(now, 7) if is_stuck else now))
        return None if now < 20 else 0

    (tmp_path / "dump.rdb").write_bytes(bytes(20))
    process = ManagedProcess(Address("a", 1), tmp_path, Mock(poll=poll, returncode=0))
    lines: list[str] = []
    assert bool(await stop([process], 5, [lines.append])) == is_stuck
    assert lines[1].startswith("a:1 is saving its data: 30% of 20B, 14.")
