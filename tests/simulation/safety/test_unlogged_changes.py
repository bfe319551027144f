"""An exception between a change and its logging neither ends in OK, nor ends a whole shard."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.engine.command import Command
from sentrio.node.engine.session import Session
from sentrio.node.system.assertions import on_fatal
from tests.simulation.disk import PowerCut
from tests.simulation.everything import Node
from tests.simulation.routed import Pipeline, Scene, play
from tests.workload.platform import Process

POISON: Final = b"poison" * 100
BARRIER_FAULTY: Final = 1


def as_node(process: Process) -> Node:
    assert isinstance(process, Node)
    return process


@contextmanager
def exit_on_fatal(scene: Scene) -> Iterator[None]:
    """Let a node that stops end as its process would."""

    def end(message: str) -> None:
        for node in map(as_node, scene.cluster.nodes):
            if node.server is not None and node.engine.fail_stop.reason:
                # A simulated crash resets the connections, which would discard the last message.
                for connection in node.server.loop.connections.values():
                    connection.sock.close()
                node.crash(power=False)
                raise PowerCut

    on_fatal.append(end)
    try:
        yield
    finally:
        on_fatal.remove(end)


def fail_in_log(node: Node) -> None:
    def read(wire: bytes) -> None:
        if POISON in wire:
            raise MemoryError

    node.engine.command_log.readers.insert(0, read)


def fail_in_barrier(node: Node) -> None:
    def flush() -> None:
        if node.engine.keyspace.databases[0].find(b"{b}large") == POISON:
            raise MemoryError

    assert node.server is not None
    node.server.loop.barriers.add(BARRIER_FAULTY, flush)


def play_with_fault(
    fault: Callable[[Node], None], scenario: Callable[[Scene, AsyncConnection], Awaitable[None]]
) -> None:
    """Play a scenario in which every node of the first shard has a fault."""

    async def prepare(scene: Scene, client: AsyncConnection) -> None:
        for node in scene.cluster.first:
            fault(as_node(node))
        with exit_on_fatal(scene):
            await scenario(scene, client)
        scene.cluster.repair()

    play(prepare)


def is_refusal(reply: Reply, words: str) -> bool:
    return isinstance(reply, ErrorReply) and "had no effect" in str(reply) and words in str(reply)


SET: Final = ("SET", "{b}large", POISON)
REQUESTS: Final[dict[str, Pipeline]] = {
    "command": [SET],
    "transaction": [("MULTI",), SET, ("EXEC",)],
    "script": [("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "{b}large", POISON)],
    "across-shards": [("MSET", "{a}small", "1", "{b}large", POISON)],
}


@pytest.mark.long_except("log-command", "barrier-command", "log-transaction")
@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.parametrize("fault", [fail_in_log, fail_in_barrier], ids=["log", "barrier"])
def test_a_request_that_cannot_be_logged_ends_one_master(
    fault: Callable[[Node], None], kind: str
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        pipeline = [("INCR", "b"), *REQUESTS[kind], ("INCR", "b")]
        before, *_, reply, after = await client.pipeline(pipeline)
        assert not as_node(scene.master).up, "the master goes on with an unlogged change"
        assert as_node(scene.replica).up, "the request has ended the whole shard"
        assert is_refusal(reply, "crashed its master"), reply
        assert await client.call("MGET", "{a}small", "{b}large") == [None, None]
        if kind != "across-shards":  # those of a pipeline share the transaction, and its fate
            assert (before, after) == (1, 2)

    play_with_fault(fault, scenario)


def test_a_direct_client_gets_no_ok_from_a_master_whose_barrier_fails() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as direct, pytest.raises(OSError, match=r"."):
            await direct.call(*SET)
        assert await client.call("GET", "{b}large") is None

    play_with_fault(fail_in_barrier, scenario)


@pytest.mark.parametrize(
    "words", [("INCR", "{b}fatal"), ("GET", "{b}fatal")], ids=["write", "read"]
)
def test_a_request_that_was_in_flight_at_two_deaths_is_not_resent(words: tuple[str, str]) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        deaths: list[Node] = []
        armed: set[tuple[str, int]] = set()

        def arm(node: Node) -> None:
            def die(session: Session, command: Command, argv: list[bytes]) -> None:
                if b"{b}fatal" in argv and len(deaths) < 3:
                    deaths.append(node)
                    node.crash(power=False)
                    raise PowerCut

            armed.add((node.name, node.run_number))
            node.engine.observers.commands.append(die)

        async def keep_arming() -> None:
            while True:
                scene.cluster.repair()
                for node in map(as_node, scene.cluster.first):
                    if node.up and (node.name, node.run_number) not in armed:
                        arm(node)
                await trio.sleep(0.001)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_arming)
            await trio.sleep(0.01)
            (reply,) = await client.pipeline([words])
            nursery.cancel_scope.cancel()
        assert len(deaths) == 2, "the request has ended a third master"
        assert is_refusal(reply, "Two masters"), reply

    play(scenario)


@pytest.mark.provokes_bug
def test_a_write_that_fails_after_its_change_is_logged_and_not_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        def fail_once(session: Session, command: Command, argv: list[bytes]) -> None:
            if command.name == b"incr":
                engine.observers.commands.remove(fail_once)
                raise MemoryError

        monkeypatch.setattr(scene.master, "look_for_faults", lambda: None)
        engine = as_node(scene.master).engine
        engine.observers.commands.append(fail_once)
        (reply,) = await client.pipeline([("INCR", "b")])
        assert await client.call("GET", "b") == b"1", "the INCR has run twice"
        assert "UNCONFIRMED" in str(reply)
        scene.kill()
        assert await client.call("GET", "b") == b"1", "a value that was read is lost"

    play(scenario)
