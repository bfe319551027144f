"""An operator who restores keys again and again, with the code of `cluster restore`.

Whatever fails meanwhile, the keys of a restore that has succeeded must be there, and complete.
"""

from __future__ import annotations

from contextlib import closing
from functools import cached_property, partial
from typing import Final

import trio

from sentrio.cluster.operator.backup.attempts import is_transient
from sentrio.cluster.operator.backup.batching import BatchBuilder, KeyFilter
from sentrio.cluster.operator.backup.loader import Loader
from sentrio.cluster.operator.backup.servers import Servers
from sentrio.cluster.operator.backup.verification import TYPES
from sentrio.cluster.operator.cli.display import EventDisplay, ProgressMeter
from sentrio.cluster.operator.model.errors import Failed, find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.collection import Limits
from sentrio.node.types.list.value import List
from tests.workload.deployment import TAGS
from tests.workload.platform import Broken
from tests.workload.shop_clients import ShopClient

MAX_DURATION_TIMEOUTS: Final = 10.0
TEXT: Final = b"restored"
ELEMENTS: Final = [b"%d" % number for number in range(200)]
"""Enough for several requests, if the list is sent as a large key."""
ALL_SLOTS: Final = KeyFilter((1 << SLOTS) - 1)


class RestoreClient(ShopClient):
    """Each of its actions restores new keys: for each tag a string, a list and a large list."""

    @cached_property
    def attempts(self) -> list[bool]:
        """Whether each restore has succeeded."""
        return []

    async def act(self) -> None:
        platform = self._deployment.platform
        await trio.sleep(self._draw.uniform(0, platform.timeout))
        number = len(self.attempts)
        self.attempts.append(False)
        try:
            with trio.move_on_after(MAX_DURATION_TIMEOUTS * platform.timeout):
                await self._restore(number)
                self.attempts[number] = True
        except Exception as raised:
            if not is_transient(error := find_failure(raised)) and not isinstance(error, Failed):
                raise
            platform.note(self.name, str(error))

    def _name_keys(self, number: int, kind: str) -> list[bytes]:
        return [tag + f"{self.name}:{number}:{kind}".encode() for tag in TAGS]

    async def _restore(self, number: int) -> None:
        platform = self._deployment.platform
        items = List(Limits())
        for element in ELEMENTS:
            items.push_right(element)
        strings, lists, large = (
            [RdbRecord(0, key, value, None, None, None) for key in self._name_keys(number, kind)]
            for kind, value in (("string", TEXT), ("list", items), ("large", items))
        )
        builder = BatchBuilder(TYPES, ALL_SLOTS, 0)
        (batch,) = [*builder.add(strings + lists), *builder.finish()]
        batch.large += large
        display = EventDisplay(partial(platform.note, self.name))
        entry = Address(self._draw.choice(self._deployment.nodes).host, platform.port)
        with closing(NodePool(platform.connector, entry, Credentials(), platform.timeout)) as pool:
            servers = await Servers.connect(pool)
            loader = Loader(servers, (), MAX_DURATION_TIMEOUTS * platform.timeout, display)
            await loader.send(batch, ProgressMeter(display, "Restoring", 0, 0))
            await loader.run(loader.find_masters)

    async def check(self, *, has_lost: bool) -> None:
        """Read the keys in a cluster that has recovered, and delete them. Raises Broken."""
        deployment = self._deployment
        order = partial(deployment.order, deployment.routers[0])
        for number, has_succeeded in enumerate(self.attempts):
            for kind in ("string", "list", "large"):
                for key in self._name_keys(number, kind):
                    if has_succeeded and not has_lost:
                        request = ("GET", key) if kind == "string" else ("LRANGE", key, 0, -1)
                        if (found := await order(*request)) not in (TEXT, ELEMENTS):
                            raise Broken(f"a restore has succeeded, but {key!r} is {found!r}")
                    await order("DEL", key)
