"""The replies to CLUSTER NODES and CLUSTER SLOTS, and sets of slots."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from sentrio.node.client.topology import NotClusterNodes, parse_line, parse_view
from sentrio.node.protocol.slots import SLOTS, find_ranges, iterate_slots

LINE = "a 10.0.0.1:7000@17001,one.example,shard-id=s myself,master - 0 0 3 connected 0-99 200"


def test_parse_line() -> None:
    line = parse_line(f"{LINE} [5->-b] [7-<-c]".split(" "))
    assert (line.id, line.host, line.port, line.bus_port) == ("a", "10.0.0.1", 7000, 17001)
    assert (line.hostname, line.epoch) == ("one.example", 3)
    assert line.is_master
    assert line.is_connected
    assert list(iterate_slots(line.slots)) == [*range(100), 200]
    assert (line.migrating, line.importing) == ({5: "b"}, {7: "c"})


def test_a_line_of_redis_3() -> None:
    line = parse_line(["b", "fd00::5:7000", "slave,fail?", "a", "0", "0", "3", "disconnected"])
    assert (line.host, line.port, line.bus_port) == ("fd00::5", 7000, 17000)
    assert (line.master, line.is_failing, line.is_connected) == ("a", True, False)
    assert (line.slots, line.migrating, line.importing) == (0, {}, {})


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        (" connected 0-99 200", "", "fewer than eight fields"),
        ("a ", " ", "no node ID"),
        (":7000", ":x", "invalid literal"),
        (":7000", ":65536", "invalid number '65536'"),
        (" 3 ", " -3 ", "invalid number '-3'"),
        ("0-99", "99-0", "invalid slots '99-0'"),
        ("200", "16384", "invalid slots '16384'"),
        ("200", "7", "duplicate slot"),
        ("200", "[16384->-b]", "invalid slot"),
        ("200", "[7-b]", "invalid slot"),
    ],
)
def test_damage(old: str, new: str, why: str) -> None:
    with pytest.raises(NotClusterNodes) as caught:
        parse_view(LINE.replace(old, new, 1))
    assert why in str(caught.value)


@pytest.mark.parametrize("seed", range(8))
def test_ranges(seed: int) -> None:
    draw = random.Random(seed)
    slots = draw.getrandbits(SLOTS) | draw.getrandbits(SLOTS) if seed else (1 << SLOTS) - 1
    ranges = find_ranges(slots)
    assert [slot for a, b in ranges for slot in range(a, b + 1)] == [
        slot for slot in range(SLOTS) if slots >> slot & 1
    ]
    assert all(after[0] > before[1] + 1 for before, after in pairwise(ranges))
    assert find_ranges(0) == []
