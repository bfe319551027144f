"""Latency against offered load, for `sentrio up`, Redis and Valkey."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Final

import click

from bench.benchmark import benchmark, list_option, rounds_option, seconds_option, warm_up_option
from bench.cost.deployments import SHARDS_OPTION, UP_OPTION, start_redis, start_sentrio
from bench.programs import Servers
from bench.results import Table
from bench.shop.load import UNLIMITED
from bench.shop.points import USERS_OPTION, Point, measure_points, open_shops

RATES: Final = (500, 1000, 2000, 3000, 4000, 6000, 8000, 12_000, 16_000, 32_000)


@benchmark(
    list_option("--rate", RATES, "Requests per second.", type=click.IntRange(1), metavar="N"),
    SHARDS_OPTION,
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
    replica and append-only files, since their clusters refuse requests across slots. The sides take
    turns. A side's highest rate is what it serves while all 64 connections are busy, and it is
    offered only the rates below that. The load is one Python process, which can itself limit the
    highest rate of a fast server. Processor time and wake-ups are per request, and count all of a
    side's processes.
    """
    options = shlex.split(" ".join(up))
    with ExitStack() as stack:
        sides = [
            *(stack.enter_context(start_sentrio(servers.ours, each, *options)) for each in shards),
            stack.enter_context(start_redis(servers.redis)),
            stack.enter_context(start_redis(servers.valkey, "Valkey")),
        ]
        shops = stack.enter_context(open_shops(sides, users, warm_up))
        limits = measure_points(shops, UNLIMITED, 2 * seconds, rounds)
        for offered in sorted(rate):
            able = {each.side: shops[each.side] for each in limits if each.served_rate > offered}
            yield from map(Point.tabulate, measure_points(able, offered, seconds, rounds))
        yield from map(Point.tabulate, limits)
