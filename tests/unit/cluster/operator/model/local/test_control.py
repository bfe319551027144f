"""The control socket of a running cluster."""

from __future__ import annotations

import errno
import socket
import stat
import tempfile
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.local.control import (
    MAX_PATH_BYTES,
    ControlConnection,
    ControlServer,
    NotRunning,
    ask,
    connect,
    listen,
    outside_request,
    remove,
    wrap,
)
from sentrio.cluster.operator.model.local.folder import SOCKET_NAME
from sentrio.node.system.network import SystemNetwork


class Server:
    """Serves the requests `echo WORDS`, `refuse`, `work` (until `finish`) and `crash`."""

    def __init__(self) -> None:
        self.finish = trio.Event()
        self.control = ControlServer({"echo": self.echo, "refuse": self.refuse, "work": self.work})

    async def echo(self, words: Sequence[str]) -> list[str]:
        return list(words)

    async def refuse(self, _: Sequence[str]) -> None:
        raise Refused("not now")

    async def work(self, _: Sequence[str]) -> str:
        self.control.log("begun")
        await self.finish.wait()
        self.control.log("done")
        return "ready"


@pytest.fixture
async def server(tmp_path: Path, nursery: trio.Nursery) -> AsyncIterator[Server]:
    found = Server()
    with listen(tmp_path) as listener:
        nursery.start_soon(found.control.accept, trio.socket.from_stdlib_socket(listener))
        yield found


async def test_requests_and_events(server: Server, tmp_path: Path) -> None:
    assert await ask(tmp_path, "echo", "a", "b") == ["a", "b"]
    with pytest.raises(Refused, match="not now"):
        await ask(tmp_path, "refuse")
    for words in (("sing",), ("",)):
        with pytest.raises(Refused, match="There are: echo, refuse, work"):
            await ask(tmp_path, *words)
    server.control.log("before")
    events: list[str] = []

    def read_result(event: str) -> None:
        events.append(event)
        server.finish.set()

    assert await ask(tmp_path, "work", log=read_result) == "ready"
    assert events == ["begun", "done"]
    await server.control.drain()


async def test_a_request_receives_only_its_own_events(server: Server, tmp_path: Path) -> None:
    links = [connect(tmp_path), connect(tmp_path)]
    for link in links:
        await link.send("work")
        assert "begun" in await link.receive()
    server.control.log("in the background")
    server.finish.set()
    for link in links:
        events: list[str] = []
        await link.read_result(events.append)
        await link.close()
        assert events == ["done"]


@pytest.mark.parametrize("name", ["follow", "work"])
async def test_a_follower_receives_all_events(name: str) -> None:
    """A client follows by its request, or because it has started the cluster."""
    finish = trio.Event()

    async def act(_: Sequence[str]) -> None:
        with outside_request():
            control.log("noticed")
        control.log("caused")
        finish.set()

    async def collect(request: str, expected: list[str]) -> None:
        ours, theirs = map(wrap, socket.socketpair())
        nursery.start_soon(partial(control.serve, theirs, follows=request == "work"))
        events: list[str] = []
        await ours.ask(request, log=events.append)
        await ours.close()
        assert events == expected

    control = ControlServer({name: lambda _: finish.wait(), "act": act}, ["follow"])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(collect, name, ["background", "noticed", "caused"])
        await control.asked.wait()
        control.log("background")
        await collect("act", ["caused"])


async def test_requests_on_one_connection_are_answered_in_turn(
    server: Server, tmp_path: Path
) -> None:
    link = connect(tmp_path)
    for line in ("work", "echo 1", "echo 2"):
        await link.send(line)
    server.finish.set()
    assert [await link.read_result() for _ in range(3)] == ["ready", ["1"], ["2"]]
    await link.close()


@pytest.mark.parametrize("answered", [True, False])
async def test_a_client_that_leaves_before_its_answer(answered: bool) -> None:
    server = Server()
    ours, theirs = socket.socketpair()
    lost: list[bool] = []
    if answered:
        server.finish.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.control.serve, wrap(theirs), lambda: lost.append(True))
        link = wrap(ours)
        await link.send("work")
        await (link.read_result() if answered else link.receive())
        await link.close()
        if not answered:
            with trio.fail_after(10):
                while not lost:  # noqa: ASYNC110
                    await trio.sleep(0.001)
        server.finish.set()
    assert lost == ([] if answered else [True])


async def test_a_client_that_leaves_as_soon_as_it_has_its_answer() -> None:
    """Before the server has learned that the answer was sent."""
    left = trio.Event()

    class SlowLink(ControlConnection):
        async def send(self, line: str) -> None:
            await super().send(line)
            await left.wait()
            await wait_all_tasks_blocked()

    server = Server()
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)
    lost: list[bool] = []
    link = SlowLink(trio.SocketStream(trio.socket.from_stdlib_socket(theirs)))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.control.serve, link, lambda: lost.append(True))
        client = wrap(ours)
        assert await client.ask("echo", "a") == ["a"]
        await client.close()
        left.set()
    assert lost == []


async def test_a_supervisor_that_ends_without_an_answer() -> None:
    ours, theirs = socket.socketpair()
    theirs.close()
    link: ControlConnection = wrap(ours)
    with pytest.raises(Failed, match=r"up\.log"):
        await link.ask("status")
    await link.close()


async def test_a_folder_without_a_running_cluster(tmp_path: Path) -> None:
    with pytest.raises(NotRunning):
        connect(tmp_path)
    listen(tmp_path).close()
    assert (tmp_path / SOCKET_NAME).exists()
    with pytest.raises(NotRunning):
        connect(tmp_path)
    with listen(tmp_path):  # replaces the socket that was left
        await connect(tmp_path).close()


async def test_only_the_owner_may_connect(tmp_path: Path) -> None:
    with listen(tmp_path):
        assert stat.S_IMODE((tmp_path / SOCKET_NAME).stat().st_mode) == 0o600


async def test_a_path_that_is_too_long_for_a_socket(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 40)
    folder.mkdir()
    assert len(str(folder)) > MAX_PATH_BYTES
    before = Path.cwd()
    with listen(folder):
        await connect(folder).close()
    assert Path.cwd() == before


def names(folder: Path) -> list[str]:
    """Return what is in a folder."""
    return [path.name for path in folder.iterdir()]


async def test_a_folder_that_supports_no_sockets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As folders that a virtual machine shares with its host."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    folder = tmp_path / "shared"
    folder.mkdir()
    usual = SystemNetwork.listen_unix

    def listen_unix(
        self: SystemNetwork, path: str, permissions: int, backlog: int
    ) -> socket.socket:
        if path.startswith(str(folder)):
            raise OSError(errno.EOPNOTSUPP, "Operation not supported")
        return usual(self, path, permissions, backlog)

    monkeypatch.setattr(SystemNetwork, "listen_unix", listen_unix)
    for _ in range(2):  # the second replaces what the first has left
        with listen(folder):
            await connect(folder).close()
        assert len(names(tmp_path)) == 2
    remove(folder)
    assert names(tmp_path) == ["shared"]
    assert names(folder) == []


async def test_accept_returns_if_the_listener_is_closed(tmp_path: Path) -> None:
    listener = trio.socket.from_stdlib_socket(listen(tmp_path))
    listener.close()
    await ControlServer({}).accept(listener)
