"""The console of `sentrio up` in a real browser, with Sentrio's nodes and with Redis 8.8."""

from __future__ import annotations

import re
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import redis
from playwright.sync_api import Browser, Page, expect

from sentrio.cluster.operator.console.pages.formats import quote_key
from sentrio.cluster.operator.console.prompt import MAX_PROMPTS
from sentrio.testing import free_port_range, scale_timeout
from tests.conftest import require_program
from tests.support.operator.consoles import TIMEOUT_SECONDS, Visitor, running_browser, running_up

pytestmark = pytest.mark.early

AXE: Final = "axe-core@4.14.1"
# Harmless, but a browser would show that it has taken it for markup.
HOSTILE: Final = "\"'><img id=injected src=/x><b id=injected>{{7*7}}</b>&amp;../?a=#\u202e".encode()
# Short, since the sentinels replace a master that a script blocks for two seconds.
FILL: Final = """
local words = {}
for i = ARGV[1], ARGV[1] + 1999 do
    words[#words + 1] = i
    words[#words + 1] = 'm' .. i
end
redis.call('ZADD', KEYS[1], unpack(words))
"""
PHONE: Final = {"width": 360, "height": 740}


class Deployment:
    """A running `sentrio up`, and a client."""

    def __init__(self, document: dict[str, Any]) -> None:
        self.url: str = document["console"]
        self.node: str = document["nodes"][0]["address"]
        self.client: Any = redis.from_url(document["router"]["url"], protocol=2)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with running_browser(require_program("chromium")) as browser:
        expect.set_options(timeout=1000 * scale_timeout(TIMEOUT_SECONDS))
        yield browser


