"""The list of all benchmarks. To add one, write its module and add a line here."""

from __future__ import annotations

import importlib
from typing import Final

from bench.benchmark import Benchmark

# Subcommands, and the modules whose function `run` implements them. `publish` runs these, and
# docs/performance.md shows them. With their default options, they take about an hour together.
PUBLISHED: Final = {
    "shop-durable": "bench.shop.durable",
    "shop": "bench.shop.latency",
    "shop-delays": "bench.shop.delays",
    "shop-overload": "bench.shop.overload",
    "shop-growth": "bench.shop.growth",
    "cost": "bench.cost.comparison",
    "latency": "bench.cross_shard.latency",
    "queues": "bench.queues.comparison",
    "hot-keys": "bench.cross_shard.hot_keys",
    "cluster-throughput": "bench.cluster_throughput",
    "failover": "bench.failover",
    "cpu": "bench.cpu.comparison",
    "throughput": "bench.throughput",
    "sync-replication": "bench.sync_replication",
    "router": "bench.router",
    "slow-reads": "bench.slow_reads",
    "memory": "bench.memory",
    "fragmentation": "bench.fragmentation",
    "restore": "bench.restore",
    "reshard": "bench.resharding",
}
MODULES: Final = PUBLISHED | {
    "aggregation": "bench.aggregation",
    "archive": "bench.archive",
    "async-failover": "bench.async_failover",
    "console": "bench.console",
    "durability": "bench.durability",
    "filters": "bench.filters",
    "fixtures": "bench.fixtures",
    "healing": "bench.healing",
    "hosts": "bench.hosts",
    "idle": "bench.idle",
    "introspection": "bench.introspection",
    "json": "bench.documents",
    "large-shard": "bench.large_shard",
    "migrate": "bench.migration",
    "module-api": "bench.module_api",
    "passwords": "bench.passwords",
    "peaks": "bench.peaks",
    "replication": "bench.replication",
    "router-connections": "bench.router_connections",
    "scale": "bench.scale",
    "scripts": "bench.scripts",
    "search": "bench.search",
    "search-text": "bench.search_text",
    "search-growth": "bench.search_growth",
    "shop-baseline": "bench.shop.baseline",
    "sick-replica": "bench.sick_replica",
    "stalls": "bench.stalls",
    "suggestions": "bench.suggestions",
    "time-series": "bench.time_series",
    "tls": "bench.tls",
    "tracking": "bench.tracking",
    "vectors": "bench.vectors",
}


def load_benchmark(name: str) -> Benchmark:
    """Import a benchmark by the name of its subcommand. Raises KeyError."""
    found: Benchmark = importlib.import_module(MODULES[name]).run
    return found
