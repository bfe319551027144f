"""A master that has restarted withholds its data while a replica has newer data.

After a restart without files, or from outdated files, a replica may have the only copy of
acknowledged writes. The replica reports its position before it resyncs (:mod:`.claim`), and is then
promoted, by an operator if there are neither sentinels nor a cluster. Until the promotion, this
master refuses all commands that need data, because its replies would be wrong and its writes would
be lost. It answers PING with an error that makes sentinels consider it down. After its demotion, it
keeps refusing until it has the new master's data.

Replicas need a moment to reconnect. So a master also withholds its data for the first few seconds,
if it has sentinels, or had replicas and may have lost writes. A master in a cluster has a separate
rule with the same effect.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import LOADING, NO_MANDATORY_KEYS, STALE, Command
from sentrio.node.engine.component import SLOW_TICK_SECONDS, Component
from sentrio.node.engine.guards import STAGE_REPLICA
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Error, Reply, ReplyError
from sentrio.node.replication.claim import BEHIND, DIVERGED, FOREIGN, Claim

if TYPE_CHECKING:
    from sentrio.node.replication.control import ReplicationControl
    from sentrio.node.replication.group import ReplicationGroup
    from sentrio.node.replication.history import History
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.supervision import Supervision
    from sentrio.node.server.server import Server

SECOND_NS: Final = 1_000_000_000
RECONNECT_NS: Final = 2 * SECOND_NS
"""How long replicas get to reconnect: twice their longest delay between two attempts."""
CLAIM_VALIDITY_NS: Final = 10 * SECOND_NS
"""How long a replica's claim to have more data stays valid unless it is repeated. The claim expires
because the replica may be gone for good.
"""
ESTABLISHED_NS: Final = 60 * SECOND_NS
"""After this uptime, a master that has accepted writes keeps serving when a returning replica
claims to have more data. That replica keeps its data, too.
"""

# The error code is LOADING, because client libraries retry that error more often than any other.
WITHHELD: Final = Error(
    b"LOADING This master has restarted, and its replicas may have newer data. Try again later."
)


class Restart(Component):
    """Checks the positions that replicas report, and refuses commands if a replica is ahead."""

    def __init__(
        self,
        server: Server,
        role: Role,
        history: History,
        supervision: Supervision,
        group: ReplicationGroup,
        control: ReplicationControl,
    ) -> None:
        super().__init__(server.engine)
        # True if and only if the pre-command check `guard` is installed in the engine.
        self.is_withholding = False
        self.on_change: list[Callable[[], None]] = []  # called when `is_withholding` changes
        self._server = server
        self._role = role
        self._history = history
        self._supervision = supervision
        self._group = group
        self._control = control
        # The server has been a master ever since it started.
        self._is_restarted = True
        # The monotonic time at which loading ended, and the keyspace's change counter at that time.
        self._loaded_ns = 0
        self._loaded_dirty = 0
        self._has_loaded_keys = False
        self._waits = False  # true shortly after startup, while replicas get time to reconnect
        self._awaits_resync = False  # demoted for lack of data, and not yet resynced
        # The replicas that have newer data, by name, with the monotonic time at which they last
        # reported that.
        self._claims: dict[str, int] = {}
        server.loaded_hooks.append(self._begin)
        role.on_change.append(self._end)

    def _begin(self) -> None:
        self._loaded_ns = self._server.clock.monotonic_ns()
        self._loaded_dirty = self.engine.keyspace.dirty
        self._has_loaded_keys = self.engine.keyspace.count > 0
        self._waits = self._is_restarted and (self._supervision.has_sentinels or self._may_lack())
        self._update()

    def _may_lack(self) -> bool:
        """Return whether a replica of the previous run may have writes that the files lack."""
        config, group = self._server.config, self._group
        is_durable = config.boolean("appendonly") and config.text("appendfsync") == "always"
        is_intact = is_durable and self._history.loaded is not None
        return group.saved.expects_replicas and not group.is_cache and not is_intact

    def _end(self) -> None:
        self._awaits_resync = self._role.is_replica and bool(self._claims)
        self._is_restarted = self._waits = False
        self._claims.clear()
        self._update()

    def dismiss(self) -> None:
        """Disable these checks for good, because synchronous replication now protects the data."""
        if self._is_restarted or self._awaits_resync:
            self._claims.clear()
            self._end()

    # Checking the positions that replicas claim to have.

    def check_claim(self, replica: str, claim: Claim) -> None:
        """Raise ReplyError if a resync from this server would lose the named replica's data."""
        if self._server.loading:
            raise ReplyError(WITHHELD.text)
        if self._history.includes(claim.position) or self._is_expendable(claim):
            return
        if self._role.is_replica and not self._supervision.is_active:
            self._check_chained(claim)
        now_ns = self._server.clock.monotonic_ns()
        if not self._lacks(claim, now_ns):
            is_foreign = claim.is_recent and not self._history.has_had(claim.position.id)
            if is_foreign and not self._role.is_replica:
                # The replica followed another server at this address. Refuse the resync, but keep
                # serving clients, because this server has lost no data of its own.
                raise ReplyError(FOREIGN)
            if self._has_diverged(claim):
                raise ReplyError(DIVERGED)
            return
        if replica not in self._claims:
            loaded = self._history.loaded
            remedy = (
                ""
                if self._supervision.is_active
                else " Send that replica REPLICAOF NO ONE, and make this server its replica. To "
                "discard its data instead, repeat its REPLICAOF."
            )
            self._server.log.warning(
                f"Replica {replica} has data up to {claim.position}, but this master has restarted "
                f"with {'none of them' if loaded is None else f'data up to {loaded}'}. Refusing "
                f"requests until a replica has been promoted.{remedy}"
            )
        if claim.group and self._has_begun_empty(now_ns):
            # This server has lost its folder, and its few keys were meant for the replica's group.
            # Under a group ID of its own, the sentinels would not dare to demote it.
            self._group.join(claim.group, "")
        self._claims[replica] = now_ns
        self._update()
        raise ReplyError(BEHIND)

    def _check_chained(self, claim: Claim) -> None:
        """Refuse a replica's replica whose data this server has lost, along with its own master."""
        if self._history.has_had(claim.position.id):
            return
        if not self._control.is_connected:
            raise ReplyError(WITHHELD.text)
        if not self.engine.keyspace.count or self._is_of_other_group(claim):
            raise ReplyError(DIVERGED if self.engine.keyspace.count else FOREIGN)

    def _has_begun_empty(self, now_ns: int) -> bool:
        """Return whether all keys were written just now, before a replica could object."""
        is_new = not self._has_loaded_keys and now_ns - self._loaded_ns < RECONNECT_NS
        return is_new and self.engine.keyspace.count > 0

    def _is_expendable(self, claim: Claim) -> bool:
        keyspace = self.engine.keyspace
        is_empty = not keyspace.count and not keyspace.libraries
        return (claim.is_cache and self._group.is_cache) or (claim.is_empty and is_empty)

    def _is_from_earlier_run(self, claim: Claim) -> bool:
        return self._is_restarted and not self._history.is_since_start(claim.position.id)

    def _is_of_other_group(self, claim: Claim) -> bool:
        is_related = claim.position.id in dict(self._history.lineage) or self._history.has_had(
            claim.position.id
        )
        return claim.group not in ("", self._group.id) and not is_related

    def _has_diverged(self, claim: Claim) -> bool:
        """Return whether this master has gone on without changes that the replica has."""
        return self._is_from_earlier_run(claim) and (
            claim.exceeds(self._history.loaded)
            or self._is_of_other_group(claim)
            or self._group.has_lost(claim.position)
        )

    def _lacks(self, claim: Claim, now_ns: int) -> bool:
        """Return whether the replica should replace this master."""
        if not self._is_from_earlier_run(claim):
            return False
        if self._has_loaded_keys and self._is_of_other_group(claim):
            return False  # this server has data of its own, and has lost none
        has_writes = self.engine.keyspace.dirty != self._loaded_dirty
        if has_writes and now_ns - self._loaded_ns > ESTABLISHED_NS and not self._claims:
            return False
        return claim.exceeds(self._history.loaded)

    def admit(self, replica: str) -> None:
        """Handle a replica's resync request, which withdraws its claim to have newer data.

        Raises ReplyError while this restarted master refuses requests for data, because a resync
        would copy its possibly outdated data to the replica.
        """
        self._claims.pop(replica, None)
        self._update()
        if self.is_withholding:
            raise ReplyError(WITHHELD.text)

    # Refusing requests for the data, which may be outdated after the restart.

    def _update(self) -> None:
        wanted = self._waits or self._awaits_resync or bool(self._claims)
        if wanted == self.is_withholding:
            return
        self.is_withholding = wanted
        if wanted:
            self.engine.guards.add(STAGE_REPLICA, self.guard)
        else:
            self.engine.guards.remove(self.guard)
        for notify in self.on_change:
            notify()

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Refuse commands that need the data. :meth:`admit` decides about PSYNC."""
        if command.name == b"ping" and self._claims:
            return Error(BEHIND)
        commands = [command]
        if command.name == b"exec" and session.transaction is not None:
            commands += [queued.command for queued in session.transaction.queue]
        if command.name == b"psync" or not any(map(_needs_data, commands)):
            return None
        return WITHHELD

    def tick(self, now_ns: int) -> None:
        if not self.is_withholding:
            return
        if now_ns - self._loaded_ns >= RECONNECT_NS:
            self._waits = False
        if self._control.is_connected:
            self._awaits_resync = False
        for replica, claimed_ns in list(self._claims.items()):
            if now_ns - claimed_ns > CLAIM_VALIDITY_NS:
                self._server.log.warning(f"Replica {replica}, which has more data, is gone.")
                del self._claims[replica]
        self._update()

    def idle_time(self) -> float:
        return 0.0 if self.is_withholding else SLOW_TICK_SECONDS

    def sections(self) -> Sequence[Section]:
        return (Section("Replication", self._collect, watch=lambda: self.is_withholding),)

    def _collect(self) -> Fields:
        return [("master_withholds_data", 1)] if self.is_withholding else []


def _needs_data(command: Command) -> bool:
    """Return whether a command depends on the data. Scripts and functions always count."""
    return not command.flags & (LOADING | STALE) or bool(command.flags & NO_MANDATORY_KEYS)
