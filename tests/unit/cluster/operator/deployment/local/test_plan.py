"""The command lines that `sentrio up` gives its processes."""

from __future__ import annotations

from sentrio.cluster.operator.deployment.local.plan import ClusterPlan, find_directive

DIRECTIVES = ("--router-order", "full", "--save", "60", "5", "--ROUTER-TIMEOUT", "9", "--hz", "20")


def test_the_router_gets_its_directives() -> None:
    plan = ClusterPlan(3, 1, 7000, router=6379, directives=DIRECTIVES)
    words = plan.router_words()
    assert words[-4:] == ["--router-order", "full", "--ROUTER-TIMEOUT", "9"]
    assert "--save" not in words
    # So that CONFIG GET, which the nodes answer, shows them.
    assert find_directive(plan.node_words(plan.addresses[0]), "router-order") == "full"


def test_the_router_has_as_many_databases_as_the_nodes() -> None:
    plan = ClusterPlan(3, 1, 7000, router=6379, directives=("--cluster-databases", "32"))
    assert find_directive(plan.router_words(), "databases") == "32"
