"""An operator who backs up a :mod:`.shop` again and again, with the code of `cluster backup`.

A backup joins the shop's history as a transaction that reads every key. So it must be of one
instant, have all that was acknowledged before it began, and have nothing that is rolled back later.
"""

from __future__ import annotations

from contextlib import closing
from typing import Any, Final

import trio

from sentrio.cluster.operator.backup.attempts import gather, is_transient
from sentrio.cluster.operator.backup.instant import Snapshotter
from sentrio.cluster.operator.backup.servers import Servers
from sentrio.cluster.operator.backup.snapshot import Snapshot
from sentrio.cluster.operator.backup.verification import TYPES
from sentrio.cluster.operator.model.errors import Refused, find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.structures.collection import Limits
from tests.workload.ledger import Outcome
from tests.workload.shop import Order
from tests.workload.shop_clients import ShopClient

SOURCE: Final = "a backup"
MAX_DURATION_TIMEOUTS: Final = 5.0


class BackupClient(ShopClient):
    """Each of its actions is one attempt at a backup, whose pause lasts its timeout at most."""

    async def act(self) -> None:
        platform, shop = self._deployment.platform, self._shop
        await trio.sleep(self._draw.uniform(0, platform.timeout))
        order = Order(b"o%d" % len(shop.history), SOURCE, trio.current_time())
        shop.history.append(order)
        try:
            with trio.move_on_after(MAX_DURATION_TIMEOUTS * platform.timeout):
                self._record(order, await self._take_backup())
        except Exception as raised:
            # A node that has lost its disk is a cluster without slots, which is refused.
            if not is_transient(error := find_failure(raised)) and not isinstance(error, Refused):
                raise
            order.error = str(error)
        platform.note(self.name, str(order))

    async def _take_backup(self) -> dict[bytes, Any]:
        """Return the values in database 0."""
        platform = self._deployment.platform
        entry = Address(self._draw.choice(self._deployment.nodes).host, platform.port)
        with closing(NodePool(platform.connector, entry, Credentials(), platform.timeout)) as pool:
            snapshotter = Snapshotter(await Servers.connect(pool), self._timeout)
            masters = await snapshotter.find_masters()
            async with snapshotter.fork(masters) as snapshots:
                files = await gather(_read_values, snapshots)
        owned, imported = {}, {}
        for master, values in zip(masters, files, strict=True):
            for key, value in values.items():
                if master.slots >> key_slot(key) & 1:
                    owned[key] = value
                elif master.importing >> key_slot(key) & 1:
                    imported[key] = value
        return imported | owned  # A slot's owner answers for the keys that it still has.

    def _record(self, order: Order, values: dict[bytes, Any]) -> None:
        shop = self._shop
        order.outcome, order.answered_at = Outcome.ACKNOWLEDGED, trio.current_time()
        order.found = {key: len(values.get(key, ())) for key in shop.lists}
        order.found[shop.queue] += order.found.pop(shop.done)
        order.found[shop.shelves[0]] = sum([order.found.pop(key) for key in shop.shelves])
        order.counters = {key: int(values.get(key, 0)) for key in shop.accounts}


async def _read_values(snapshot: Snapshot) -> dict[bytes, Any]:
    reader = RdbReader(TYPES.codecs, Limits())
    values: dict[bytes, Any] = {}
    while data := await snapshot.read():
        values |= {record.key: record.value for record in reader.feed(data) if not record.db}
    return values
