"""Random sequences of commands: replies and data must be the same on both servers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.testing import ServerProcess
from tests.conftest import require_newest, require_oracle
from tests.differential.encodings import SMALL
from tests.differential.families import FAMILIES, NEWER_FAMILIES
from tests.differential.grammar import CLEANING, PROLOGUE, Step, steps
from tests.differential.pair import Pair, start_both


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    with start_both(require_oracle(), *SMALL) as both:
        yield both


@pytest.fixture(scope="module")
def newer_servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    with start_both(require_newest(), *SMALL) as both:
        yield both


def compare(both: tuple[ServerProcess, ServerProcess], protocol: int, sequence: list[Step]) -> None:
    """Run the commands on both servers."""
    pair = Pair.connect(*both, protocol)
    try:
        pair.setup(*CLEANING, *PROLOGUE)
        pair.transcript.clear()
        for step in sequence:
            step.check(pair, step.argv)
        with_data = Pair.connect(*both, 2, pair.transcript)
        try:
            with_data.compare_data()
        finally:
            with_data.close()
    finally:
        pair.close()


@pytest.mark.long_except("*-resp3")
@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
@pytest.mark.parametrize("family", FAMILIES)
@settings(suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_family(
    servers: tuple[ServerProcess, ServerProcess], family: str, protocol: int, data: st.DataObject
) -> None:
    compare(servers, protocol, data.draw(steps(FAMILIES[family]), label=family))


@pytest.mark.long_except("*-resp2")
@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
@pytest.mark.parametrize("family", NEWER_FAMILIES)
@settings(suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_newer_family(
    newer_servers: tuple[ServerProcess, ServerProcess],
    family: str,
    protocol: int,
    data: st.DataObject,
) -> None:
    compare(newer_servers, protocol, data.draw(steps(NEWER_FAMILIES[family]), label=family))
