"""The steps of a scenario: requests, faults, expected messages and checks.

An *arrow*, such as ``a1 -> a2: REPLCONF ACK $offset …``, describes a message in the words of
:mod:`.notation`. An ellipsis stands for any text. A variable stands for one word, which stays the
same throughout a diagram. The name ``sentinels`` stands for any sentinel.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final, TextIO

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Unreachable
from tests.simulation.everything import Simulation, simulate
from tests.simulation.replays.cluster import ReplayCluster
from tests.simulation.replays.diagrams import Arrow, Diagram, Note, format_message
from tests.simulation.replays.notation import flatten
from tests.simulation.replays.wiretap import Message, Wiretap
from tests.workload.platform import Broken

TIMEOUT_SECONDS: Final = 8.0
QUIET_SECONDS: Final = 0.5  # for the cleanup after earlier requests
MAX_REPORTED_MESSAGES: Final = 12

Scenario = Callable[["Replay"], Awaitable[None]]


class Replay:
    """Drives a cluster, and collects ``diagrams`` of what happens. The steps raise Broken."""

    def __init__(self, cluster: ReplayCluster, tap: Wiretap, nursery: trio.Nursery) -> None:
        self.cluster = cluster
        self.diagrams: list[Diagram] = []
        self.variables: dict[str, str] = {}
        self._tap = tap
        self._nursery = nursery
        self._answered: dict[str, trio.Event] = {}  # by client
        # A message must be sent after the last fault, and after the messages that the diagram shows
        # its sender receiving. Any other order is left to chance, so nothing may depend on it.
        self._fault_index = 0
        self._cause_indexes: defaultdict[str, int] = defaultdict(int)  # by sender

    async def begin(self, title: str, participants: str) -> None:
        """Start a diagram, whose participants are separated by spaces."""
        await trio.sleep(QUIET_SECONDS)
        self.diagrams.append(Diagram(title, participants.split(), trio.current_time()))
        self.variables = {}
        self._fault_index = len(self._tap.messages)

    def note(self, who: str, text: str) -> None:
        """Explain something that the network does not show."""
        self.diagrams[-1].steps.append(Note(who, text))

    # Messages.

    async def send(self, text: str) -> None:
        """Have a client send an arrow's request. A node's name in the request becomes its ID."""
        arrow = Arrow.parse(text)
        self._answered[arrow.source] = answered = trio.Event()
        self._nursery.start_soon(self._call, arrow, answered)
        await self.expect(text)

    async def _call(self, arrow: Arrow, answered: trio.Event) -> None:
        cluster, servers = self.cluster, self.cluster.servers
        words = [
            await cluster.identify(servers[word]) if word in servers else word
            for word in arrow.label.split()
        ]
        address = Address(servers[arrow.target].host, cluster.platform.port)
        connector = cluster.platform.connector
        connection = AsyncConnection(connector, address, cluster.credentials, TIMEOUT_SECONDS)
        with closing(connection), suppress(Unreachable):  # the scenario may kill the server
            await connection.call("CLIENT", "SETNAME", arrow.source)
            await connection.pipeline([words])
            answered.set()

    async def expect(self, *texts: str, senders: int = 1) -> None:
        """Wait until each arrow's message is sent, by so many servers, and add it to the diagram.

        For a reply to a client, also wait until it has arrived.
        """
        for arrow in map(Arrow.parse, texts):
            start = max(self._fault_index, self._cause_indexes[arrow.source])
            try:
                with trio.fail_after(TIMEOUT_SECONDS):
                    message = await self._find(arrow, start, senders)
                    if arrow.target in self._answered:
                        await self._answered[arrow.target].wait()
            except trio.TooSlowError:
                raise Broken(self._explain_absence(arrow, start)) from None
            causes = self._cause_indexes
            causes[arrow.target] = max(causes[arrow.target], message.index + 1)
            self.diagrams[-1].steps.append((arrow, message))

    async def _find(self, arrow: Arrow, index: int, senders: int) -> Message:
        sources: set[str] = set()
        while True:
            message = await self._tap.read(index)
            if found := self._match(arrow, message):
                self.variables |= found.groupdict()
                sources.add(message.source)
                if len(sources) == senders:
                    return message
            index += 1

    def _match(self, arrow: Arrow, message: Message) -> re.Match[str] | None:
        if not self._is_on_route(arrow, message):
            return None
        pattern = re.sub(
            r"\\\$(\w+)",
            lambda found: self.variables.get(found[1], rf"(?P<{found[1]}>\w+)"),
            re.escape(arrow.label).replace(r"\ …", r"(?:\ .*)?").replace("…", ".*"),
        )
        # An arrow may leave out the name of a command that has subcommands.
        return re.fullmatch(f"(?:CLUSTER |SENTINEL )?{pattern}", message.text)

    def _is_on_route(self, arrow: Arrow, message: Message) -> bool:
        sentinels = [each.name for each in self.cluster.sentinels]
        route = ["sentinels" if n in sentinels else n for n in (message.source, message.target)]
        return route == [arrow.source, arrow.target]

    def _explain_absence(self, arrow: Arrow, start: int) -> str:
        others = [each for each in self._tap.messages[start:] if self._is_on_route(arrow, each)]
        diagram = self.diagrams[-1]
        lines = [format_message(each, diagram.start_seconds) for each in others]
        problem = f"{arrow.source} has not sent `{arrow.label}` to {arrow.target}. It has sent:"
        return "\n".join([diagram.format_timeline(), problem, *lines[:MAX_REPORTED_MESSAGES]])

    # Faults.

    def lose(self, text: str) -> None:
        """Lose the next message that fits an arrow, and all that follow it on its connection."""
        self._tap.losses.append(partial(self._match, Arrow.parse(text)))

    def kill(self, name: str) -> None:
        """End a process as SIGKILL does: its connections are reset, and its files remain."""
        self._note_fault(name, "is killed")
        self.cluster.servers[name].crash(power=False)

    def restart(self, name: str) -> None:
        """Start a killed process on its old files."""
        self._note_fault(name, "restarts")
        self.cluster.servers[name].start()

    def freeze(self, name: str) -> None:
        """Stop a process as SIGSTOP does: its connections stay open."""
        self._note_fault(name, "freezes")
        self.cluster.servers[name].freeze(True)

    def resume(self, name: str) -> None:
        """Let a frozen process continue."""
        self._note_fault(name, "resumes")
        self.cluster.servers[name].freeze(False)

    def _note_fault(self, name: str, text: str) -> None:
        self.note(name, text)
        self._fault_index = len(self._tap.messages)

    # Requests that the diagrams do not show.

    async def set_up(self, request: str) -> None:
        """Send a request to the router."""
        await self.cluster.call(self.cluster.servers["router"], *request.split())

    async def check(self, name: str, request: str, expected: str) -> None:
        """Check a server's reply to a read. The server may be a replica."""
        server = self.cluster.servers[name]
        preamble = [["READONLY"]] if server in self.cluster.nodes else []
        ask = partial(self.cluster.ask, server, *preamble, request.split())
        *_, reply = await self.cluster.insist(ask)
        if flatten(reply) != expected:
            raise Broken(f"{name} answers {request} with {reply!r} instead of {expected}")
        self.diagrams[-1].checks.append(f"{name} answers {request} with {expected}")


def play(scenario: Scenario, seed: int = 1, echo: TextIO | None = None) -> list[Diagram]:
    """Run a scenario on a new cluster, and return its diagrams. Raises Broken.

    ``echo`` gets the servers' logs, and all messages once the cluster has formed.
    """

    async def work(simulation: Simulation) -> list[Diagram]:
        cluster = ReplayCluster(simulation)
        await cluster.form()
        tap = Wiretap(await cluster.list_names(), simulation.note)
        simulation.tap(tap.inspect)
        async with trio.open_nursery() as nursery:
            replay = Replay(cluster, tap, nursery)
            await scenario(replay)
        return replay.diagrams

    return simulate(seed, echo, work)[1]
