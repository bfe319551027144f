"""The shapes of partitions, on hosts that are letters."""

from __future__ import annotations

import pytest

from tests.partitions.shapes import SHAPES, HostMap

# Two shards, two sentinels, and the near and the far clients.
HOSTS = HostMap(["abc", "de"], "st", "N", "F")
EVERYONE = "abcdestNF"
# Who gets the packets of `a`, whose packets it gets, and whom the far clients reach.
REACHABLE = {
    "partition": ("F", "F", "a"),
    "reject": ("F", "F", "a"),
    "minority": ("sF", "sF", "as"),
    "bridge": ("cF", "cF", "ac"),
    "no-peers": ("destNF", "destNF", "abcdestN"),
    "only-peers": ("bcNF", "bcNF", "abcdestN"),
    "inbound": ("bcdestNF", "NF", "abcdestN"),
    "outbound": ("NF", "bcdestNF", "abcdestN"),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_shapes(shape: str) -> None:
    blocked = HOSTS.list_blocked(shape, ["a"])
    assert REACHABLE[shape] == (
        "".join(host for host in EVERYONE[1:] if ("a", host) not in blocked),
        "".join(host for host in EVERYONE[1:] if (host, "a") not in blocked),
        "".join(host for host in EVERYONE[:-1] if ("F", host) not in blocked),
    )


def test_two_victims_are_on_one_side() -> None:
    blocked = HOSTS.list_blocked("minority", ["a", "t"])
    assert [host for host in EVERYONE if ("a", host) not in blocked] == ["a", "t", "F"]
