"""The servers do what the guide's diagrams show."""

from __future__ import annotations

import pytest

from tests.simulation.replays.diagrams import PAGE, update_page
from tests.simulation.replays.replay import Replay, play
from tests.simulation.replays.scenarios import SCENARIOS
from tests.workload.platform import Broken


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_page_shows_its_replay(name: str) -> None:
    page = PAGE.read_text(encoding="utf-8")
    assert page == update_page(page, name, play(SCENARIOS[name])), f"./run replay {name} --write"


@pytest.mark.long
def test_a_diagram_cannot_show_an_effect_before_its_cause() -> None:
    async def scenario(replay: Replay) -> None:
        await replay.begin("Replication after the acknowledgement", "client a1 a2")
        await replay.send("client -> a1: SET views 1")
        await replay.expect("a1 -> a2: SET views 1", "a2 -> a1: REPLCONF ACK …")
        await replay.expect("a1 -> a2: SET views …")

    with pytest.raises(Broken, match="a1 has not sent `SET views …` to a2"):
        play(scenario)
