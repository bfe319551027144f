"""How our tests configure sentinels, and what they assert about all their elections."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from sentrio.node.client.codec import parse_pairs
from sentrio.testing import Cluster, SentinelProcess, Sentinels, scale_timeout
from tests.conftest import require_oracle, require_oracle_sentinel
from tests.support.clients.wire import Reply
from tests.support.deployments.clusters import NODE_DIRECTIVES
from tests.support.deployments.servers import node_command, sentinel_command

NAME: Final = Sentinels.service
TIMEOUT: Final = 120.0
# Milliseconds. While the master is down, Redis's sentinel asks replicas for INFO once a second, and
# promotes none whose INFO is older than five ping periods.
QUICK: Final = {"info-period": 500, "ping-period": 250, "ask-period": 150, "publish-period": 300}
# For clusters. Long enough for a busy machine, and for nodes that are not compiled.
DOWN_AFTER: Final = round(scale_timeout(2500))


def start_monitored(
    stack: ExitStack,
    servers: Sequence[str],
    sentinels: Sequence[str],
    *,
    directives: Sequence[str] = (),
    sentinel_directives: Sequence[str] = (),
    password: str = "",
    **options: Any,
) -> Sentinels:
    """Start a master, its replicas and sentinels, each of the kind "ours" or "redis".

    ``options`` are those of `Sentinels.monitor`.
    """
    nodes = [node_command() if kind == "ours" else require_oracle() for kind in servers]
    monitors = [
        sentinel_command() if kind == "ours" else require_oracle_sentinel() for kind in sentinels
    ]
    group = stack.enter_context(Sentinels.of(nodes, *directives, password=password, graceful=True))
    return group.form().monitor(monitors, *sentinel_directives, **options)


def wait_for_health(group: Sentinels) -> None:
    """Wait until a group is healthy, with all its members and with no others."""
    group.wait_until_healthy(TIMEOUT)
    expected = (len(group.nodes) - 1, len(group.sentinels) - 1)

    def knows_only_members(sentinel: SentinelProcess) -> bool:
        row = sentinel.describe_master(NAME)
        return (int(row["num-slaves"]), int(row["num-other-sentinels"])) == expected

    group.wait_until(lambda: all(map(knows_only_members, group.sentinels)), "the members", TIMEOUT)
    assert all(server.is_available for server in group.members)


@contextmanager
def monitored_cluster(masters: int) -> Iterator[Cluster]:
    """Run a managed cluster with a replica for each master, and three sentinels."""
    cluster = Cluster.of([node_command()] * (2 * masters), *NODE_DIRECTIVES, graceful=True)
    timeout = round(scale_timeout(5000))
    with cluster.with_sentinels(down_after_ms=DOWN_AFTER, failover_timeout_ms=timeout):
        cluster.form(masters, {masters + n: n for n in range(masters)})
        wait_for_cluster(cluster)
        yield cluster


def find_leaders(sentinel: SentinelProcess) -> dict[str, int]:
    """Return the port of each shard's master, by the shard's name."""
    shards = sentinel.describe_shards(NAME)
    return {name: int(shard["master"]["port"]) for name, shard in shards.items()}


def wait_for_cluster(cluster: Cluster) -> None:
    """Wait until a cluster is healthy, and its sentinels have the same peers and shard names."""
    cluster.wait_until_healthy(TIMEOUT)
    cluster.wait_for_agreement(TIMEOUT)

    def agree() -> bool:
        views = [sentinel.describe_shards(NAME) for sentinel in cluster.sentinels]
        peers = {int(shard["num-other-sentinels"]) for view in views for shard in view.values()}
        leaders = [find_leaders(sentinel) for sentinel in cluster.sentinels]
        return peers == {len(views) - 1} and all(each == leaders[0] for each in leaders)

    cluster.wait_until(agree, "the agreement of the sentinels", TIMEOUT)


def fields(reply: Reply) -> dict[str, Any]:
    """Convert a flat list of names and values, such as SENTINEL MASTER's, to a dictionary."""
    assert isinstance(reply, list), reply
    return parse_pairs(reply)


def check_logs(sentinels: Sequence[SentinelProcess]) -> None:
    """Assert that in each epoch, a sentinel votes for one candidate and one leader is elected."""
    leaders: dict[tuple[str, int], set[str]] = defaultdict(set)
    for sentinel in sentinels:
        votes: dict[int, str] = {}
        tried: dict[str, int] = {}  # master's name -> epoch of the sentinel's vote for itself
        trying = ""
        for line in sentinel.log.splitlines():
            if found := re.search(r"\+try-failover master (\S+)", line):
                trying = found[1]
            elif found := re.search(r"\+vote-for-leader ([0-9a-f]{40}) (\d+)", line):
                epoch = int(found[2])
                vote = votes.setdefault(epoch, found[1])
                assert vote == found[1], (sentinel.name, line)
                if trying:
                    tried[trying] = epoch
                trying = ""
            elif found := re.search(r"\+elected-leader master (\S+)", line):
                leaders[found[1], tried[found[1]]].add(str(sentinel.port))
    assert leaders, "there was no failover"
    twice = {key: ports for key, ports in leaders.items() if len(ports) > 1}
    assert not twice
