"""What a router reveals to its users, and what it records about them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.testing import Cluster, RouterProcess, wait_until
from tests.support.clients.wire import OK, Client
from tests.support.deployments.clusters import make_managed_cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two masters, with a user for an application and one for monitoring."""
    with make_managed_cluster(2) as formed:
        formed.form(2)
        for node in formed.nodes:
            node.call("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+@all", "-@admin", "-strlen")
            node.call("ACL", "SETUSER", "exporter", "on", ">pw", "+info", "+multi", "+exec")
        yield formed


@pytest.fixture(scope="module", params=[1, 2], ids=["one process", "workers"])
def router(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes, "--router-workers", str(request.param)) as running:
        yield running


@pytest.mark.parametrize("sections", ["", "router", "everything", "server router"])
def test_info_shows_key_patterns_only_to_users_who_may_read_all_keys(
    router: RouterProcess, sections: str
) -> None:
    with Client(router) as admin, Client(router) as exporter:
        request = "INFO", *sections.split()

        def shows_keys() -> bool:
            assert admin("MSET", "{a}ada", 1, "{b}ada", 2) == OK
            return "{a}ada" in repr(admin(*request))

        wait_until(shows_keys, "a sampled request")
        assert exporter("AUTH", "exporter", "pw") == OK
        replies = exporter(*request), exporter("MULTI"), exporter(*request), exporter("EXEC")
        assert "router_state" in repr(replies[0])
        assert "}ada" not in repr(replies)
