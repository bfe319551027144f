"""A deployment that replicates asynchronously is switched over to synchronous replication."""

from __future__ import annotations

from contextlib import closing

import pytest

from sentrio.node.client.errors import ErrorReply
from sentrio.node.replication.sync.introduction import Introduction
from sentrio.node.replication.sync.machine.codec import encode
from sentrio.node.replication.sync.machine.record import Member
from sentrio.testing import NODE, SENTINEL, Sentinels


def test_a_replica_in_its_handshake_does_not_stay_asynchronous() -> None:
    introduction = encode(Introduction("sentrio", Member("node", "run", "name"), None, False))
    with (
        Sentinels.of([NODE], sync_replication=True) as shop,
        closing(shop.access.connect(*shop[0].address)) as replica,
    ):
        assert replica.call("REPLCONF", "in-sync", introduction) == "ASYNC"
        shop.monitor([SENTINEL])
        with pytest.raises(ErrorReply, match="LOADING"):
            replica.call("PSYNC", "?", "-1")
