"""The scheduler of the simulated worlds."""

from __future__ import annotations

import pytest
import trio

from tests.simulation.clockwork import Processor, run
from tests.simulation.timeline import Timeline
from tests.workload.platform import Broken


def test_a_failure_ends_the_run_although_a_process_is_frozen() -> None:
    timeline = Timeline()
    processor = Processor(timeline)

    async def serve() -> None:
        processor.adopt_task()
        await trio.sleep_forever()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            await trio.sleep(1)
            processor.freeze(True)
            raise Broken("a check has failed")

    # A node's stall watch always has its next sample planned, so no run may wait for such actions.
    timeline.at(100, lambda: None)
    with pytest.raises(Broken, match="a check has failed"):
        run(main, 1, timeline)
    assert timeline.now == 1
