"""Latency against offered load, for `sentrio up`, Redis, Valkey and Redis Cluster."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import Final

import click

from bench.benchmark import benchmark, list_option, rounds_option, seconds_option, warm_up_option
from bench.cost.deployments import UP_OPTION, Deployment, start_redis, start_sentrio
from bench.programs import Servers
from bench.results import Table
from bench.shop.load import UNLIMITED
from bench.shop.points import USERS_OPTION, Point, Shops, measure_points, open_shops
from bench.shop.redis_cluster import MIN_MASTERS, start_redis_cluster

RATES: Final = (500, 1000, 2000, 3000, 4000, 6000, 8000, 12_000, 16_000, 32_000)
MAX_SMALL_SHARDS: Final = 3  # clusters up to this size hardly disturb others while they are idle


@benchmark(
    list_option("--rate", RATES, "Requests per second.", type=click.IntRange(1), metavar="N"),
    list_option(
        "--shards", [3, 1, 10], "The number of shards.", type=click.IntRange(1, 50), metavar="N"
    ),
    UP_OPTION,
    USERS_OPTION,
    seconds_option(1.0, "The length of each side's turn."),
    rounds_option(3),
    warm_up_option(4.5),
)
def run(
    servers: Servers,
    rate: list[int],
    shards: list[int],
    up: list[str],
    users: int,
    seconds: float,
    rounds: int,
    warm_up: float,
) -> Iterator[Table]:
    """Latency of a shop's mixed traffic against the offered load, beside Redis and Valkey.

    Of the requests, 72% use one key or channel, 10% are MGETs, 15% short pipelines and 3%
    transactions (`bench/shop/catalogue.py`). No key has a hash tag. They arrive at random, and wait
    for one of 64 connections. Four workers take jobs with BRPOP, and four clients subscribe. Every
    reply is checked, and each job and message must be delivered exactly once. All latencies count
    from the arrival of the request.

    `sentrio up` runs with its defaults. Redis and Valkey each have one master, an asynchronous
    replica and append-only files. From three shards on, there is also a Redis Cluster of that same
    Redis, with as many masters, each with such a replica, and the same failure timeout.

    Redis Cluster refuses requests across slots, so it gets the same commands without their
    atomicity. Each of 64 clients has a connection to every master, and sends each command straight
    to the master of its key or channel. An MGET becomes one MGET for each slot. A transaction loses
    its MULTI and EXEC, and becomes a pipeline. A request's commands for one master are sent
    together, all masters are asked at once, and the request ends with the last reply. Workers and
    subscribers connect to the master of their key or channel, and PUBLISH still crosses the cluster
    bus. The requests are split in advance, and no processor time is counted for routing them.

    The sides take turns. Idle clusters use the cores too, so each size above three shards is
    started later, with only its Redis Cluster beside it. A side's highest rate is what it serves
    while all 64 clients are busy, and it is offered only the rates below that. The load is one
    Python process, which can itself limit the highest rate of a fast server, and above all that of
    Redis Cluster. Processor time and wake-ups are per request, and count all of a side's processes.
    """
    options = shlex.split(" ".join(up))

    def start_size(count: int) -> Iterator[AbstractContextManager[Deployment]]:
        yield start_sentrio(servers.ours, count, *options)
        if count >= MIN_MASTERS:
            yield start_redis_cluster(servers.redis, count)

    small = [side for count in shards if count <= MAX_SMALL_SHARDS for side in start_size(count)]
    groups = [
        [*small, start_redis(servers.redis), start_redis(servers.valkey, "Valkey")],
        *(list(start_size(count)) for count in shards if count > MAX_SMALL_SHARDS),
    ]
    for group in groups:
        with ExitStack() as stack:
            sides = [stack.enter_context(each) for each in group]
            shops = stack.enter_context(open_shops(sides, users, warm_up))
            yield from _measure_curves(shops, sorted(rate), seconds, rounds)


def _measure_curves(
    shops: Shops, rates: Sequence[int], seconds: float, rounds: int
) -> Iterator[Table]:
    limits = measure_points(shops, UNLIMITED, 2 * seconds, rounds)
    for offered in rates:
        able = {each.side: shops[each.side] for each in limits if each.served_rate > offered}
        yield from map(Point.tabulate, measure_points(able, offered, seconds, rounds))
    yield from map(Point.tabulate, limits)
