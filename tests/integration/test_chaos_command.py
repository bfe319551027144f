"""`sentrio chaos` against a cluster of `sentrio up`: one run, with a fault of each kind."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from sentrio.cluster.operator.chaos.processes import CHAIN, FILL_NAME, LOSS
from sentrio.cluster.operator.chaos.schedule import CLOCK, FULL, KILL, PARTITION, SLOW, STOP
from sentrio.node.system.clock import SHIFT_VARIABLE
from sentrio.testing import SENTRIO, free_port_range, scale_timeout
from tests.support.operator.local_clusters import up

NODES = 6
LIMIT = 170
# Draws one fault of each kind. The full disk, the kill and the partition are faults of masters.
SEED = 2171
FAULTS = 6
# Separate namespaces for the network and for mounts. Needs root, or the right to map to root.
APART = ("unshare", "--map-root-user", "--net", "--mount")
WITHOUT_PROC = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs tmpfs /proc && exec "$@"', "sh")
PREPARE = f"""
ip link set lo up
iptables -w -A INPUT -p tcp --dport 1 {" ".join(LOSS)} -j DROP
iptables -w -F INPUT
for folder in $FOLDERS; do
    mkdir -p "$folder"
    mount -t tmpfs -o size=48m tmpfs "$folder"
done
"""

pytestmark = pytest.mark.timeout(scale_timeout(400))


def chaos(folder: Path, *words: str, before: Sequence[str] = ()) -> tuple[int, Any, str]:
    """Run `sentrio chaos`; return its exit code, its JSON document, and its error output."""
    command = [*SENTRIO, "chaos", "--dir", str(folder), "--json", *words]
    done = subprocess.run(
        [*before, *command],
        capture_output=True,
        text=True,
        timeout=scale_timeout(LIMIT),
        check=False,
    )
    return done.returncode, json.loads(done.stdout or "null"), done.stderr


def find_obstacle(folder: Path) -> str:
    """Return why namespaces for the network and mounts cannot be made, or an empty string."""
    try:
        done = subprocess.run(
            [*APART, "sh", "-e", "-c", PREPARE],
            env={**os.environ, "FOLDERS": str(folder)},
            capture_output=True,
            text=True,
            check=False,
        )
    except FileNotFoundError:
        return "needs unshare (util-linux)"
    if done.returncode:
        last = (done.stderr.strip().splitlines() or ["no reason given"])[-1]
        return f"needs namespaces for networks and mounts, ip and iptables: {last}"
    return ""


@dataclass
class Run:
    """The results of one run, and the files and firewall rules that it left behind."""

    obstacle: str
    plan: Any = None
    report: Any = None
    picture: str = ""
    output: str = ""
    rules: str = ""
    leftovers: str = ""

    def faults(self, kind: str) -> list[Any]:
        """Return the faults of a kind."""
        return [fault for fault in self.report["faults"] if fault["kind"] == kind]


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    """A run with all kinds of faults that are possible on this machine."""
    place = tmp_path_factory.mktemp("chaos")
    run = Run(find_obstacle(place / "tried"))
    port = free_port_range(NODES)
    folder = place / "cluster"
    picture = place / "timeline.svg"
    homes = [folder / str(port + number) for number in range(NODES)]
    before = ["env", f"{SHIFT_VARIABLE}=clock"]
    kinds = [KILL, STOP, CLOCK]
    if not run.obstacle:
        script = f'{PREPARE}\nexec "$@"'
        before += [f"FOLDERS={' '.join(map(str, homes))}", *APART, "sh", "-e", "-c", script, "sh"]
        kinds += [PARTITION, SLOW, FULL]
    words = ["--seed", str(SEED), "--faults", str(FAULTS), "--kinds", ",".join(kinds)]
    # The partition must outlast the detection and the election, which a slow machine prolongs.
    words += ["--pause", "0.5", "--length", str(scale_timeout(1.5)), str(scale_timeout(3))]
    quickly = ("--down-after", "1000")  # so that these short faults cause failovers
    with up(port, folder, *quickly, before=before) as cluster:
        cluster.wait_for("3 sentinels monitor the cluster")
        inside = []
        if not run.obstacle:
            inside = ["nsenter", "--user", "--net", "--mount", "--preserve-credentials"]
            inside += ["--target", str(cluster.process.pid), "--"]
            inside += WITHOUT_PROC
        code, run.plan, said = chaos(folder, *words, "--dry-run", before=inside)
        assert code == 0, said
        code, run.report, said = chaos(folder, *words, "--svg", str(picture), before=inside)
        assert code == 0, (run.report, said, cluster.output)
        killed = sum(len(fault["who"]) for fault in run.faults(KILL))
        # `sentrio up` restarts the killed nodes as its own children, and so stops them at the end.
        cluster.wait_for("restarted (process", killed)
        run.picture = picture.read_text()
        if not run.obstacle:
            run.rules = read([*inside, "iptables", "-w", "-S"])
        found = ("find", str(folder), "-name", FILL_NAME, "-o", "-name", "clock")
        run.leftovers = read([*inside, *found])
        assert cluster.end() == 0
        run.output = cluster.output
    yield run
    code, _, said = chaos(folder, *words)
    assert code == 4
    assert "is not running. `sentrio up` starts it." in said


def read(words: Sequence[str]) -> str:
    """Run a command, and return its output."""
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


def has_outage(run: Run, shard: int, fault: Any) -> bool:
    """Return whether writes to a shard failed at some time during a fault."""
    return any(
        outage["start"] <= fault["ended"] and outage["end"] >= fault["begun"]
        for outage in run.report["shards"][shard]["outages"]
    )


def test_cluster_survives_the_faults_and_the_report_lists_them(run: Run) -> None:
    report = run.report
    assert report["ok"]
    assert report["whole"]
    assert report["synchronous"]
    assert report["linearizable"]
    # The schedule is that of the dry run.
    names = ("number", "kind", "places", "start", "length")
    assert [[fault[name] for name in names] for fault in report["faults"]] == [
        [fault[name] for name in names] for fault in run.plan["faults"]
    ]
    assert all(fault["trouble"] == "" for fault in report["faults"])
    killed = next(f for f in run.faults(KILL) if f["places"][0]["role"] == "master")
    assert has_outage(run, killed["places"][0]["shard"], killed)
    assert report["failovers"]
    assert report["writes"] > 500
    assert ET.fromstring(run.picture).tag.endswith("svg")
    assert run.leftovers == ""
    assert "All nodes have stopped" in run.output


def test_only_the_clients_of_the_nodes_see_errors(run: Run) -> None:
    routed, direct = (run.report["clients"][kind] for kind in ("router", "direct"))
    assert routed["refused"] == routed["unknown"] == routed["failed_reads"] == 0, routed
    assert direct["refused"]
    assert routed["writes"] + direct["writes"] == run.report["writes"]


def test_a_master_that_is_cut_off_is_replaced(run: Run) -> None:
    if run.obstacle:
        pytest.skip(run.obstacle)
    (cut,) = run.faults(PARTITION)
    shard = cut["places"][0]["shard"]
    assert has_outage(run, shard, cut)
    (old,) = cut["who"]
    assert any(
        failover["shard"] == shard and failover["old"] == old and failover["time"] > cut["begun"]
        for failover in run.report["failovers"]
    ), run.report
    assert len(run.faults(SLOW)) == 1
    assert CHAIN not in run.rules


def test_a_master_whose_disk_is_full_hands_its_role_over(run: Run) -> None:
    if run.obstacle:
        pytest.skip(run.obstacle)
    (full,) = run.faults(FULL)
    # The node's log is no evidence: it is on the full disk, and ends wherever its last page does.
    assert any(
        [failover["old"]] == full["who"] and full["begun"] < failover["time"] < full["ended"]
        for failover in run.report["failovers"]
    ), run.report


def test_a_folder_without_a_cluster(tmp_path: Path) -> None:
    code, _, said = chaos(tmp_path)
    assert code == 4
    assert "Start one with `sentrio up`" in said
