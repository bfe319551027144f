"""A shop's accounts, stock and queue in several slots, and what must be true of them.

Beside its counter, each account has a journal, to which every transfer appends its token. The
journals give a serial order (:mod:`.serializability`), in which the transfers are then replayed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from tests.workload.ledger import Outcome
from tests.workload.platform import Broken
from tests.workload.serializability import Transaction, find_serial_order

OPENING_BALANCE: Final = 12  # of each account, and of the stock. A counter has the change since


@dataclass(eq=False)
class Order(Transaction):
    """A request that may move ``amount`` from one account to another, unless that overdraws it.

    ``counters`` are those that it has found, by account.
    """

    accounts: tuple[bytes, ...] = ()
    amount: int = 0
    may_overdraw: bool = False
    counters: dict[bytes, int] = field(default_factory=dict)


def name_journal(account: bytes) -> bytes:
    """Return the key of an account's journal."""
    return account + b":journal"


class Shop:
    """The keys and the history of one round. Consumers move tokens from ``queue`` to ``done``."""

    def __init__(self, number: int) -> None:
        def name(*keys: bytes) -> list[bytes]:
            return [b"%b:%d" % (key, number) for key in keys]

        self.bank = name(b"{a}ann", b"{a}abe", b"{b}bob", b"{b}bea", b"{c}cy", b"{c}cat")
        self.stock, *self.sold = name(b"{b}stock", b"{a}sold", b"{b}sold", b"{c}sold")
        # In some rounds one node has both lists, and serves the blocked consumers itself.
        self.queue, self.done = name(b"{b}orders", b"{%c}shipped" % b"cab"[number % 3])
        # A journal that moves from one of these keys to another with each of its tokens.
        self.shelves = name(b"{a}shelf", b"{b}shelf", b"{c}shelf")
        # One pipeline increments these in order. A failed one may skip some.
        self.stations = name(b"{a}gate", b"{b}hall", b"{c}yard", b"{a}dock", b"{b}road", b"{a}door")
        self.unfinished_passes = 0
        self.station_counts: list[list[int]] = []  # each from the last station to the first
        self.accounts = [*self.bank, self.stock, *self.sold]
        self.lists = [*map(name_journal, self.accounts), self.queue, self.done, *self.shelves]
        self.history: list[Order] = []
        self.deliveries: list[bytes] = []
        self.announced: set[bytes] = set()  # tokens of transfers, from messages and events
        self.sums: list[tuple[Order, int]] = []  # of all counters or scores, by one read
        self.failures: list[Order] = []  # errors and timeouts that clients of routers have had

    def check(self, lists: Mapping[bytes, list[bytes]], counters: Mapping[bytes, int]) -> None:
        """Raise Broken unless one server could have given the replies, and have these data."""
        for counts in [] if self.unfinished_passes else self.station_counts:
            if counts != sorted(counts):
                raise Broken(f"a pipeline is out of order: its counters are {counts[::-1]}")
        for read, total in self.sums:
            if total:
                raise Broken(f"{read} is not atomic: the accounts are off by {total}")
        for order in self.history:
            if order.token in self.announced and order.token not in lists[order.appends[0]]:
                raise Broken(f"a subscriber has heard of {order}, which is rolled back")
        # Moves keep the order, so the queue and its successor are one list that only grows.
        journals = {**lists, self.queue: lists[self.done] + lists[self.queue]}
        del journals[self.done]
        full = [tokens for key in self.shelves if (tokens := journals.pop(key))]
        if len(full) > 1:
            raise Broken(f"a RENAME has left both its keys: {full}")
        journals[self.shelves[0]] = full[0] if full else []
        model: Counter[bytes] = Counter()
        for order in find_serial_order(self.history, journals):
            assert isinstance(order, Order)
            _compare(f"{order} has found", order.counters, model)
            if order.accounts:
                source, target = order.accounts
                if order.may_overdraw or OPENING_BALANCE + model[source] >= order.amount:
                    model[source] -= order.amount
                    model[target] += order.amount
        _compare("the round ends with", counters, model)
        if wrong := Counter(self.deliveries) - Counter(lists[self.done]):
            raise Broken(f"{list(wrong)} were delivered twice, or that was rolled back")
        moves = [order for order in self.history if "LMOVE" in order.source]
        unknown = sum(move.outcome is Outcome.UNKNOWN for move in moves)
        if len(lists[self.done]) > len(self.deliveries) + unknown:
            raise Broken(f"{self.done.decode()} has tokens that no consumer has received")

    def excuse_loss(self, tags: Iterable[bytes], cut_at: float, tokens: set[bytes]) -> None:
        """Let :meth:`check` accept that the shard with these tags has lost the end of its log.

        ``tokens`` are those that have survived. Writes across shards must be among them, and all
        that a surviving write has read must still hold.
        """
        prefixes = tuple(tags)
        self.unfinished_passes += 1
        for order in self.history:
            if order.sent_at > cut_at or order.token in tokens:
                continue
            if not order.appends:
                for seen in (order.found, order.counters):
                    for key in [key for key in seen if key.startswith(prefixes)]:
                        del seen[key]
            # The history does not say on which shard the moving journal has been.
            elif all(key.startswith(prefixes) or key in self.shelves for key in order.appends):
                order.outcome = Outcome.UNKNOWN
                self.announced.discard(order.token)

    def check_survival(self, lists: Mapping[bytes, list[bytes]], tags: Iterable[bytes]) -> None:
        """Raise Broken if the accounts with these tags lack an acknowledged transfer."""
        prefixes = tuple(tags)
        for order in self.history:
            for account in order.accounts if order.outcome is Outcome.ACKNOWLEDGED else ():
                if account.startswith(prefixes) and order.token not in lists[name_journal(account)]:
                    raise Broken(f"a shard that has not failed has taken back {order}")

    def check_atomicity(
        self, lists: Mapping[bytes, list[bytes]], counters: Mapping[bytes, int]
    ) -> None:
        """Raise Broken if a loss of writes has left half of a transfer."""
        for order in self.history:
            if order.accounts:
                found = [order.token in lists[name_journal(each)] for each in order.accounts]
                if any(found) and not all(found):
                    raise Broken(f"a loss has left half of {order}")
        if total := sum(counters.values()):
            raise Broken(f"after a loss, the accounts are off by {total}")


def _compare(what: str, counters: Mapping[bytes, int], model: Counter[bytes]) -> None:
    for account, counter in counters.items():
        if counter != model[account]:
            raise Broken(
                f"not strictly serializable: {what} {counter} in {account.decode()}, but the "
                f"transfers before that leave {model[account]}"
            )