@pytest.fixture(scope="module")
def axe(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The script that checks accessibility."""
    folder = tmp_path_factory.mktemp("axe")
    subprocess.run([require_program("npm"), "pack", "--silent", AXE], cwd=folder, check=True)
    with tarfile.open(next(folder.iterdir())) as package:
        script = package.extractfile("package/axe.min.js")
        assert script is not None
        return script.read().decode()


@pytest.fixture(scope="module")
def deployment(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    words = ["--port", str(free_port_range(6)), "--shards=2"]
    with running_up(tmp_path_factory.mktemp("up") / "cluster", *words) as document:
        yield Deployment(document)


@pytest.fixture
def page(browser: Browser, deployment: Deployment) -> Iterator[Page]:
    """A tab on the overview of a healthy cluster. It must get no error, and ask no other server."""
    faults: list[str] = []
    with browser.new_context(base_url=deployment.url) as context:
        context.set_default_timeout(1000 * scale_timeout(TIMEOUT_SECONDS))
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("console", lambda line: faults.extend(re.findall(".*Security Policy.*", line.text)))
        page.on(
            "request",
            lambda each: faults.extend({each.url[: len(deployment.url)]} - {deployment.url}),
        )
        page.goto("/")
        expect(page.locator("h1")).to_have_text("Healthy")
        yield page
    assert not faults


def confirm(page: Page, label: str) -> None:
    """Open the dialog of an action and agree, with the keyboard."""
    page.get_by_role("link", name=label, exact=True).press("Enter")
    expect(page.get_by_role("link", name="Cancel")).to_be_focused()
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_be_hidden()


def press(page: Page, label: str) -> None:
    """Carry out an action that needs no confirmation."""
    button = page.get_by_role("button", name=label, exact=True)
    button.press("Enter")
    expect(button).to_have_count(0)


def find_master(page: Page) -> str:
    """Return the address of the first shard's master, on the playground."""
    return page.locator(".process .address").first.inner_text()


def type_command(page: Page, line: str) -> None:
    page.get_by_label("Command").fill(line)
    page.keyboard.press("Enter")


def test_a_failover_is_watched_live(page: Page, deployment: Deployment) -> None:
    failovers = page.context.new_page()
    failovers.goto("/failovers")
    page.get_by_role("link", name="Playground").click()
    press(page, "Start traffic")
    expect(page.locator("#acknowledged")).to_have_text(re.compile(r"\d{3}"))
    master = find_master(page)
    confirm(page, f"Kill {master}")
    last = failovers.locator(".timeline li").first
    phases = r"Detection\s*\d.*Election\s*\d.*Promotion\s*\d.*First write\s*\d"
    expect(last).to_have_text(
        re.compile(rf"{master} →.*Unplanned.*process ended.*{phases}", re.DOTALL)
    )
    # The new master has no replica until the old one is back.
    expect(failovers.locator("#health")).to_have_text("Degraded")
    expect(page.locator("#last")).to_contain_text(f"press Start beside {master}")
    press(page, f"Start {master}")
    expect(page.locator("#health")).to_have_text("Healthy")

    master = find_master(page)
    confirm(page, f"Pause {master}")
    resume = page.get_by_role("button", name=f"Resume {master}", exact=True)
    resume.focus()
    expect(last).to_have_text(re.compile(rf"{master} →.*Unplanned.*stopped responding", re.DOTALL))
    # The failover moves the old master's row, and the keyboard's focus must follow.
    expect(page.locator(".process .address").first).not_to_have_text(master)
    expect(resume).to_be_focused()
    press(page, f"Resume {master}")
    expect(page.locator("#health")).to_have_text("Healthy")
    master = find_master(page)
    confirm(page, f"Restart {master}")
    expect(page.locator(".job .heading")).to_have_text(f"Restarting {master} done")
    expect(page.locator("#health")).to_have_text("Healthy")
    for name in ("lost", "duplicated", "failed"):
        expect(page.locator(f"#{name}")).to_have_text("0")
    # The counts are real: orders that are changed behind the shop's back are missed.
    ledger = next(deployment.client.scan_iter("sample-orders:*"))
    deployment.client.lset(ledger, 0, "2")
    expect(page.locator("#duplicated")).to_have_text("1")
    expect(page.locator("#lost")).not_to_have_text("0")
    press(page, "Stop traffic")


@pytest.mark.long
def test_a_shard_is_added_and_removed(page: Page) -> None:
    def list_shards() -> list[tuple[str, str]]:
        cards = page.locator(".shard").all()
        return [
            (card.locator("h3").inner_html(), card.locator(".address").first.inner_text())
            for card in cards
        ]

    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto("/playground")
    before, replica = list_shards(), page.locator(".process .address").nth(1).inner_text()
    confirm(page, f"Pause {replica}")
    expect(page.get_by_role("button", name=f"Resume {replica}")).to_be_visible()
    page.get_by_role("link", name="Add a shard").click()
    expect(page.get_by_role("dialog")).to_contain_text(f"Resume or reconnect {replica} first")
    page.get_by_role("link", name="Close").click()
    press(page, f"Resume {replica}")
    expect(page.locator("#health")).to_have_text("Healthy")
    for label, count in (("Add a shard", 3), ("Remove a shard", 2)):
        if count == 2:
            page.get_by_role("link", name=label).click()
            expect(page.get_by_role("dialog")).to_contain_text("Shard 3 gives its slots")
            page.get_by_role("link", name="Cancel").click()
        confirm(page, label)
        expect(page.locator(".job progress")).to_be_in_viewport()
        expect(page.locator(".job .heading")).to_have_text(f"Resizing to {count} shards done")
        expect(page.get_by_role("heading", name=re.compile("^Shard"))).to_have_count(count)
        assert list_shards()[:2] == before


@pytest.mark.long
def test_a_string_keeps_its_first_newlines(page: Page, deployment: Deployment) -> None:
    deployment.client.set("lines", "\n\nfirst")
    page.goto("/keys/value?name=lines")
    assert page.locator("pre.value").text_content() == "\n\nfirst"


def test_the_next_user_gets_no_history(browser: Browser, tmp_path: Path) -> None:
    words = ["--shards=1", "--replicas=0", f"--port={free_port_range(3)}", "--password", "pen"]
    with running_up(tmp_path, *words) as up, browser.new_context(base_url=up["console"]) as context:
        page = context.new_page()
        for _ in range(2):
            page.goto("/prompt")
            page.get_by_label("Password").fill("pen")
            page.keyboard.press("Enter")
            expect(page.locator("#place")).to_contain_text(up["router"]["address"])
            page.get_by_label("Command").press("ArrowUp")
            expect(page.get_by_label("Command")).to_have_value("")
            type_command(page, "ECHO private")
            expect(page.locator(".reply")).to_have_text("private")
            page.get_by_role("button", name="Log out").click()
            expect(page.locator("h1")).to_have_text("Log in")


@pytest.mark.long
def test_every_page_is_accessible(page: Page, deployment: Deployment, axe: str) -> None:
    """In both colour schemes, and on a phone, where nothing may stick out."""
    deployment.client.hset("a-rather-long-name" * 5, "field", "value" * 100)
    server = f"/servers/{deployment.node}"
    ready = {
        "/": "No findings",
        "/?map=load": "The heaviest",
        "/failovers": "Timeline",
        "/keys?pattern=a-*": "a-rather-long-name",
        f"/keys/value?name={'a-rather-long-name' * 5}": "valuevalue",
        "/keys/analysis": "Biggest keys",
        "/keys/indexes": "No indexes",
        server: "Last command",
        f"{server}?tab=slow-log": "Slow log",
        f"{server}?tab=configuration": "maxmemory-policy",
        "/prompt": "Type a command",
        "/actions": "Rebalance",
        "/playground": "Processes",
        "/confirm/backup": "Back up to",
        "/nowhere": "no such page",
    }
    for path, text in ready.items():
        page.goto(path)
        expect(page.locator("main")).to_contain_text(text)
        page.evaluate(axe)
        for scheme, size in (("light", {"width": 1280, "height": 800}), ("dark", PHONE)):
            page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
            page.set_viewport_size(size)  # type: ignore[arg-type]
            violations = page.evaluate("axe.run()")["violations"]
            found = {each["id"]: [node["html"] for node in each["nodes"]] for each in violations}
            assert not found, (path, scheme)
            assert page.evaluate("document.documentElement.scrollWidth") <= size["width"], path


def test_charts_show_the_samples(page: Page) -> None:
    expect(page.locator("[data-series=memory] .figure")).to_have_text(re.compile(r"\d[KM]$"))
    expect(page.locator(".chart canvas")).to_have_count(6)


@pytest.mark.long
def test_a_key_of_a_million_elements(page: Page, deployment: Deployment) -> None:
    client = deployment.client
    for first in range(0, 1_000_000, 2000):
        client.eval(FILL, 1, "ranking", first)
        client.wait(1, 0)  # or the replication stream would count as output below
    client.config_resetstat()
    page.get_by_role("link", name="Keys").click()
    page.get_by_label("Pattern").fill("rank*")
    page.keyboard.press("Enter")
    page.get_by_role("link", name="ranking").click()
    expect(page.locator(".facts")).to_contain_text("1,000,000")
    page.get_by_label("From rank").fill("999990")
    page.keyboard.press("Enter")
    expect(page.locator("tbody tr").last).to_have_text(re.compile(r"999,999\s*m999999\s*999999"))
    # The console asks the nodes, so the router's statistics would not show its requests.
    with redis.RedisCluster.from_url(f"redis://{deployment.node}") as nodes:
        costs = nodes.info("everything", target_nodes=nodes.get_node_from_key("ranking"))
    assert costs["cmdstat_zrange"]["calls"] == 2
    assert costs["total_net_output_bytes"] < 3_000_000  # the key has 20 MB
    client.unlink("ranking")


def test_a_hostile_key_is_only_text(page: Page, deployment: Deployment) -> None:
    name = HOSTILE + b":\xff\r\n"
    shown = quote_key(HOSTILE)
    deployment.client.hset(name, HOSTILE, HOSTILE)
    page.goto("/keys?pattern=*injected*")
    page.get_by_role("link", name="injected").click()
    expect(page.locator("h1")).to_have_text(quote_key(name))
    expect(page.locator("td")).to_have_text([shown, shown])
    assert page.locator("#injected").count() == 0
    page.goto("/keys/analysis")
    deployment.client.hset(name, "padding", "x" * 200_000)
    page.get_by_role("button", name="Measure memory").click()
    for card in ("#prefixes", "#biggest"):
        expect(page.locator(card)).to_contain_text(shown[:-1])
    assert page.locator("#injected").count() == 0
    page.goto("/prompt")
    type_command(page, f"HKEYS {quote_key(name)}")
    expect(page.locator(".reply")).to_contain_text("<b id=injected>")
    assert page.locator("#injected").count() == 0
    deployment.client.delete(name)


@pytest.mark.long
def test_the_prompt_completes_explains_and_remembers(page: Page) -> None:
    page.get_by_role("link", name="Prompt").click()
    line, hint = page.get_by_label("Command"), page.locator("#help")
    line.fill("zrangebys")
    expect(hint).to_contain_text("ZRANGEBYSCORE")
    line.press("Tab")
    expect(line).to_have_value("ZRANGEBYSCORE ")
    expect(hint).to_contain_text("ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]")
    line.press_sequentially("nothing 0 1 with")
    line.press("Tab")
    line.press("Enter")
    expect(page.locator(".reply")).to_have_text("(empty array)")
    type_command(page, "config set masterauth secret x")
    expect(page.locator(".reply.error")).to_be_visible()
    page.reload()
    line.press("ArrowUp")
    expect(line).to_have_value("ZRANGEBYSCORE nothing 0 1 WITHSCORES")


@pytest.mark.long
def test_the_prompt_asks_before_a_destructive_command(page: Page) -> None:
    page.goto("/prompt")
    for answer, reply in (("Cancel", "(cancelled)"), ("Confirm", "OK")):
        type_command(page, "function flush")
        expect(page.get_by_role("dialog")).to_contain_text("Run FUNCTION FLUSH?")
        page.get_by_role("button", name=answer).click()
        expect(page.locator(".reply").last).to_have_text(reply)


@pytest.mark.long
def test_a_prompt_that_was_closed_stays_in_its_database(page: Page, deployment: Deployment) -> None:
    def run(line: str, reply: str) -> None:
        type_command(page, line)
        expect(page.locator("#output > :last-child")).to_contain_text(reply)

    deployment.client.set("kept", 1)
    page.goto("/prompt")
    run("SELECT 3", "OK")
    with Visitor(deployment.url) as others:
        for number in range(MAX_PROMPTS):
            others.run("PING", target=deployment.node, name=str(number))
    run("DEL kept", "was not run")
    run("UNLINK kept", "0")
    expect(page.locator("#place")).to_contain_text("[3]>")
    assert deployment.client.getdel("kept") == b"1"


@pytest.mark.long
def test_the_console_of_up_does_not_warn_that_all_nodes_share_a_host(page: Page) -> None:
    expect(page.locator("#check .loading")).to_have_count(0)
    expect(page.locator("#check")).to_contain_text("No findings")


@pytest.mark.long
def test_ten_tabs_stay_live(page: Page) -> None:
    """A browser opens only six connections to one server."""
    tabs = [page.context.new_page() for _ in range(9)]
    for tab in tabs:
        tab.goto("/actions")
    confirm(tabs[-1], "Back up")
    for tab in tabs:
        expect(tab.locator(".job .heading")).to_have_text("Backing up done")


def test_another_site_can_neither_post_nor_frame(page: Page, deployment: Deployment) -> None:
    fields = {"name": "x", "target": deployment.node, "line": "SET forged yes"}
    inputs = "".join(f'<input name={name} value="{value}">' for name, value in fields.items())
    body = f"""<iframe src="{deployment.url}actions"></iframe>
        <form method=post action="{deployment.url}prompt">{inputs}<button>Win</button></form>"""
    other = page.context.new_page()
    other.route(
        "http://127.0.0.1:1999/", lambda route: route.fulfill(body=body, content_type="text/html")
    )
    other.goto("http://127.0.0.1:1999/")
    assert "Rebalance" not in other.frames[1].content()
    other.get_by_role("button").click()
    expect(other.locator("body")).to_contain_text("did not come from a page of the console")
    assert deployment.client.get("forged") is None
