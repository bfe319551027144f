"""Migrates a slot's keys in databases other than 0, which resharding tools ignore.

`redis-cli --cluster` moves the keys of database 0 until CLUSTER GETKEYSINSLOT returns none, and
then reassigns the slot. The old owner would delete the keys of the other databases, as Valkey 9.1
does. So this node migrates those keys itself before it reports a migrating slot as empty.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.config.logins import find_login
from sentrio.node.config.syntax import encode
from sentrio.node.protocol.resp import Error, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.member.context import ClusterContext
    from sentrio.cluster.protocol.state import ClusterNode
    from sentrio.node.config import Config
    from sentrio.node.engine.session import Session
    from sentrio.node.key_transfer.component import KeyTransfers
    from sentrio.node.server.server import Server

TIMEOUT_MS: Final = 60_000  # the same timeout as in redis-cli
ENDED: Final = Error(b"ERR the slot is no longer migrating")


def make_migrate(config: Config, target: ClusterNode, db: int, timeout_ms: int) -> list[bytes]:
    """Return a MIGRATE to another node, with this node's credentials but without KEYS."""
    port = target.client_port(config.boolean("tls-cluster"))
    words = [b"MIGRATE", target.ip.encode(), b"%d" % port, b"", b"%d" % db, b"%d" % timeout_ms]
    return [*words, *map(encode, find_login(config, is_secret_common=True).migrate_words())]


class OtherDatabases:
    """Moves the keys of migrating slots that are not in database 0."""

    def __init__(
        self, server: Server, cluster: ClusterContext, key_transfers: KeyTransfers
    ) -> None:
        self._config = server.config
        self._cluster = cluster
        self._key_transfers = key_transfers
        self._moving: set[int] = set()  # the slots with a MIGRATE in flight
        self._failed: dict[int, Error] = {}  # the error of each slot's failed MIGRATE

    def move(self, session: Session, slot: int) -> bool:
        """Begin to move a slot's keys, or a part of them, to the node that imports it.

        Return False if there are no such keys, or the slot is not migrating. Otherwise the caller
        must postpone its request, and call this method again when the request is retried. Raises
        ReplyError if the previous attempt failed.
        """
        if slot in self._moving:
            return True
        if slot in self._failed:
            text = self._failed.pop(slot).text.partition(b" ")[2]
            raise ReplyError(b"ERR Moving the slot's keys of other databases failed: " + text)
        target = self._cluster.state.migrating.get(slot)
        if target is None:
            return False
        for db, keys in self._cluster.contents.batches([slot]):
            if any(map(self._key_transfers.is_key_migrating, keys)):
                return True  # a client's MIGRATE is already moving these keys
            words = [*make_migrate(self._config, target, db.index, TIMEOUT_MS), b"KEYS", *keys]
            if self._key_transfers.move(db, words, partial(self._end, session, slot)):
                self._moving.add(slot)
                return True
        return False

    def _end(self, session: Session, slot: int, reply: Reply) -> None:
        self._moving.discard(slot)
        if type(reply) is not Error and slot not in self._cluster.state.migrating:
            reply = ENDED  # the slot may still have keys here
        if type(reply) is Error and session.blocked is not None:  # the client still waits
            self._failed[slot] = reply
