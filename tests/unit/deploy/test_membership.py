"""What the manager of the Helm chart decides, above all where a wrong step would lose data."""

from __future__ import annotations

import runpy
from typing import Any, Final

from sentrio.node.client.topology import View, parse_view
from tests.support.machines.containers import CONTAINER

MODULE: Final = runpy.run_path(str(CONTAINER / "membership.py"))
LOW: Final = "0-8191"
HIGH: Final = "8192-16383"


def line(name: str, master: str = "-", slots: str = "", flags: str = "", ip: str = "") -> str:
    """Return a line of CLUSTER NODES. The name `s01` is pod 1 of shard 0, and so was `s01old`."""
    role = "master" if master == "-" else "slave"
    address = f"{ip or f'10.0.{name[1]}.{name[2]}'}:6379@16379,s{name[1]}-{name[2]}"
    return f"{name} {address} {role}{flags} {master} 0 0 0 connected {slots}".strip()


def views(*lines: str) -> dict[str, View]:
    """Return the views of the nodes that have not failed. Each of them knows all these lines."""
    found = {}
    for own in lines:
        if "fail" not in own:
            name, address, rest = own.split(" ", 2)
            others = [each for each in lines if each != own]
            view = parse_view("\n".join([f"{name} {address} myself,{rest}", *others]))
            found[view.own.hostname] = view
    return found


def alone(*lines: str) -> dict[str, View]:
    """Return the views of nodes that know only themselves."""
    return {host: view for each in lines for host, view in views(each).items()}


def plan(seen: dict[str, View], shards: int = 2, replicas: int = 1) -> tuple[set[str], list[str]]:
    """Return the steps as `host words`, and the warnings."""
    layout: Any = MODULE["Layout"]("s{shard}-{pod}", shards, replicas)
    steps, warnings = MODULE["make_plan"](layout, seen, {host: f"of-{host}" for host in seen})
    return {" ".join(map(str, (host, *words))) for host, words, _ in steps}, warnings


SHARD_0: Final = (line("s00", slots=LOW), line("s01", "s00"))
SHARD_1: Final = (line("s10", slots=HIGH), line("s11", "s10"))


def test_a_complete_cluster_needs_nothing() -> None:
    assert plan(views(*SHARD_0, *SHARD_1)) == (set(), [])


def test_slots_are_assigned_only_when_all_pods_answer() -> None:
    empty = [line(name) for name in ("s00", "s01", "s10", "s11")]
    assert plan(alone(*empty[:3])) == (set(), ["waiting for s1-1"])
    assert plan(alone(*empty))[0] == {f"s0-0 BOOTSTRAP s00 of-s0-0 {LOW} s10 of-s1-0 {HIGH}"}
    assert {step.split()[1] for step in plan(alone(SHARD_0[0], *empty[1:]))[0]} == {"MEET"}


def test_a_new_shard_joins_without_slots() -> None:
    seen = views(*SHARD_0, *SHARD_1, line("s20"), line("s21"))
    assert plan(seen, shards=3) == ({"s2-1 REPLICATE s20"}, [])


def test_a_master_that_lost_its_volume_waits_for_the_failover() -> None:
    former = line("s10old", slots=HIGH, flags=",fail")
    steps, warnings = plan(views(*SHARD_0, former, line("s10"), line("s11", "s10old")))
    assert not steps
    assert "s1-0 is down" in warnings[0]
    replaced = views(*SHARD_0, line("s10old", flags=",fail"), line("s10"), line("s11", slots=HIGH))
    forgetting = {f"{host} FORGET s10old" for host in replaced}
    assert plan(replaced) == ({"s1-0 REPLICATE s11", *forgetting}, [])


def test_the_slots_of_a_lost_shard_are_left_to_the_operator() -> None:
    former = line("s10old", slots=HIGH, flags=",fail")
    steps, warnings = plan(views(*SHARD_0, former, line("s10"), line("s11", "s10")))
    assert not steps
    assert "sentrio cluster check" in warnings[0]


def test_a_pod_is_forgotten_only_when_it_is_not_wanted() -> None:
    seen = views(*SHARD_0, SHARD_1[0], line("s11", "s10", flags=",fail"))
    assert plan(seen) == (set(), ["waiting for s1-1"])
    del seen["s0-1"]
    assert plan(seen, replicas=0)[0] == {"s0-0 FORGET s11", "s1-0 FORGET s11"}


def test_a_changed_address_is_passed_on() -> None:
    seen = views(*SHARD_0, *SHARD_1)
    seen["s1-1"] = views(*SHARD_0, SHARD_1[0], line("s11", "s10", ip="10.9.9.9"))["s1-1"]
    others = ("s0-0", "s0-1", "s1-0")
    assert plan(seen)[0] == {f"{host} MEET 10.9.9.9 6379 16379" for host in others}


def test_pods_that_follow_another_shard_are_taken_back() -> None:
    strays = (line("s20", "s00"), line("s21", "s00"))
    assert plan(views(*SHARD_0, *SHARD_1, *strays), shards=3)[0] == {"s2-0 RESET SOFT"}
    seen = views(*SHARD_0, *SHARD_1, line("s20"), strays[1])
    assert plan(seen, shards=3)[0] == {"s2-1 REPLICATE s20"}


def test_a_volume_of_another_cluster_stops_everything() -> None:
    foreign = views(line("s20old", slots="0-99", flags=",fail"), line("s21", "s20old"))
    steps, warnings = plan(views(*SHARD_0, *SHARD_1) | foreign, shards=3)
    assert not steps
    assert "s0-0 and s2-1 belong to different clusters" in warnings[0]
