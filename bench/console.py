"""How fast the console is in a browser, and what it costs the nodes and its own host."""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final

import psutil
import redis
from playwright.sync_api import BrowserContext, Page

from bench.benchmark import benchmark, count_option, report_progress, rounds_option, seconds_option
from bench.programs import Servers, find_program
from bench.results import Measurement, Table, max_ratio, max_value
from sentrio.cluster.operator.console.state import WATCH_SECONDS
from sentrio.cluster.operator.observer.observer import ALERT_SECONDS
from sentrio.testing import Cluster, SentinelProcess
from tests.support.operator.consoles import running_browser, running_console

TABS: Final = 10
SETTLE_SECONDS: Final = 2.0  # Chromium keeps two cores busy for a while after opening a window
# The page records when its list of failovers grows, on the clock that this process has too.
RECORD_CHANGES: Final = """count => {
    window.shownAt = null;
    new MutationObserver((_, observer) => {
        if (document.querySelectorAll(".timeline > li").length <= count) return;
        window.shownAt = Date.now();
        observer.disconnect();
    }).observe(document.body, {childList: true, subtree: true});
}"""


@benchmark(
    count_option("--shards", 15, 2, "Shards, each with a master and a replica."),
    rounds_option(5),
    seconds_option(60, "How long each cost is observed."),
    needs=["chromium"],
)
def run(servers: Servers, shards: int, rounds: int, seconds: float) -> Iterator[Table]:
    """The speed and the cost of the console, for a cluster with three sentinels.

    The overview is timed in a blank tab of Chromium, from the start of the navigation until the
    whole page has loaded, with an empty cache. A failover is timed from the first `+promoted-slave`
    or `+switch-master` that any sentinel publishes after `kill -9` of a master, until it is in the
    page; a negative time means that the console saw the promotion first. The nodes' cost is the
    number of commands that they execute beyond those of the sentinels and the replicas. Times are
    medians.
    """
    # With the fixtures' short timeout, the nodes' pings would compete with the browser.
    default = ("--cluster-node-timeout", "15000")
    with Cluster.of([servers.ours] * 2 * shards, *default).with_sentinels() as cluster:
        cluster.form(shards, {shards + n: n for n in range(shards)})
        with (
            running_console(cluster[0].endpoint) as (url, pid),
            running_browser(find_program("chromium")) as browser,
        ):
            with browser.new_context(base_url=url) as context:
                _open(context, "/").get_by_role("heading", name="Healthy").wait_for()
            report_progress("no tab")
            time.sleep(max(ALERT_SECONDS, WATCH_SECONDS) * min(1.5, seconds))
            process = psutil.Process(pid)
            process.cpu_percent()
            unwatched = _count_commands(cluster, seconds)
            idle = process.cpu_percent()
            with browser.new_context(base_url=url) as context:
                page = context.new_page()
                loads = [_time_overview(page, 2 * shards) for _ in range(rounds)]
            rates = []
            with browser.new_context(base_url=url) as context:
                for tabs in (1, TABS):
                    report_progress(f"{tabs} tabs")
                    while len(context.pages) < tabs:
                        _open(context, "/").get_by_text("Checking").wait_for(state="hidden")
                    rates.append(_count_commands(cluster, seconds) - unwatched)
            report_progress("failovers")
            with browser.new_context(base_url=url) as context:
                page = _open(context, "/failovers")
                delays = [_time_failover(cluster, page) for _ in range(rounds)]
    rows = [
        Measurement("the overview appears", "ms", statistics.median(loads), None, max_value(500)),
        Measurement("a failover appears", "ms", statistics.median(delays), None, max_value(300)),
        Measurement("the slowest failover appears", "ms", max(delays), None, max_value(300)),
        Measurement("the console without a tab", "% of a core", idle, None, max_value(1)),
    ]
    yield Table(f"A cluster of {2 * shards} nodes", rows, theirs="")
    # The counts of two periods differ by a poll or two.
    row = Measurement("further commands on all nodes", "/s", rates[1], rates[0], max_ratio(1.05))
    yield Table("Open tabs", [row], f"{TABS} tabs", "1 tab")


def _open(context: BrowserContext, path: str) -> Page:
    page = context.new_page()
    page.goto(path)
    return page


def _time_overview(page: Page, nodes: int) -> float:
    page.goto("about:blank")
    page.context.new_cdp_session(page).send("Network.clearBrowserCache")
    time.sleep(SETTLE_SECONDS)
    page.goto("/")
    if page.locator(".shard li").count() != nodes:
        raise RuntimeError("The overview does not show all nodes.")
    return float(page.evaluate("performance.getEntriesByType('navigation')[0].loadEventStart"))


def _count_commands(cluster: Cluster, seconds: float) -> float:
    """Return how many commands per second all nodes execute."""

    def count() -> int:
        return sum(int(node.info("stats")["total_commands_processed"]) for node in cluster.nodes)

    before, began = count(), time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - began
    return (count() - before) / elapsed


def _time_failover(cluster: Cluster, page: Page) -> float:
    """Kill a master. Return the milliseconds from the sentinels' event until the page shows it."""
    page.get_by_role("link", name="Healthy").wait_for()
    page.evaluate(RECORD_CHANGES, page.locator(".timeline > li").count())
    announced: list[float] = []
    subscribed = threading.Barrier(len(cluster.sentinels) + 1)

    def listen(sentinel: SentinelProcess) -> None:
        with closing(redis.Redis(*sentinel.address).pubsub()) as events, suppress(redis.RedisError):
            for channel in ("+promoted-slave", "+switch-master"):
                events.subscribe(channel)
                events.get_message(timeout=10)
            subscribed.wait()
            if events.get_message(timeout=30):
                announced.append(1000 * time.time())

    threads = [threading.Thread(target=listen, args=(each,)) for each in cluster.sentinels]
    for thread in threads:
        thread.start()
    victim = cluster.masters[-1]
    subscribed.wait(30)
    killed = 1000 * time.time()
    victim.kill()
    for thread in threads:
        thread.join()
    shown = float(page.wait_for_function("() => window.shownAt").json_value())
    if shown < killed:
        raise RuntimeError("The page has shown a failover before the master was killed.")
    victim.start()
    cluster.wait_until_healthy()
    return shown - min(announced)
