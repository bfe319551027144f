"""Takes the pictures in `docs/images/console/`: `python -m docgen.console_screenshots [FOLDER]`.

Starts `sentrio up`, runs the sample shop, and causes three failovers. Given a folder, it saves all
pages there instead, in both colour schemes and on a phone, for a review of the design. The picture
of slow requests comes from a second cluster, whose disks are slow.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path
from typing import Final

import redis
from playwright.sync_api import Browser, Page, expect

from bench.slow_disk import delay_fsyncs
from tests.support.operator.consoles import running_browser, running_up

IMAGES: Final = Path(__file__).resolve().parents[1] / "docs/images/console"
WIDTH: Final = 1280
CHART_MS: Final = 60_000
"""How long the charts take to fill."""
SLOW_FSYNC_MS: Final = 300
SLOW_HEIGHT: Final = 800
# The pages of the docs, with their heights.
PUBLISHED: Final = {"overview": 890, "failovers": 640, "keys": 560, "playground": 840}
PAGES: Final = {
    "overview": "/",
    "load": "/?map=load",
    "failovers": "/failovers",
    "keys": "/keys?pattern=sample-s*",
    "value": "/keys/value?name=sample-shipments",
    "analysis": "/keys/analysis",
    "server": "/servers/127.0.0.1:7001",
    "prompt": "/prompt",
    "actions": "/actions",
    "playground": "/playground",
    "confirm": "/confirm/backup",
}


def confirm(page: Page, label: str) -> None:
    """Carry out an action of the playground."""
    page.get_by_role("link", name=label, exact=True).click()
    page.get_by_role("button", name="Confirm").click()
    expect(page.get_by_role("dialog")).to_be_hidden()


def play(page: Page) -> None:
    """Leave the console with traffic, failovers and analyses to show."""
    page.goto("/playground")
    page.get_by_role("button", name="Start traffic").click()
    for shard, (fault, repair) in enumerate([("Pause", "Resume"), ("", ""), ("Kill", "Start")]):
        page.wait_for_timeout(CHART_MS / 4)
        master, replica = page.locator(".shard").nth(shard).locator(".address").all_inner_texts()
        if fault:
            confirm(page, f"{fault} {master}")
        else:
            with redis.Redis.from_url(f"redis://{replica}") as client:
                client.execute_command("CLUSTER", "FAILOVER")
        expect(page.locator("#last .address").first).to_have_text(master)
        if repair:
            page.get_by_role("button", name=f"{repair} {master}").click()
        expect(page.locator("#health")).to_have_text("Healthy")
    page.goto("/keys/analysis")
    for label, result in (("Measure memory", "keys."), ("Find hot keys", "Processor time")):
        page.get_by_role("button", name=label).click()
        expect(page.locator("#analysis")).to_contain_text(result)
    page.wait_for_timeout(CHART_MS / 4)


def visit(page: Page, name: str) -> None:
    """Open a page, and wait until it is complete."""
    page.goto(PAGES[name])
    if name == "prompt":
        for line in ("ZRANGE sample-bestsellers 0 2 REV WITHSCORES", "HGETALL", "hs"):
            page.keyboard.press("Enter")
            page.get_by_label("Command").fill(line)
    expect(page.locator(".loading")).to_have_count(0)
    for figure in page.locator("[data-series=requests] .figure").all():
        expect(figure).not_to_have_text("–")


def show_slow_disks(browser: Browser) -> None:
    """Take the picture of the overview while writes across shards wait for slow disks."""
    with (
        tempfile.TemporaryDirectory() as folder,
        delay_fsyncs(SLOW_FSYNC_MS),
        running_up(Path(folder), "--router-colocation", "no") as cluster,
        redis.Redis.from_url(cluster["router"]["url"]) as client,
    ):
        page = browser.new_page(base_url=cluster["console"])
        page.set_viewport_size({"width": WIDTH, "height": SLOW_HEIGHT})
        page.goto("/")
        for number in range(CHART_MS // SLOW_FSYNC_MS):
            for _ in range(10):
                client.incr(f"views:{number}")
                client.get(f"session:{number}")
            client.mset({"a": number, "b": number, "c": number})
        expect(page.locator("#summary")).to_contain_text("Requests are slow")
        page.screenshot(path=IMAGES / "slow.png")


def main(review: str = "") -> None:
    """Take the pictures."""
    expect.set_options(timeout=30_000)
    chromium = shutil.which("chromium") or sys.exit("Install chromium.")
    if not review:
        with running_browser(chromium) as browser:
            show_slow_disks(browser)
    with (
        tempfile.TemporaryDirectory() as folder,
        running_up(Path(folder), "--cluster-slot-stats-enabled", "yes") as cluster,
        running_browser(chromium) as browser,
    ):
        page = browser.new_page(base_url=cluster["console"])
        play(page)
        for name, height in ({} if review else PUBLISHED).items():
            page.set_viewport_size({"width": WIDTH, "height": height})
            visit(page, name)
            page.screenshot(path=IMAGES / f"{name}.png")
        for name in PAGES if review else ():
            visit(page, name)
            for scheme, width in (("light", WIDTH), ("dark", WIDTH), ("dark", 375)):
                page.emulate_media(color_scheme="dark" if scheme == "dark" else "light")
                page.set_viewport_size({"width": width, "height": 720})
                page.screenshot(path=Path(review, f"{name}-{scheme}-{width}.png"), full_page=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
