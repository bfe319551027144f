"""The shop's load on a Redis Cluster: what the masters get, and the faults that it notices."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from bench.exchanges import LoadFailed
from bench.shop.catalogue import ShopRequest, draw_requests, list_data
from bench.shop.cluster_load import ClusterLoad, split_request
from bench.shop.load import UNLIMITED, Latencies
from bench.shop.points import COST, measure_points, open_shops
from bench.shop.redis_cluster import RedisCluster, start_redis_cluster
from tests.conftest import require_newest
from tests.support.clients.wire import Client, Reply

USERS = 20


@pytest.fixture(scope="module")
def cluster() -> Iterator[RedisCluster]:
    with start_redis_cluster(require_newest(), 3) as side:
        yield side


@pytest.fixture
def shop(cluster: RedisCluster) -> RedisCluster:
    for address in cluster.slot_map.masters:
        with Client(address) as client:
            client("FLUSHALL")
    cluster.store(list_data(USERS))
    return cluster


def call(shop: RedisCluster, command: str) -> Reply:
    words = command.encode().split()
    with Client(shop.slot_map.masters[shop.slot_map.find_master(words[1])]) as client:
        return client(*words)


def select_requests(word: bytes) -> list[ShopRequest]:
    return [each for each in draw_requests(USERS) if word in each.data]


def serve(shop: RedisCluster, word: bytes = b"") -> tuple[int, Latencies]:
    """Offer about 200 requests that contain the word. Return their number and latencies."""
    with ClusterLoad(shop.slot_map, select_requests(word), 2) as load:
        found = Latencies()
        count = load.offer(20e6, 10e-6, found)
        load.finish(found)
    return count, found


def test_a_split_request_is_timed_once(shop: RedisCluster) -> None:
    count, found = serve(shop)
    assert len(found.requests) == count == pytest.approx(200, rel=0.2)
    assert [len(found.jobs), len(found.messages)] == pytest.approx([0.03 * count] * 2, abs=3)


def test_a_checkout_has_its_effects_without_a_transaction(shop: RedisCluster) -> None:
    count, found = serve(shop, b"MULTI")
    stocks: list[Any] = [call(shop, f"GET stock:{number:07}") for number in range(USERS)]
    assert len(found.jobs) == count == -sum(int(each or 0) for each in stocks)


def test_an_mget_is_split_only_between_slots(shop: RedisCluster) -> None:
    for request in select_requests(b"MGET"):
        parts = split_request(request, shop.slot_map).values()
        assert Counter(group for each in parts for group in each.groups) == Counter(request.groups)
        # Each of these few products has its own slot, but a popular one is asked for repeatedly.
        assert sum(each.trip.reply_count for each in parts) == len(set(request.groups))


def test_a_point_has_the_costs_of_masters_and_replicas(shop: RedisCluster) -> None:
    with open_shops([shop], USERS, 0) as shops:
        table = measure_points(shops, UNLIMITED, 0.02, 1)[0].tabulate()
    masters, replicas = (table[f"{COST}: {role}"].ours for role in ("masters", "replicas"))
    assert masters + replicas == pytest.approx(table[COST].ours)


@pytest.mark.parametrize(
    ("damage", "word", "shown"),
    [
        ("SET product:0000001 0000002", b"MGET", "replied .* to .*MGET"),
        ("SET leaderboard text", b"MULTI", "-WRONGTYPE"),
        ("HSET stock:0000001 field value", b"MULTI", "-WRONGTYPE"),
        (f"LPUSH email_queue {10**6:0100}", b"LPUSH", "once too often"),
    ],
    ids=["wrong value", "wrong type of leaderboard", "wrong type of stock", "repeated job"],
)
def test_a_fault_fails_the_load(shop: RedisCluster, damage: str, word: bytes, shown: str) -> None:
    call(shop, damage)
    with pytest.raises(LoadFailed, match=shown):
        serve(shop, word)
