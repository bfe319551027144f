"""The guarantee of a shard and its problems, from what its nodes report."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sentrio.cluster.operator.model.guarantees import (
    SyncReport,
    find_sync_problems,
    read_sync_report,
)

REDIS = read_sync_report({"role": "master"})


def report(**changes: str) -> SyncReport:
    """Return the report of a healthy master, with other values of its `sync_` fields."""
    fields = {"state": "serving", "guarantee": "replicas", "shard": "s", "members": "a:1,b:1"}
    fields |= {"sentinels": "3", "sentinels_ok": "3", **changes}
    return read_sync_report({f"sync_{name}": value for name, value in fields.items()})


@pytest.mark.parametrize(
    ("master", "guarantee", "kind", "remedy"),
    [
        (report(guarantee="disk"), "disk", "sole-member", "add a replica"),
        (report(sentinels_ok="2"), "replicas", "sync-voters", "correct sync-sentinels"),
        (report(sentinels_ok="2"), "replicas", "sync-voters", "still a majority"),
        (report(sentinels_ok="1"), "replicas", "sync-voters", "ACCEPT-LOSS"),
        (report(sentinels_ok="1", sentinels_lost="1"), "replicas", "sync-voters", "-u a:1"),
        (report(state="stalled", sentinels_lost="1"), "no-writes", "lost-voters", "-u a:1"),
        (report(async_replicas="1"), "replicas", "asynchronous", "replica-priority 0"),
        (report(last_loss="writes may be lost"), "replicas", "sync-loss", "appendfsync always"),
        (report(state="stalled"), "no-writes", "sync-unavailable", "Start that replica"),
        (report(state="read-only"), "no-writes", "sync-unavailable", "min-sync-replicas"),
        (report(state="starting", guarantee="none"), "no-writes", "sync-unavailable", "Sentrio's"),
        (report(state="deposed"), "no-writes", "sync-unavailable", "sentinels run"),
        (report(state="deposed", waiting_for="b:1"), "no-writes", "sync-waiting", "ACCEPT-LOSS"),
        (REDIS, "asynchronous", "asynchronous", "sync-replication yes"),
    ],
)
def test_problems(master: SyncReport, guarantee: str, kind: str, remedy: str) -> None:
    (problem,) = find_sync_problems({"a:1": master, "c:1": report(shard="other")}, {})
    assert (master.guarantee, problem.node, problem.kind) == (guarantee, "a:1", kind)
    assert remedy in problem.text
    assert problem.is_outage is (guarantee == "no-writes")


def test_a_deployment_that_is_asynchronous_throughout_has_no_problem() -> None:
    assert find_sync_problems({"a:1": REDIS}, {"b:1": REDIS}) == []


def test_without_voters_the_node_with_the_newest_data_is_named() -> None:
    lost = report(state="starting", sentinels_lost="1", members="b:1,c:1")
    replaced = replace(lost, master_epoch=1, offset=900)
    others = {
        "b:1": replace(lost, master_epoch=2, offset=700),
        "c:1": replace(lost, master_epoch=2, offset=800),
    }
    (problem,) = find_sync_problems({"a:1": replaced}, others)
    assert problem.text.endswith("-u c:1 FAILOVER ACCEPT-LOSS`")


@pytest.mark.parametrize(
    ("sentinels", "others"),
    [
        ("1", {}),
        ("3", {"b:1": report(state="replica", member="1")}),
        ("3", {"b:1": report(state="replica", waiting_for="a:1")}),
    ],
    ids=["no majority", "a member is left", "all are back"],
)
def test_no_loss_is_suggested_if_it_is_needless_or_futile(
    sentinels: str, others: dict[str, SyncReport]
) -> None:
    master = report(state="deposed", waiting_for="b:1", sentinels_ok=sentinels)
    (problem,) = find_sync_problems({"a:1": master}, others)
    assert problem.is_outage
    assert "ACCEPT-LOSS" not in problem.text


def test_a_shard_whose_files_were_restored_names_the_command_that_accepts_the_loss() -> None:
    restored = report(state="deposed", waiting_for="a:1,b:1")
    replica = replace(restored, state="replica")
    (problem,) = find_sync_problems({"a:1": restored}, {"b:1": replica})
    assert "The files of a:1, b:1 have been restored" in problem.text
    assert problem.text.endswith("-u a:1 FAILOVER ACCEPT-LOSS`")


def test_an_intact_member_is_preferred_to_a_restored_one_with_a_longer_log() -> None:
    restored = replace(report(state="deposed", waiting_for="a:1"), offset=900)
    intact = replace(restored, state="replica", offset=800)
    (problem,) = find_sync_problems({"a:1": restored}, {"b:1": intact})
    assert problem.text.endswith("-u b:1 FAILOVER ACCEPT-LOSS`")


@pytest.mark.parametrize(
    ("awaited", "remedy"), [("", "They return"), ("c:1", "whether c:1 have them. Start")]
)
def test_missing_slots_are_an_outage(awaited: str, remedy: str) -> None:
    master = report(missing_slot_ranges="3-7", missing_slots_waiting_for=awaited)
    (problem,) = find_sync_problems({"a:1": master}, {})
    assert (problem.kind, problem.is_outage) == ("missing-slots", True)
    assert remedy in problem.text
    assert "slots 3-7" in problem.text


def test_waiting_replicas_are_reported_once_and_only_without_a_master() -> None:
    waiting = dict.fromkeys(("b:1", "c:1"), report(state="replica", waiting_for="a:1"))
    assert [problem.kind for problem in find_sync_problems({}, waiting)] == ["sync-waiting"]
    assert find_sync_problems({"a:1": report()}, waiting) == []


def test_the_recovery_of_a_whole_cluster_is_explained_once() -> None:
    lost = replace(report(state="starting", sentinels_lost="1"), has_catalog=True)
    (problem,) = find_sync_problems({f"{n}:1": replace(lost, shard=n) for n in "abc"}, {})
    assert problem.text.startswith("3 shards have stopped")
    assert problem.text.endswith("`sentrio cluster recover a:1`")
