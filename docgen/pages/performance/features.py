"""The sections on a single node, and on one feature each."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from bench.results import Result
from docgen.pages.performance.blocks import MEAN, Block, Chart, ours, plot, ratio, tabulate, theirs
from docgen.pages.performance.charts import draw_ratios
from docgen.pages.performance.rounding import format_factor, format_figure

CPU_SETUPS: Final = ("Standalone", "Replicated", "Cluster mode")
FAMILIAR_REQUESTS: Final = (
    *("GET", "SET EX", "INCR", "HGETALL of 5", "LPUSH, RPOP", "ZADD among 100,000"),
    *("XADD MAXLEN", "Django (sessions, cache)", "Celery"),
)
SLOWEST_COUNT: Final = 8


def describe_node(cpu: Result, throughput: Result) -> Iterator[Block]:
    """Compare a node's processor time and its rates with those of Redis and Valkey."""
    yield from _describe_cpu(cpu)
    yield "### Throughput and latency"
    yield from _describe_throughput(throughput)


def _describe_cpu(result: Result) -> Iterator[Block]:
    setups = {title: result[title].rows[1:] for title in CPU_SETUPS}
    plain, replicated, clustered = (ratio(result[title][MEAN]) for title in CPU_SETUPS)
    standalone = result["Standalone"]
    ranked = sorted(setups["Standalone"], key=lambda row: row.ratio)
    title = "Processor time per request, relative to the faster of Redis and Valkey"
    yield Chart("cpu", title, draw_ratios(title, setups, "one workload"))
    yield f"""
        Processor time per request limits what one shard can serve. Across {len(ranked)} pipelined
        workloads, **a standalone node needs {plain} the time of Redis or Valkey**, whichever is
        faster at each. The ratio is {replicated} with an append-only file and an asynchronous
        replica, and {clustered} in cluster mode. Without pipelines, a GET needs
        {ratio(result["Without pipelining"]["GET, 50 clients"])}."""
    familiar = [standalone[name] for name in FAMILIAR_REQUESTS]
    title = "Processor time of common requests, standalone (lower is better)"
    yield plot("cpu-common", title, standalone, familiar)
    yield "### Where Sentrio is slower"
    large = max(result["Large atomic writes"].rows, key=lambda row: row.ratio)
    sparse = result["Without pipelining"].rows[-1]
    slower = [row for row in ranked if row.ratio > 1]
    celery, rq, bullmq = (ratio(standalone[name]) for name in ("Celery", "RQ", "BullMQ"))
    yield f"""
        A standalone node needs more CPU time than Redis or Valkey in {len(slower)} of these
        workloads, by up to {ratio(ranked[-1])} ({ranked[-1].name}). For the recorded traffic of job
        queues, the ratio is {celery} with Celery, {rq} with RQ, and {bullmq} with BullMQ. It is
        {ratio(result["Full cache"].rows[0])} for a SET that evicts a key, and {ratio(sparse)} if
        requests arrive a millisecond apart. Among the writes of large values, which delay all other
        clients, {large.name} has the highest ratio, at {ratio(large)}."""
    title = "The workloads with the highest ratios, standalone (lower is better)"
    yield plot("cpu-slowest", title, standalone, ranked[::-1][:SLOWEST_COUNT])


def _describe_throughput(result: Result) -> Iterator[Block]:
    crowd, single = result["50 clients"], result["1 client"]["GET: median latency"]
    pipelined = result["50 clients, pipelines of 16"]["GET"]
    rows = [
        replace(row, name=f"{row.name}, {table.title}")
        for table in result.tables
        for row in table.rows
        if row.unit == "/s"
    ]
    yield plot("throughput", "Requests per second (higher is better)", crowd, rows)
    yield f"""
        Under redis-benchmark with 50 clients, one node serves GETs at {ours(crowd["GET"])},
        which is {ratio(crowd["GET"])} the rate of the faster of Redis and Valkey. With
        pipelines, it serves {ours(pipelined)} ({ratio(pipelined)}). A single client gets its
        reply in {ours(single)}, compared with {theirs(single)}. On few cores, redis-benchmark
        itself limits these rates, so processor time is the better guide to capacity."""


