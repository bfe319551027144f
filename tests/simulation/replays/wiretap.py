"""Records the messages on the simulated network, and loses chosen ones."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass

import trio

from tests.simulation.network import End
from tests.simulation.replays.notation import Decoder


@dataclass(slots=True)
class Message:
    """A message, with its index in the recording and the virtual time at which it was sent."""

    index: int
    seconds: float
    source: str
    target: str
    text: str
    is_lost: bool = False

    @property
    def symbol(self) -> str:
        """An arrow in plain text, which ends in a cross if the message is lost."""
        return "-x" if self.is_lost else "->"


class Wiretap:
    """A tap for the network. ``names`` has the servers' names by their hosts and their IDs.

    ``note`` writes a line to the simulation's trace.

    The first message that meets a condition in ``losses`` uses that condition up. It is lost with
    the rest of its write, and with all later data in its direction, since TCP leaves no gaps.
    """

    def __init__(self, names: dict[str, str], note: Callable[[str, str], None]) -> None:
        self.messages: list[Message] = []
        self.losses: list[Callable[[Message], object]] = []
        self._names = names
        self._note = note
        self._clients: dict[End, str] = {}
        self._losing: set[End] = set()
        self._decoders: defaultdict[End, Decoder] = defaultdict(lambda: Decoder(names))
        self._recorded = trio.Event()

    def inspect(self, end: End, data: bytes) -> bool:
        """Record what an end sends, and return whether it is to arrive."""
        first = len(self.messages)
        for text in self._decoders[end].feed(data):
            if text.startswith("CLIENT SETNAME "):
                self._clients[end] = text.split()[2]
            route = self._get_name(end), self._get_name(end.peer)
            message = Message(len(self.messages), trio.current_time(), *route, text)
            self.messages.append(message)
            for condition in [each for each in self.losses if each(message)]:
                self.losses.remove(condition)
                self._losing.add(end)
        for message in self.messages[first:]:
            message.is_lost = end in self._losing
            self._note(message.source, f"{message.symbol} {message.target}: {message.text:.200}")
        self._recorded.set()
        return end not in self._losing

    async def read(self, index: int) -> Message:
        """Return the message with this index, as soon as it is sent and before it arrives."""
        while index >= len(self.messages):
            self._recorded = trio.Event()
            await self._recorded.wait()
        return self.messages[index]

    def _get_name(self, end: End) -> str:
        return self._names.get(end.host) or self._clients.get(end, "checker")
