"""The report of a run: text, JSON, verdict, and the timeline as a picture."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from sentrio.cluster.operator.chaos.history import (
    ClientStats,
    MasterChange,
    SecondStats,
    WriteOutage,
)
from sentrio.cluster.operator.chaos.linearizability import ANOMALIES, Analysis, Anomaly
from sentrio.cluster.operator.chaos.report import (
    ASYNCHRONOUS_HINT,
    ChaosReport,
    FaultRecord,
    Tolerance,
    as_json,
    format_report,
)
from sentrio.cluster.operator.chaos.schedule import MASTER, SENTINEL, ClusterSize, Fault, Victim
from sentrio.cluster.operator.chaos.timeline import COLOURS, FAILOVER, OUTAGE, draw

SVG = "{http://www.w3.org/2000/svg}"
KILLED = FaultRecord(
    Fault(1, "kill", (Victim(MASTER, 1),), 4.0, 2.0), ["127.0.0.1:7001"], begun=4.1, ended=6.2
)
MISSED = FaultRecord(
    Fault(2, "stop", (Victim(SENTINEL, number=2),), 9.0, 2.0), problem="<it> is not running & gone"
)


def report() -> ChaosReport:
    """Return the report of a run with a fault and a failover, but without losses."""
    return ChaosReport(
        seed=7,
        size=ClusterSize(2, 1, 3),
        is_synchronous=True,
        wait_replicas=0,
        unsupported={"clock": "no <faketime>"},
        seconds=20.0,
        planned=2,
        events=[KILLED, MISSED],
        failovers=[MasterChange(1, 5.0, "127.0.0.1:7001", "127.0.0.1:7003")],
        outages={0: [], 1: [WriteOutage(4.0, 5.5), WriteOutage(8.0, 8.5)]},
        load=[SecondStats(100, 0, [0.002] * 100), SecondStats(), SecondStats(1, 3, [0.5])],
        direct=ClientStats(Counter(acknowledged=40, refused=2), Counter(unknown=1), [0.002]),
        routed=ClientStats(Counter(acknowledged=50), Counter(acknowledged=10), [0.5]),
        findings=Analysis(writes=90, reads=10),
        tolerance=Tolerance(),
    )


def test_text() -> None:
    text = "\n".join(format_report(report()))
    assert "Not possible here: clock (clock jumps ahead): no <faketime>" in text
    assert "1 of 2 faults" in text
    assert "4.1 s    1. kill master of shard 2 (127.0.0.1:7001) for 2.1 s" in text
    assert "never      2. stop sentinel 3: <it> is not running & gone" in text
    assert "Shard 1: writable 100.00 %; outages: 0, 0.0 s in total" in text
    assert (
        "Shard 2: writable 90.00 %; outages: 2, 2.0 s in total, longest 1.5 s; failovers: 1"
    ) in text
    assert "the router:\n  Writes acknowledged: 50; refused: 0; outcome unknown: 0" in text
    assert "retries:\n  Writes acknowledged: 40; refused: 2; outcome unknown: 0" in text
    assert "Reads answered: 0; failed: 1\n  Latency: p50 2.0 ms" in text
    assert "router: not checked" in "".join(format_report(replace(report(), routed=None)))
    assert text.endswith("Verdict: good")


def test_json() -> None:
    document = json.loads(json.dumps(as_json(report())))
    assert document["ok"]
    assert document["shards"][1]["not_writable"] == 2.0
    assert document["faults"][0]["who"] == ["127.0.0.1:7001"]
    assert document["faults"][0]["places"] == [{"role": "master", "shard": 1, "number": 0}]


def report_of(**counts: int) -> ChaosReport:
    """Return a report with so many anomalies of each kind, just before the kill."""
    anomalies = [
        Anomaly(kind, "key", 4.0, "it is wrong", ("first", "second"))
        for kind, count in counts.items()
        for _ in range(count)
    ]
    return replace(report(), findings=Analysis(writes=90, anomalies=anomalies))


@pytest.mark.parametrize("kind", ANOMALIES)
def test_every_anomaly_fails_the_run(kind: str) -> None:
    bad = report_of(**{kind: 2})
    assert bad.problems() == [f"2 {ANOMALIES[kind]}"]
    document = as_json(bad)
    assert (document["ok"], document["linearizable"], document[kind]) == (False, False, 2)
    assert format_report(bad)[-1] == f"Verdict: 2 {ANOMALIES[kind]}"


def test_anomalies_are_shown_with_their_fault() -> None:
    bad = report_of(lost=5)
    lines = bad.list_examples()
    assert lines[:3] == [
        "Lost at fault 1 (kill master of shard 2): in key, it is wrong",
        "    first",
        "    second",
    ]
    assert lines[9:] == ["And 2 more acknowledged writes lost"]
    assert bad.find_cause(replace(bad.findings.anomalies[0], time=3.0)) is None


def test_anomalies_within_the_tolerance_do_not_fail_the_run() -> None:
    allowed = replace(report_of(lost=3, stale=1, dirty=1), tolerance=Tolerance(3, 2))
    assert allowed.problems() == []
    assert "The history is not linearizable" in format_report(allowed)
    assert replace(allowed, tolerance=Tolerance(2, 1)).problems() == [
        "3 acknowledged writes lost, 2 allowed",
        "1 stale reads and 1 reads of writes that were rolled back, 1 allowed",
    ]
    others = report_of(duplicated=1, resurrected=1, reordered=1, phantom=1)
    assert len(replace(others, tolerance=Tolerance(9, 9)).problems()) == 4


def test_asynchronous_replication_is_named_but_is_no_excuse() -> None:
    assert ASYNCHRONOUS_HINT not in format_report(report_of(lost=1))
    bad = replace(report_of(lost=1), is_synchronous=False)
    assert format_report(bad)[-2:] == [ASYNCHRONOUS_HINT, "Verdict: 1 acknowledged writes lost"]


def test_run_fails_with_a_broken_cluster_no_writes_or_no_faults() -> None:
    assert replace(report(), final_problem="a slot is gone").problems() == ["a slot is gone"]
    assert replace(report(), direct=ClientStats(), routed=ClientStats()).problems() == [
        "no write was acknowledged by the router",
        "no write was acknowledged by the nodes",
    ]
    assert replace(report(), events=[MISSED]).problems() == ["no fault was carried out"]


def test_timeline_svg_shows_faults_outages_and_load() -> None:
    root = ET.fromstring(draw(report()))
    assert root.tag == f"{SVG}svg"
    colours = Counter(rect.get("fill") for rect in root.iter(f"{SVG}rect"))
    assert colours[COLOURS["kill"]] == 1
    assert colours[COLOURS["stop"]] == 0  # it was not carried out
    assert colours[OUTAGE] == 2
    marks = [path for path in root.iter(f"{SVG}path") if path.get("fill") == FAILOVER]
    assert [mark[0].text for mark in marks] == ["127.0.0.1:7001 to 127.0.0.1:7003"]
    load, tail = root.iter(f"{SVG}polyline")
    assert len((load.get("points") or "").split()) == len((tail.get("points") or "").split()) == 3
    kill = next(r for r in root.iter(f"{SVG}rect") if r.get("fill") == COLOURS["kill"])
    outage = next(r for r in root.iter(f"{SVG}rect") if r.get("fill") == OUTAGE)
    assert float(kill.get("x") or 0) > float(outage.get("x") or 0)
    texts = [text.text for text in root.iter(f"{SVG}text")]
    assert {"kill", "shard 1", "shard 2", "0 s"} <= set(texts)


@pytest.mark.parametrize("seconds", [0.0, 0.5, 59.0, 1800.0, 90000.0])
def test_timeline_has_at_most_60_labels_for_any_duration(seconds: float) -> None:
    empty = replace(report(), seconds=seconds, load=[], events=[], failovers=[], outages={})
    root = ET.fromstring(draw(empty))
    labels = [t.text for t in root.iter(f"{SVG}text") if (t.text or "").endswith(" s")]
    assert 1 <= len(labels) <= 60
