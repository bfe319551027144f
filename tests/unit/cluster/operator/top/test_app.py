"""The interactive view, in a terminal that exists only in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest
import trio
from textual.pilot import Pilot
from textual.widgets import Static

from sentrio.cluster.operator.model.errors import Failed, find_failure
from sentrio.cluster.operator.observer.observer import DeploymentObserver
from sentrio.cluster.operator.observer.survey import LogEvent, ServerRole, Severity, Survey
from sentrio.cluster.operator.top.app import Top
from sentrio.cluster.operator.top.panels import Confirmation, ListingPage
from sentrio.cluster.operator.top.selection_list import SelectionList
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import scale_timeout
from tests.unit.cluster.operator.observer.surveys import (
    MOMENT,
    at,
    change,
    make_cluster,
    make_failover,
)

LIMIT = 10.0
SLOW_LOG: Reply = [[1, 1767323045, 12_345, [b"KEYS", b"*"], b"127.0.0.1:40000", b""]]


class Scripted(DeploymentObserver):
    """An observer that sees one survey and notes the requests."""

    def __init__(self) -> None:
        super().__init__(SystemNetwork(), [at(7000)], Credentials(), 1.0)
        self.survey = make_cluster()
        self.requests: list[tuple[Address, tuple[Word, ...]]] = []

    async def call(self, address: Address, *words: Word) -> Reply:
        self.requests.append((address, words))
        return SLOW_LOG if words[0] == "SLOWLOG" else b"OK"

    async def run(
        self,
        on_survey: Callable[[Survey], None] | None = None,
        on_event: Callable[[LogEvent], None] | None = None,
    ) -> None:
        assert on_survey is not None
        on_survey(self.survey)
        await trio.sleep_forever()


class Owned:
    """An owner that notes what it is asked to do."""

    def __init__(self) -> None:
        self.orders: list[tuple[str, Address]] = []

    async def kill(self, address: Address) -> None:
        self.orders.append(("kill", address))

    async def start(self, address: Address) -> None:
        self.orders.append(("start", address))


def run(
    test: Callable[[Top, Pilot[int], Scripted], Awaitable[None]],
    owner: Owned | None = None,
    size: tuple[int, int] = (80, 24),
    notices: tuple[str, ...] = (),
) -> None:
    """Run a test while the view shows a cluster."""

    async def work() -> None:
        observer = Scripted()

        async def observe(app: Top) -> int:
            await app.observe(observer)
            return 0

        app = Top(observe, owner, notices=notices)
        async with app.run_test(size=size) as pilot:
            await until(pilot, lambda: bool(app.query_one(SelectionList).chosen))
            await test(app, pilot, observer)

    asyncio.run(work())


async def until(pilot: Pilot[int], condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    async with asyncio.timeout(scale_timeout(LIMIT)):
        while not condition():
            await pilot.pause(0.01)


def read(app: Top) -> list[str]:
    """Return the lines of the screen."""
    width, height = app.size
    return [
        "".join(segment.text for segment in strip)
        for strip in app.screen._compositor.render_strips(app.size)[:height]
        if width
    ]


@pytest.mark.parametrize("size", [(80, 24), (120, 40)])
def test_whole_table_is_shown(size: tuple[int, int]) -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.pause()
        text = "\n".join(read(app))
        assert "Redis 7.0.15 cluster  3 masters, 3 replicas, 3 sentinels" in text
        for node in observer.survey.all():
            assert str(node.address) in text
        assert ("clients   " in text) is (size[0] == 120)

    run(test, size=size)


def test_resize_adds_columns() -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.resize_terminal(120, 24)
        await until(pilot, lambda: "role" in "\n".join(read(app)))
        await pilot.resize_terminal(80, 24)
        await until(pilot, lambda: "role" not in "\n".join(read(app)))

    run(test)


def test_chosen_node_stays_chosen_when_lines_move() -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.press("down", "down")
        table = app.query_one(SelectionList)
        assert table.chosen == "127.0.0.1:7001"
        survey = observer.survey
        app.show(type(survey)(survey.nodes[::-1], is_cluster=True))
        assert table.chosen == "127.0.0.1:7001"
        await pilot.press("up")
        assert table.chosen == "127.0.0.1:7004"
        app.show(type(survey)(survey.nodes[:1], is_cluster=True))
        assert table.chosen == "127.0.0.1:7000"

    run(test)


def test_long_table_scrolls_to_the_chosen_node() -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        first = observer.survey.nodes[0]
        nodes = tuple(replace(first, address=at(10000 + n)) for n in range(100))
        app.show(Survey(nodes, is_cluster=True))
        await until(pilot, lambda: "127.0.0.1:10000" in "\n".join(read(app)))
        assert "127.0.0.1:10099" not in "\n".join(read(app))
        await pilot.press("end")
        await until(pilot, lambda: "127.0.0.1:10099" in "\n".join(read(app)))
        assert app.query_one(SelectionList).chosen == "127.0.0.1:10099"

    run(test)


def test_only_changed_lines_are_drawn() -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.pause()
        table = app.query_one(SelectionList)
        before = list(table._strips)
        app.show(change(observer.survey, 7001, keys=5))
        drawn = [old is not new for old, new in zip(before, table._strips, strict=True)]
        assert drawn == [False, False, True, *[False] * 6]

    run(test)


def test_failovers_and_events_are_shown() -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        assert not app.query_one("#failovers", Static).display
        survey = observer.survey
        app.show(type(survey)(survey.nodes, failovers=(make_failover(7001, 7004),)))
        app.show_event(LogEvent(MOMENT, "127.0.0.1:7001: down", Severity.BAD))
        await until(pilot, lambda: "7001: down" in "\n".join(read(app)))
        assert "127.0.0.1:7001 → 127.0.0.1:7004  1.04 s" in "\n".join(read(app))

    run(test)


@pytest.mark.parametrize(("answer", "is_sent"), [("y", True), ("n", False), ("escape", False)])
def test_failover_needs_a_confirmation(answer: str, is_sent: bool) -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.press("f")
        await until(pilot, lambda: isinstance(app.screen, Confirmation))
        assert observer.requests == []
        await pilot.press(answer)
        await until(pilot, lambda: not isinstance(app.screen, Confirmation))
        if is_sent:
            await until(pilot, lambda: observer.requests)
        await pilot.pause()
        expected = [(at(7003), ("CLUSTER", "FAILOVER"))]
        assert observer.requests == (expected if is_sent else [])

    run(test)


def test_slow_log() -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.press("s")
        await until(pilot, lambda: "KEYS *" in "\n".join(read(app)))
        assert "12.3 ms" in "\n".join(read(app))
        await pilot.press("q")
        await until(pilot, lambda: not isinstance(app.screen, ListingPage))

    run(test)


def test_processes_can_be_killed_and_restarted_only_by_their_owner() -> None:
    async def alone(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.press("k", "r")
        assert not isinstance(app.screen, Confirmation)

    run(alone)
    owner = Owned()

    async def owned(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        await pilot.press("k", "y")
        await until(pilot, lambda: owner.orders)
        await pilot.press("r")
        await until(pilot, lambda: len(owner.orders) == 2)

    run(owned, owner)
    assert owner.orders == [("kill", at(7000)), ("start", at(7000))]


def test_app_exits_with_the_result_of_its_task() -> None:
    async def work(code: int | None) -> Top:
        async def fail(app: Top) -> int:
            if code is None:
                raise Failed("the work has failed")
            return code

        app = Top(fail)
        async with app.run_test() as pilot:
            await until(pilot, lambda: app._exit)
        return app

    assert asyncio.run(work(3)).return_value == 3
    failure = asyncio.run(work(None)).failure
    assert failure is not None
    assert isinstance(find_failure(failure), Failed)


@pytest.mark.parametrize("key", ["q", "ctrl+c", "ctrl+q"])
def test_work_is_cancelled_when_the_operator_leaves(key: str) -> None:
    ended: list[str] = []

    async def work() -> None:
        async def wait(app: Top) -> int:
            try:
                await trio.Event().wait()
            finally:
                ended.append("cleanly")
            return 0

        app = Top(wait)
        async with app.run_test() as pilot:
            await pilot.press(key)
            await until(pilot, lambda: app._exit and ended)

    asyncio.run(work())
    assert ended == ["cleanly"]


def test_failover_of_a_sentinel_is_refused() -> None:
    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        assert observer.survey.sentinels[0].role is ServerRole.SENTINEL
        await pilot.press("end", "f")
        await pilot.pause()
        assert not isinstance(app.screen, Confirmation)
        assert "Choose a master or a replica." in [n.message for n in app._notifications]

    run(test)


def test_a_port_conflict_and_the_next_step_stay_on_the_screen() -> None:
    async def test(app: Top, pilot: Pilot[int], _: Scripted) -> None:
        app.show(change(app.survey, 7003, state="down", level=Severity.BAD, silent=1))
        await until(pilot, lambda: "7003: down. Start it again." in " ".join(read(app)))
        assert "Port 6379 is in use." in " ".join(read(app))

    run(test, notices=("Port 6379 is in use.",))


def test_names_are_shown_as_text(monkeypatch: pytest.MonkeyPatch) -> None:
    name = "\x1b]0;title\x07"
    monkeypatch.setitem(globals(), "SLOW_LOG", [[1, 1767323045, 1, [b"GET", name.encode()], b""]])

    async def test(app: Top, pilot: Pilot[int], observer: Scripted) -> None:
        survey = change(observer.survey, 7000, version=name, detail=name)
        stranger = replace(survey.nodes[0], address=Address(name, 7009))
        app.show(replace(survey, nodes=(stranger, *survey.nodes), notes=(name,)))
        app.show_event(LogEvent(MOMENT, f"event {name}"))
        await pilot.press("home")
        assert app.find_chosen() == stranger
        await until(pilot, lambda: "event " in "".join(read(app)))
        assert "".join(read(app)).isprintable()
        await pilot.press("s")
        await until(pilot, lambda: "GET " in "".join(read(app)))
        assert "".join(read(app)).isprintable()
        assert "GET \\x1b]0;title\\x07" in "".join(read(app))

    run(test, size=(160, 40))


def test_a_crash_report_shows_no_local_variable(capfd):
    class Crashing(Top):
        def on_mount(self):
            secret = "THE-SECRET".lower()
            raise ZeroDivisionError(len(secret))

    Crashing(trio.sleep).run(headless=True)
    report = capfd.readouterr().err
    assert "ZeroDivisionError" in report
    assert "the-secret" not in report