def describe_failover(result: Result) -> Iterator[Block]:
    """Compare the outages and the lost writes."""
    *setups, routed = result.tables
    outage = result["One master of a cluster"]["median outage"]
    lost = [table["acknowledged writes lost"] for table in setups]
    wait, errors = routed.rows
    timeout = format_figure(result.options["timeout_ms"], "ms")
    rows = [replace(table["median outage"], name=table.title) for table in setups]
    title = "From kill -9 to the first acknowledged write, median (lower is better)"
    yield plot("failover", title, routed, rows)
    yield f"""
        After `kill -9` of a master in a cluster, **its shard accepts writes again in
        {ours(outage)}**; Redis Cluster takes {theirs(outage)}. These are medians of
        {result.options["kills"]} kills, with a failure timeout of {timeout} for both. Sentrio's
        sentinels act as soon as
        the dead process refuses connections, while Redis waits for the timeout. A master that only
        falls silent, as when its host loses power, costs Sentrio the timeout too, and
        [a partition](partitions.md) can cost more. Redis Cluster cannot fail over without a
        majority of its masters."""
    yield f"""
        Over all kills, Sentrio lost {sum(row.ours for row in lost):.0f} acknowledged writes, and
        Redis {sum(row.theirs or 0 for row in lost):.0f}. A plain client behind the router, which
        never retries, waited {ours(wait)} at most and got {ours(errors)} errors."""


def describe_sync_replication(result: Result) -> Iterator[Block]:
    """Show what waiting for a replica costs."""
    modes, waiting = result["On and off"], result["Compared with WAIT"]
    plain, pipelined = modes["SET, 50 clients"], modes["SET, 50 clients, pipelines of 16"]
    latency = modes["SET, 1 client: latency"]
    title = "Writes per second that a replica has confirmed (higher is better)"
    yield plot("sync-replication", title, waiting)
    yield f"""
        With `sync-replication`, a master replies only when its replica has the write. It then
        handles {plain.ratio:.0%} as many writes as without, or {pipelined.ratio:.0%} with
        pipelines. A single client's SET takes {ours(latency)} instead of {theirs(latency)};
        between real hosts, add a round trip to the replica. The closest equivalent in Redis is to
        send WAIT after each write."""


def describe_router(result: Result) -> Iterator[Block]:
    """Show what the second hop costs."""
    routes, proxies = result["Routed and direct"], result["Processor time of the proxy"]
    latency, rate = routes["GET, 1 client: latency"], routes["GET, 50 clients"]
    pipelined = routes["GET, 50 clients, pipelines of 16"]
    (transaction,) = result["Transactions"].rows
    yield plot("router", "Processor time of the proxy per request (lower is better)", proxies)
    yield f"""
        The [router](reference/router.md) adds a second hop. A single client's GET takes
        {ours(latency)} through it, and {theirs(latency)} directly. With 50 clients, the rate is
        {rate.ratio:.0%} of the direct one, and with pipelines {pipelined.ratio:.0%}. Transactions
        across two shards run at {transaction.ratio:.0%} of the rate of those in one slot. The plot
        compares the router with twemproxy, a Redis proxy written in C."""


def describe_slow_reads(result: Result) -> Iterator[Block]:
    """Compare how long a slow read delays other clients."""
    waits, durations = result["Longest wait of another client"], result["Duration of the read"]
    wait, keys = waits["KEYS *"], result.options["keys"]
    ratios = sorted(row.ratio for row in durations.rows)
    direct = [row for row in waits.rows if not row.name.endswith("routed")]
    title = "Longest wait of another client during a read (lower is better)"
    yield plot("slow-reads", title, waits, direct)
    yield f"""
        Sentrio runs a [slow read](reference/memory.md#slow-reads) in a forked child, and keeps
        serving other clients. During `KEYS *` on {keys:,} keys, **another client waited up to
        {ours(wait)}**, compared with {theirs(wait)} on Redis. The longest wait during any read was
        {ours(max(waits.rows, key=lambda row: row.ours))}. The reads themselves take
        {format_factor(ratios[0])} to {format_factor(ratios[-1])} as long as on Redis. The
        collections here have {keys // 2:,} elements."""


