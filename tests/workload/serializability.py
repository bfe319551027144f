"""An exact check that transactions are strictly serializable.

Each transaction appends its unique token to some lists, and reads the lengths of others. The lists
only grow, so their final contents say who wrote which version. A serial order exists if and only if
the dependencies (Adya, "Weak Consistency", 1999) and the order in real time form no cycle.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from tests.workload.ledger import Outcome
from tests.workload.platform import Broken


@dataclass(eq=False)
class Transaction:
    """One request, which appends ``token`` to all lists in ``appends``, or to none.

    ``found`` has the lengths of lists before the transaction, as far as replies have shown them.
    """

    token: bytes
    source: str  # the kind of request, and who sent it
    sent_at: float
    appends: Sequence[bytes] = ()
    found: dict[bytes, int] = field(default_factory=dict)
    outcome: Outcome = Outcome.UNKNOWN
    answered_at: float = math.inf
    error: str = ""

    def __str__(self) -> str:
        times = f"{self.sent_at:.4f} to {self.answered_at:.4f}"
        return f"{self.token.decode()} ({self.source}, {times}, {self.error or self.outcome.value})"


# A number stands for the time of a reply. Those keep the edges of real time linear in number.
Vertex = Transaction | float


def find_serial_order(
    history: Sequence[Transaction], lists: Mapping[bytes, Sequence[bytes]]
) -> list[Transaction]:
    """Return the transactions that took effect, in an order that explains them. Raises Broken."""
    writers = _find_writers(history, lists)
    executed = [each for each in history if _has_taken_effect(each, writers)]
    reasons: dict[tuple[Vertex, Vertex], str] = {}
    for key, places in writers.items():
        for earlier, later in pairwise(places):
            reasons[earlier, later] = f"is ahead in {key.decode()} of"
    versions = {key: list(places) for key, places in writers.items()}
    for reader in executed:
        for key, length in reader.found.items():
            if length > len(versions[key]) or writers[key].get(reader, length) != length:
                raise Broken(f"{reader} has found {length} in {key.decode()}, which is rolled back")
            if length:
                reasons[versions[key][length - 1], reader] = f"is seen in {key.decode()} by"
            if length < len(versions[key]) and versions[key][length] is not reader:
                reasons[reader, versions[key][length]] = f"does not see in {key.decode()}"
    _add_real_time(executed, reasons)
    graph: TopologicalSorter[Vertex] = TopologicalSorter(dict.fromkeys(executed, ()))
    for before, after in reasons:
        graph.add(after, before)
    try:
        return [vertex for vertex in graph.static_order() if isinstance(vertex, Transaction)]
    except CycleError as error:
        edges = [edge for edge in pairwise(error.args[1]) if isinstance(edge[0], Transaction)]
        lines = [f"  {edge[0]} {reasons[edge]}" for edge in edges]
        raise Broken("\n".join(["not strictly serializable:", *lines, "  the first"])) from None


def _find_writers(
    history: Sequence[Transaction], lists: Mapping[bytes, Sequence[bytes]]
) -> dict[bytes, dict[Transaction, int]]:
    """Return the transactions in each list, with their places."""
    by_token = {each.token: each for each in history}
    writers: dict[bytes, dict[Transaction, int]] = {key: {} for key in lists}
    for key, tokens in lists.items():
        for place, token in enumerate(tokens):
            writer = by_token.get(token)
            if writer is None or key not in writer.appends:
                raise Broken(f"{token!r} was never sent to {key.decode()}")
            if writers[key].setdefault(writer, place) != place:
                raise Broken(f"{writer} is in {key.decode()} twice")
    return writers


def _has_taken_effect(each: Transaction, writers: dict[bytes, dict[Transaction, int]]) -> bool:
    missing = [key for key in each.appends if each not in writers[key]]
    is_present = len(missing) < len(each.appends)
    if is_present and missing:
        raise Broken(f"{each} is not atomic: it is missing from {b', '.join(missing).decode()}")
    if is_present and each.outcome is Outcome.REFUSED:
        raise Broken(f"{each} was executed")
    if missing and each.outcome is Outcome.ACKNOWLEDGED:
        raise Broken(f"{each} is lost")
    return is_present or each.outcome is Outcome.ACKNOWLEDGED


def _add_real_time(executed: list[Transaction], reasons: dict[tuple[Vertex, Vertex], str]) -> None:
    events = [(each.sent_at, False, each) for each in executed]
    events += [(t.answered_at, True, t) for t in executed if t.outcome is Outcome.ACKNOWLEDGED]
    latest = -math.inf
    for time, is_reply, each in sorted(events, key=lambda event: event[:2]):
        if not is_reply:
            reasons[latest, each] = ""
            continue
        reasons[each, time] = "has ended before the start of"
        if time > latest:
            reasons[latest, time] = ""
            latest = time
