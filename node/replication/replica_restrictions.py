"""Restrictions while the server is a replica.

- Keys neither expire nor are evicted, since the master sends the deletions. Until a deletion
  arrives, an expired key is hidden from clients, but not from the master's commands.
- Writes are refused (``replica-read-only``).
- Clients that have sent Valkey's ``CLIENT CAPA redirect`` are redirected to the master for writes.
  They are also redirected for reads, unless they have sent READONLY.
- Without a link to the master, most commands are refused (``replica-serve-stale-data no``).

On a writable replica, keys to which clients have given an expiry do expire, since the master does
not know these keys. Behaviour follows ``processCommand``, ``expireIfNeeded`` and
``expireSlaveKeys`` in Redis 7.2.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import READONLY, STALE, WRITE, Command
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_REPLICA
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import REPLICA_ROLE
from sentrio.node.protocol.resp import Encoded, Error, Reply, encode_error
from sentrio.node.replication.failover import IN_PROGRESS
from sentrio.node.replication.link_machine import SYNC
from sentrio.node.system.log import ROLE_MASTER, ROLE_REPLICA

if TYPE_CHECKING:
    from sentrio.node.replication.failover import Failover
    from sentrio.node.replication.link import MasterLink
    from sentrio.node.replication.role import Role
    from sentrio.node.server.server import Server

READ_ONLY: Final = Error(b"READONLY You can't write against a read only replica.")
MASTER_DOWN: Final = Error(
    b"MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
)

KEYS_PER_TICK: Final = 200


def redirect_to(host: str, port: int) -> Error:
    """Return Valkey's error that sends a client to the master."""
    return Error(f"REDIRECT {host}:{port}".encode(errors="surrogateescape"))


class ReplicaRestrictions(Component):
    """Restricts the server while it is a replica."""

    follows_load = True

    def __init__(self, server: Server, role: Role, link: MasterLink, failover: Failover) -> None:
        super().__init__(server.engine)
        self._role = role
        self._config = server.config
        self._log = server.log
        self._link = link
        self._failover = failover
        self._read_only = True  # replica-read-only
        self._serves_stale = True  # replica-serve-stale-data
        self._guarding = False  # whether the pre-command check `guard` is installed in the engine
        self._observing = False  # whether `observe` is installed; only on a writable replica
        # Volatile keys that clients of a writable replica have changed: (database, key), in the
        # order in which they are checked for expiry.
        self._local_expires: OrderedDict[tuple[int, bytes], None] = OrderedDict()
        self._config.on_change(("replica-read-only", "replica-serve-stale-data"), self.update)
        role.on_change.append(self.update)
        self.update()

    def update(self) -> None:
        """Install or remove the restrictions after a change of the role or the configuration."""
        replica = self._role.is_replica
        self._read_only = self._config.boolean("replica-read-only")
        self._serves_stale = self._config.boolean("replica-serve-stale-data")
        self.engine.keyspace.inhibit_expiry(REPLICA_ROLE, replica)
        if replica and not self._guarding:
            self.engine.guards.add(STAGE_REPLICA, self.guard)
        elif self._guarding and not replica:
            self.engine.guards.remove(self.guard)
        self._guarding = replica
        writable = replica and not self._read_only
        if writable and not self._observing:
            self.engine.observers.commands.append(self.observe)
        elif self._observing and not writable:
            self.engine.observers.commands.remove(self.observe)
        self._observing = writable
        if not replica:
            self._local_expires.clear()  # a master expires all keys
        log = self._log
        if replica:
            log.role = ROLE_REPLICA
        elif log.role == ROLE_REPLICA:
            log.role = ROLE_MASTER

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Redirect or refuse writes on a replica, and refuse stale reads if so configured."""
        table = self.engine.table
        flags = table.find_flags(command, argv)
        if session.modes.follows_redirects and not self._role.clustered:
            wanted = flags | session.queued_flags if command.name == b"exec" else flags
            if self._failover.state == IN_PROGRESS:
                # Do not redirect, because the failover's target is not a master yet. Writes are
                # paused until it is.
                return None
            if wanted & WRITE or (wanted & READONLY and not session.modes.read_only):
                return self._redirect(session, command)
        if self._read_only and not session.from_master:
            if flags & WRITE or (command.name == b"exec" and session.queued_flags & WRITE):
                return READ_ONLY
        if not self._serves_stale and not self._link.connected:
            if not flags & STALE:
                return MASTER_DOWN
            if command.name == b"exec" and session.transaction is not None:
                for queued in session.transaction.queue:
                    if not table.find_flags(queued.command, queued.argv) & STALE:
                        return MASTER_DOWN
        return None

    def _redirect(self, session: Session, command: Command) -> Reply:
        error = redirect_to(self._link.host, self._link.port)
        if command.name != b"exec":
            return error
        session.discard_transaction()
        command.rejected += 1
        self.engine.statistics.count_error(error.text)
        # The error is pre-encoded, because EXEC would wrap a plain error in EXECABORT.
        return Encoded(encode_error(error.text))

    # Expiring the keys that clients write on a writable replica.

    def observe(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Remember the volatile keys that a client has changed."""
        if session.from_master or not command.flags & WRITE:
            return
        self._link.data.note_own_change()
        db = session.db
        if not db.volatile:
            return
        try:
            positions = command.key_positions(argv)
        except ValueError:
            return  # the command had invalid arguments
        for at in positions:
            if db.deadline(argv[at]) is not None:
                self._local_expires[(db.index, argv[at])] = None

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect),)

    def _collect(self) -> Fields:
        return [("slave_expires_tracked_keys", len(self._local_expires))]

    def tick(self, now_ns: int) -> None:
        """Expire some of the keys that clients have written (``expireSlaveKeys``)."""
        local_expires = self._local_expires
        if self._link.state == SYNC:
            local_expires.clear()  # the master's data replace all keys
        keyspace = self.engine.keyspace
        for _ in range(min(len(local_expires), KEYS_PER_TICK)):
            name, _ = local_expires.popitem(last=False)
            db = keyspace.databases[name[0]]
            if db.is_expired(name[1]):
                db.expire(name[1])
            elif db.deadline(name[1]) is not None:
                local_expires[name] = None

    def idle_time(self) -> float:
        return 0.0 if len(self._local_expires) > KEYS_PER_TICK else MAX_IDLE_SECONDS