def describe_memory(result: Result) -> Iterator[Block]:
    """Compare the memory of data, and of empty servers."""
    sizes, (empty, cluster) = result["Bytes per key or element"], result["Empty server"].rows
    key, ranked = sizes["string key"], sorted(sizes.rows, key=lambda row: row.ratio)
    yield plot("memory", "Resident memory per key or element (lower is better)", sizes)
    yield f"""
        Among {result.options["elements"]:,} small strings, a key takes {ours(key)}, compared with
        {theirs(key)} in the leaner of Redis and Valkey. Across data types, the ratio ranges from
        {ratio(ranked[0])} ({ranked[0].name}) to {ratio(ranked[-1])} ({ranked[-1].name}). An empty
        node takes {ours(empty)}, and an empty Redis server {theirs(empty)}. **Without data, the
        processes of `sentrio up` take {ours(cluster)} together.** Each replica holds another copy
        of the data."""
    keys = result["Bytes per key on a cluster node"]
    yield tabulate(
        ["A shop's small keys on a cluster node", keys.ours, keys.theirs],
        ([row.name, ours(row), theirs(row)] for row in keys.rows),
    )


def describe_fragmentation(result: Result) -> Iterator[Block]:
    """Compare how much freed memory the servers keep."""
    resident = result["Resident memory"]
    peak, end = (resident[f"nine tenths deleted: {when}"] for when in ("peak", "afterwards"))
    drifting = resident["drifting sizes: peak"]
    rows = [row for row in resident.rows if row.unit == "MiB"]
    title = f"Resident memory with {result.options['megabytes']} MiB of data (lower is better)"
    yield plot("fragmentation", title, resident, rows)
    yield f"""
        Sentrio defragments by default, and [returns freed memory](reference/memory.md) to the
        operating system. When nine of every ten keys are deleted, its resident memory falls from
        {ours(peak)} to {ours(end)}. That of Redis, with `activedefrag` switched on and the same
        thresholds, falls from {theirs(peak)} to {theirs(end)}. While the sizes of its values
        change, a full cache temporarily exceeds its `maxmemory`: Sentrio reaches {ours(drifting)},
        and Redis {theirs(drifting)}. These figures exclude the memory of the empty server."""


def describe_restore(result: Result) -> Iterator[Block]:
    """Show how long a backup and a restore take."""
    restoring, backup = (
        result["Restoring, and mass insertion into Redis"],
        result["Taking the backup"],
    )
    times = [row for row in restoring.rows if row.name.endswith(": time")]
    plain, mixed, durable = times
    names = ("strings", "mixed data", "strings, with replicas and AOF")
    rows = [replace(row, name=name) for row, name in zip(times, names, strict=True)]
    yield plot("restore", "Time to load the keys (lower is better)", restoring, rows)
    yield f"""
        [`sentrio cluster restore`](how-to/back-up-and-restore.md) verifies a backup of
        {result.options["keys"]:,} small strings and loads it into three shards in {ours(plain)},
        or in {ours(durable)} if they have synchronous replicas and append-only files. For
        comparison, `redis-cli --pipe` writes the same keys into one Redis server without
        persistence in {theirs(plain)}. With hashes and TTLs among the keys, the restore takes
        {ours(mixed)}, against {theirs(mixed)}. Taking the backup lasts {ours(backup["time"])}, and
        pauses writes for {ours(backup["pause of writes"])}."""


def describe_reshard(result: Result) -> Iterator[Block]:
    """Compare the speed of slot moves."""
    valkey, redis, tools, _ = result.tables
    rate, wait = valkey["keys moved"], valkey["longest wait of a client"]
    rows = [
        replace(rate, name="atomic migration vs. Valkey"),
        replace(redis[rate.name], name="atomic migration vs. Redis"),
        replace(tools[rate.name], name="cluster reshard vs. redis-cli"),
    ]
    title = "Keys moved per second (higher is better)"
    yield plot("reshard", title, replace(redis, theirs="Valkey or Redis"), rows)
    yield f"""
        Slots move atomically, while clients keep using their keys. Sentrio moves
        {result.options["keys"]:,} small keys at a rate of {ours(rate)}, Valkey at
        {theirs(rate)}, and Redis at {theirs(redis[rate.name])}. Meanwhile, a client's
        slowest request takes {ours(wait)} on Sentrio, {theirs(wait)} on Valkey, and
        {theirs(redis[wait.name])} on Redis."""
