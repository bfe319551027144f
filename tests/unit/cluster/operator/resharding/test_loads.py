"""The load of slots, from replies to CLUSTER SLOT-STATS."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.resharding.loads import MEASURES, compute_loads, parse_slot_stats


def test_a_load_is_the_mean_of_shares() -> None:
    reply = [
        [0, [b"key-count", 30, b"cpu-usec", 100]],
        [7, [b"key-count", 10, b"cpu-usec", 400]],
    ]
    before = parse_slot_stats(reply)
    assert before == {"key-count": {0: 30, 7: 10}, "cpu-usec": {0: 100, 7: 400}}
    after = {"key-count": {0: 30, 7: 10}, "cpu-usec": {0: 100, 7: 440}}
    assert compute_loads(before, after, ["key-count"]) == {0: 0.75, 7: 0.25}
    assert compute_loads(before, after, ["cpu-usec"]) == {0: 0.0, 7: 1.0}
    both = compute_loads(before, after, [name for name in MEASURES["load"] if name in before])
    assert both == pytest.approx({0: 0.375, 7: 0.625})
    # The processor was idle meanwhile, so only keys count.
    assert compute_loads(before, before, ["key-count", "cpu-usec"]) == {0: 0.75, 7: 0.25}
    assert compute_loads(before, before, ["cpu-usec"]) == {}
