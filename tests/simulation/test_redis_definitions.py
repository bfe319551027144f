"""A chain of two replicas follows the definitions of a Redis master with search, under faults.

The master is played by the test. Its snapshot has the records of RediSearch, and its stream has
the commands that RediSearch replicates. The replicas log and save these in Sentrio's own form.
"""

from __future__ import annotations

import random
import sys
from contextlib import suppress
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply
from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.stream import StreamParser
from tests.simulation.everything import CLIENTS_HOST, Node, Simulation, simulate
from tests.support.samples.search_records import make_stack_snapshot
from tests.workload.deployment import Deployment, Monitored, NotYet
from tests.workload.platform import Process

HISTORY: Final = b"a" * 40
ROUNDS: Final = 12
FSYNC_DELAY_SECONDS: Final = 5  # until the append-only files are complete and durable


class RedisMaster:
    """A master whose backlog has its whole history. Its snapshot is always that of offset 0."""

    def __init__(self) -> None:
        self.stream = b""
        self.is_refusing = False  # whether it answers PSYNC with an error

    def execute(self, *lines: str) -> None:
        self.stream += b"".join(encode_request(line.encode().split()) for line in lines)

    async def serve(self, connection: trio.abc.Stream) -> None:
        with suppress(trio.BrokenResourceError, OSError):
            parser = StreamParser()
            async for data in connection:
                for argv in parser.feed(bytes(data)):
                    if argv[0] == b"PSYNC":
                        await self._replicate(connection, argv[1], int(argv[2]) - 1)
                        return
                    await connection.send_all(b"+PONG\r\n" if argv[0] == b"PING" else b"+OK\r\n")

    async def _replicate(self, connection: trio.abc.Stream, history: bytes, offset: int) -> None:
        if self.is_refusing:
            await connection.send_all(b"-LOADING Redis is loading the dataset in memory\r\n")
            return
        if history == HISTORY:
            await connection.send_all(b"+CONTINUE\r\n")
        else:
            offset, snapshot = 0, make_stack_snapshot()
            head = b"+FULLRESYNC %b 0\r\n$%d\r\n" % (HISTORY, len(snapshot))
            await connection.send_all(head + snapshot)
        while True:
            if data := self.stream[offset:]:
                offset += len(data)
                await connection.send_all(data)
            await trio.sleep(0.05)


def write_round(master: RedisMaster, number: int) -> None:
    """Replace the index behind the alias `current`, and leave a trace in the other definitions."""
    master.execute(
        "SELECT 0",
        f"_FT._CREATEIFNX v{number} PREFIX 1 boat: SCHEMA kind TAG",
        "MULTI",
        f"FT._ALTERIFNX v{number} SCHEMA ADD rounds NUMERIC",
        "HINCRBY boat:1 rounds 1",
        f"FT.ALIASUPDATE current v{number}",
        "EXEC",
        f"FT._DROPINDEXIFX v{number - 1} _FORCEKEEPDOCS",
        f"FT.SYNUPDATE ships g{number} canoe",
        f"_FT.DICTADD slang word{number:02}",
    )


async def disturb(simulation: Simulation, deployment: Deployment, node: Process) -> None:
    draw = deployment.draw
    fault = draw.choice(["crash", "power cut", "reset", "BGREWRITEAOF", "BGSAVE"])
    simulation.note("test", f"{fault} at {node.name}")
    if fault == "reset":
        simulation.reset(node.host, CLIENTS_HOST)
    elif fault.isupper():
        with suppress(NotYet):
            await deployment.call(node, fault)
    else:
        node.crash(power=fault == "power cut")
        await trio.sleep(draw.uniform(0.01, 0.5))
        node.start()
    await trio.sleep(draw.uniform(0, 1.5))


async def expect_definitions(deployment: Deployment, node: Process) -> None:
    """Raise NotYet unless a node has what the snapshot and all rounds have defined."""
    expected: dict[str, Reply] = {
        "FT._LIST": [b"boats", b"v%d" % (ROUNDS - 1)],
        "FT.SYNDUMP boats": [b"canoe", [b"g%d" % number for number in range(ROUNDS)]],
        "FT.DICTDUMP slang": [*(b"word%02d" % number for number in range(ROUNDS)), b"yak"],
        "FT.SEARCH ships @kind:{kayak} NOCONTENT": [1, b"boat:2"],
        f"FT.SEARCH current @rounds:[{ROUNDS},{ROUNDS}] NOCONTENT": [1, b"boat:1"],
    }
    for request, reply in expected.items():
        words = [word.replace(",", " ") for word in request.split()]
        if (found := await deployment.call(node, *words)) != reply:
            raise NotYet(f"{node.name} answers {request} with {found}")


async def expect_agreement(deployment: Deployment, nodes: list[Process]) -> None:
    """Wait until all nodes have the expected definitions, and check that their versions agree."""
    versions = set()
    for node in nodes:
        await deployment.insist(partial(expect_definitions, deployment, node))
        assert isinstance(node, Node)
        versions.add(find_component(node.engine.components, Modules).metadata.revision.version)
    assert len(versions) == 1


@pytest.mark.parametrize("seed", [3, 8])
def test_replicas_of_redis_end_with_its_definitions(seed: int) -> None:
    async def work(simulation: Simulation) -> None:
        deployment = Monitored(simulation, random.Random(seed), "everysec")
        draw, master, network = deployment.draw, RedisMaster(), simulation.connector
        nodes: list[Process] = []
        for name in ("replica", "chained"):
            lines = [
                f"replicaof {nodes[-1].host if nodes else CLIENTS_HOST} {simulation.port}",
                f"repl-diskless-load {draw.choice(['disabled', 'on-empty-db', 'swapdb'])}",
                f"aof-use-rdb-preamble {draw.choice(['yes', 'no'])}",
                *("appendonly yes", "repl-diskless-sync-delay 0"),
            ]
            nodes.append(deployment.create(name, "node", lines))
            nodes[-1].start()
        listeners = list(map(network.wrap_listener, network.listen("", simulation.port, 8)))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, master.serve, listeners)
            for number in range(ROUNDS):
                write_round(master, number)
                await trio.sleep(draw.uniform(0, 1))
                await disturb(simulation, deployment, draw.choice(nodes))
            await expect_agreement(deployment, nodes)
            # A full resync would repair the files, so restart the nodes without their masters.
            await trio.sleep(FSYNC_DELAY_SECONDS)
            simulation.isolate(nodes[0].host, [nodes[1].host], from_clients=False)
            master.is_refusing = True
            for node in nodes:
                node.crash(power=True)
                await trio.sleep(0.1)
                node.start()
            await expect_agreement(deployment, nodes)
            nursery.cancel_scope.cancel()

    simulate(seed, sys.stdout, work)
