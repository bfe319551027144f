"""A sample shop whose clients count their orders, and check that each order is stored once.

The clients are deliberately naive: they know only the router's address, and never retry. Like any
connection pool, they do replace a connection that was closed while it was idle. Each client appends
its order numbers to lists. The lists are read back repeatedly, until a failover could no longer
roll them back.
"""

from __future__ import annotations

import random
import secrets
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from sentrio.node.client.codec import Request
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable

CLIENTS: Final = 8
VISIT_INTERVAL_SECONDS: Final = 0.08  # the mean interval between one client's orders
MAX_RUN_SECONDS: Final = 1800.0
AUDIT_INTERVAL_SECONDS: Final = 1.0
LEDGER_ORDERS: Final = 400
LEDGER_AUDIT_SECONDS: Final = 120.0
"""How long after its last write a list of orders is still checked for lost and duplicate orders."""
TTL_SECONDS: Final = 3600
CUSTOMERS: Final = 2000
PRODUCTS: Final = ("lamp", "desk", "chair", "shelf", "rug", "mirror", "clock", "vase")


@dataclass(slots=True)
class _Ledger:
    """The Redis list to which one client appends its orders.

    ``lost`` and ``duplicated`` count the anomalies that were found when the list was last read
    back.
    """

    key: str
    sent: int = 0
    acknowledged: set[bytes] = field(default_factory=set)
    written_at: float = 0.0
    lost: int = 0
    duplicated: int = 0


class Shop:
    """Sample traffic: clients that place orders, and an audit that reads the orders back.

    ``connect`` returns a new connection to the router. ``failed`` counts the orders that got an
    error or no reply. ``max_wait`` is how many seconds the slowest order took.
    """

    def __init__(self, connect: Callable[[], AsyncConnection]) -> None:
        self.acknowledged = 0
        self.failed = 0
        self.last_error = ""
        self.is_running = True
        self._max_wait = 0.0
        self._waiting_since: dict[int, float] = {}  # by client, when its pending order was sent
        self._connect = connect
        self._run = secrets.token_hex(3)
        self._ledgers: list[_Ledger] = []

    @property
    def lost(self) -> int:
        """The number of acknowledged orders that were missing when they were last read back."""
        return sum(ledger.lost for ledger in self._ledgers)

    @property
    def duplicated(self) -> int:
        """The number of duplicates that were found when the orders were last read back."""
        return sum(ledger.duplicated for ledger in self._ledgers)

    @property
    def max_wait(self) -> float:
        """The longest wait for an order's reply in seconds, including orders still in flight."""
        now = trio.current_time()
        return max([self._max_wait, *(now - since for since in self._waiting_since.values())])

    def stop(self) -> None:
        """Place no more orders."""
        self.is_running = False

    async def run(self) -> None:
        """Place orders until :meth:`stop` or for MAX_RUN_SECONDS, then check them a last time."""
        with closing(self._connect()) as auditor:
            async with trio.open_nursery() as nursery:
                for number in range(CLIENTS):
                    nursery.start_soon(self._serve, number)
                with trio.move_on_after(MAX_RUN_SECONDS):
                    while self.is_running:
                        await trio.sleep(AUDIT_INTERVAL_SECONDS)
                        await self._audit(auditor)
                self.stop()
            await self._audit(auditor)

    async def _serve(self, client: int) -> None:
        ledger = None
        with closing(self._connect()) as connection:
            while self.is_running:
                with trio.move_on_after(random.uniform(0.5, 1.5) * VISIT_INTERVAL_SECONDS):
                    await connection.wait_closed()
                if ledger is None or ledger.sent == LEDGER_ORDERS:
                    ledger = _Ledger(f"sample-orders:{self._run}:{len(self._ledgers)}")
                    self._ledgers.append(ledger)
                await self._place_order(client, connection, ledger)

    async def _place_order(self, client: int, connection: AsyncConnection, ledger: _Ledger) -> None:
        ledger.sent += 1
        number = b"%d" % ledger.sent
        order: list[Request] = [("RPUSH", ledger.key, number), ("EXPIRE", ledger.key, TTL_SECONDS)]
        began = ledger.written_at = self._waiting_since[client] = trio.current_time()
        try:
            reply, *_ = await connection.pipeline(order + _browse())
        except Unreachable as error:
            reply = error
        del self._waiting_since[client]
        self._max_wait = max(self._max_wait, trio.current_time() - began)
        if isinstance(reply, Exception):
            self.failed += 1
            self.last_error = str(reply)
        else:
            self.acknowledged += 1
            ledger.acknowledged.add(number)

    async def _audit(self, connection: AsyncConnection) -> None:
        cutoff = trio.current_time() - LEDGER_AUDIT_SECONDS
        ledgers = [ledger for ledger in self._ledgers if ledger.written_at > cutoff]
        # Copy the sets of acknowledged orders before reading the lists, since an order that is
        # acknowledged during the read may be missing from the reply.
        expected = [set(ledger.acknowledged) for ledger in ledgers]
        with suppress(Unreachable):
            replies = await connection.pipeline(("LRANGE", each.key, 0, -1) for each in ledgers)
            for ledger, orders, found in zip(ledgers, expected, replies, strict=True):
                if not isinstance(found, ErrorReply):
                    ledger.lost = len(orders.difference(found))
                    ledger.duplicated = len(found) - len(set(found))


def _browse() -> list[Request]:
    """Return the requests that accompany an order: a session, a cache, a ranking and a queue."""
    customer = random.randrange(CUSTOMERS)
    product = PRODUCTS[int(random.triangular(0, len(PRODUCTS), 0))]
    session, page = f"sample-session:{customer}", f"sample-page:{random.randrange(CUSTOMERS // 10)}"
    return [
        ("HGETALL", session),
        ("HSET", session, "customer", customer, "last_viewed", product),
        ("EXPIRE", session, TTL_SECONDS),
        ("GET", page),
        ("SET", page, f'{{"product": "{product}", "in_stock": true}}', "NX", "EX", 30),
        ("ZINCRBY", "sample-bestsellers", 1, product),
        ("SADD", f"sample-buyers:{product}", customer),
        ("XADD", "sample-shipments", "MAXLEN", "~", 1000, "*", "to", customer, "product", product),
    ]
