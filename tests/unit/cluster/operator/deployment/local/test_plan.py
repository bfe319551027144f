"""The command lines that `sentrio up` gives its processes."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from sentrio.cluster.operator.deployment.local.directives import read_directives
from sentrio.cluster.operator.deployment.local.plan import ClusterPlan, find_directive
from sentrio.cluster.operator.up.options import check_applicable

DIRECTIVES = ("--router-order", "full", "--save", "60", "5", "--ROUTER-TIMEOUT", "9", "--hz", "20")


def test_the_router_gets_its_directives() -> None:
    plan = ClusterPlan(3, 1, 7000, router=6379, directives=DIRECTIVES)
    words = plan.router_words()
    assert find_directive(words, "router-order") == "full"
    assert find_directive(words, "router-timeout") == "9"
    assert "--save" not in words


def test_the_addresses_in_an_included_file_are_the_routers(tmp_path: Path) -> None:
    (tmp_path / "redis.conf").write_text("bind *\nport 6400\nunixsocket /run/r.sock\ntimeout 7\n")
    directives = "--include", str(tmp_path / "redis.conf")
    plan = ClusterPlan(3, 1, 7000, router=6400, directives=directives)
    router = read_directives(plan.router_words()[3:])
    node = read_directives(plan.node_words(plan.addresses[0])[3:])
    names = "bind", "port", "unixsocket", "timeout", "protected-mode"
    assert list(map(router.value, names)) == [("*",), 6400, "/run/r.sock", 7, True]
    assert list(map(node.value, names)) == [("127.0.0.1",), 7000, "", 7, True]


@pytest.mark.parametrize("line", ["--databases 32", "--bind * --enable-debug-command local"])
def test_directives_that_would_not_hold_are_refused(line: str) -> None:
    with pytest.raises(click.UsageError):
        check_applicable(read_directives(line.split()), ClusterPlan(3, 1, 7000, router=6379))


def test_the_router_has_as_many_databases_as_the_nodes() -> None:
    plan = ClusterPlan(3, 1, 7000, router=6379, directives=("--cluster-databases", "32"))
    assert find_directive(plan.router_words(), "databases") == "32"
