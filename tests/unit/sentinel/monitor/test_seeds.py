"""How a sentinel finds the catalog of a cluster, and what it says while it cannot."""

from __future__ import annotations

import pytest

from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor.state import InstanceAddress
from tests.unit.sentinel.monitor.cluster_stage import (
    CATALOG,
    CONFIG,
    FIRST,
    NAME,
    SEED,
    ClusterStage,
)
from tests.unit.sentinel.monitor.stage import IP, master_info, run_id

PORTS = [[7000, 7001, 7002], [7010, 7011]]


def test_a_cluster_is_monitored_as_soon_as_it_is_formed() -> None:
    stage = ClusterStage()
    stage.run(30_500)
    stage.form()
    assert stage.list_ports() == PORTS
    assert (stage.cluster.seed, stage.cluster.problem) == (None, "")


@pytest.mark.parametrize(
    ("reply", "remedy"),
    [
        (b"cluster_state:ok\r\n", "sentrio migrate"),
        (b"cluster_kind:managed\r\n", "sentrio cluster create"),
        (b"cluster_kind:managed\r\ncluster_catalog_id:abc\r\n", "cluster form --sentinel`"),
        (Error(b"NOAUTH Authentication required."), "auth-pass"),
    ],
)
def test_the_remedy_is_logged_once(reply: Reply, remedy: str) -> None:
    stage = ClusterStage()
    stage.cluster_info = reply
    stage.run(20_000)
    assert remedy in stage.cluster.problem
    assert sum(remedy in text for text in stage.logged) == 1
    assert not stage.machine.state.masters


def test_a_live_seed_outranks_a_catalog_that_lists_its_address() -> None:
    stage = ClusterStage()
    with stage.change("another") as draft:
        stage.add_shard(draft, FIRST, "0-16383", 7500, SEED)
    assert not stage.cluster.catalog


def test_a_dead_seed_is_found_in_the_catalog_that_a_node_sends() -> None:
    stage = ClusterStage()
    stage.up.clear()
    stage.restart(CONFIG)
    stage.run(3000)
    assert "does not answer" in stage.cluster.problem
    stage.form()
    assert stage.list_ports() == PORTS


def test_a_hello_replaces_a_seed_that_has_left_the_cluster() -> None:
    stage = ClusterStage()
    stage.restart([line.replace(str(SEED), "7999") for line in CONFIG])
    stage.form()
    assert not stage.cluster.catalog
    stage.greet(2000)
    assert stage.list_ports() == PORTS


def test_a_file_that_lists_nodes_instead_of_the_catalog_needs_no_seed() -> None:
    stage = ClusterStage()
    stage.form()
    lines = [line for line in stage.read_file() if "known-catalog" not in line]
    lines += [
        f"sentinel known-cluster-node shop {NAME} {run_id(SEED)} {IP} {SEED} master",
        f"sentinel config-epoch {NAME} 1",
        "sentinel config-epoch shop/abc 5",
    ]
    stage.up.clear()
    stage.restart(lines)
    assert (stage.cluster.catalog, stage.list_ports()) == (CATALOG, PORTS)


def test_a_lone_node_that_does_not_know_its_ip_is_the_seed() -> None:
    stage = ClusterStage()
    stage.cluster_info = f"cluster_catalog_id:{CATALOG}\r\n".encode()
    with stage.change() as draft:
        stage.add_shard(draft, FIRST, "0-16383", SEED)
        draft.add_node(run_id(SEED), draft.nodes[run_id(SEED)]._replace(ip=""))
    assert stage.first.address.ip == IP


def test_the_seed_is_asked_with_the_options_of_the_cluster() -> None:
    stage = ClusterStage()
    options = stage.cluster.options
    options.auth_user, options.auth_pass = "ada", "secret"
    options.renamed_commands["CLUSTER"] = "KLUSTER"
    stage.machine.cluster_monitor.changed(stage.cluster, credentials=True)
    stage.run(1000)
    assert {"AUTH ada secret", "KLUSTER INFO"} <= set(stage.take_sent(SEED))


def test_a_cluster_node_that_is_monitored_as_a_standalone_master_is_reported() -> None:
    stage = ClusterStage()
    stage.infos[SEED] = master_info(SEED) + "cluster_enabled:1\r\n"
    stage.machine.monitor("single", InstanceAddress(IP, SEED), 1, stage.now)
    stage.run(30_000)
    assert sum("sentinel monitor-cluster" in text for text in stage.logged) == 1
