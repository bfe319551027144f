"""Steps that several clients take in turn, and what each client receives after a step."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy

from tests.differential.grammar import Command, Step, step
from tests.support.clients.wire import QUEUED, Client, Push, Reply

CLIENTS = 3

Schedule = list[tuple[int, Step]]


def schedules(commands: Sequence[Command], max_size: int = 25) -> SearchStrategy[Schedule]:
    """Generate steps, each with the number of the client that runs it."""
    one = st.tuples(st.integers(0, CLIENTS - 1), step(commands))
    return st.lists(one, min_size=1, max_size=max_size)


BARRIER = b"the barrier after a step"


def barrier_reached(reply: Reply) -> bool:
    """Return whether this is the reply to `PING BARRIER`, in either protocol, subscribed or not."""
    match reply:
        case bytes():
            return reply == BARRIER
        case [b"pong", bytes() as text]:
            return text == BARRIER
        case _:
            return False


class Reader:
    """Reads everything that a server has sent to a client, up to the reply to a PING."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.in_transaction = False

    def read_all(self, *, acted: bool) -> list[Reply]:
        """Return what has arrived so far. `acted`: the client has just sent a command."""
        self.client.send("PING", BARRIER)
        # In a transaction, the PING is queued, and the command before it may have been queued, too.
        owed = 1 if acted and self.in_transaction else 0
        found: list[Reply] = []
        while True:
            reply = self.client.read()
            if barrier_reached(reply):
                self.in_transaction = False
                return found
            found.append(reply)
            if owed and not isinstance(reply, Push):
                owed -= 1
            elif reply == QUEUED:
                self.in_transaction = True
                return found
