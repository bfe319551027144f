"""The state machine that brings a node's data into line with its master's. It does no I/O.

Every resync begins with a handshake (:mod:`.handshake`), whose outcome selects the next state::

    IDLE --> CONNECTING --> HANDSHAKE --+--> CONNECTED            the master has what is missing
                                        +--> SYNC --> CONNECTED   a snapshot replaces the data
                                        +--> TRUNCATING           the log has more than the master

Loading gigabytes at startup is wasted if one of the last two follows. So while a member of a shard
loads, it asks the other members for a verdict on its files (:mod:`.divergence`)::

    IDLE --> PROBING --> SUPERSEDED ----+--> COPYING              a snapshot replaces the files
                                        +--> TRUNCATING

Each state returns to IDLE when its work ends or fails. The next handshake then finds what is left
to do, which after TRUNCATING or COPYING is a partial resync.

Rules:

- Loaded data change only for a master that has not lost them in a restart (:mod:`.safeguard`).
  With synchronous replication, it must also be the shard's recorded master.
- At startup, the files change only for a master whose record is at least as new as this node's,
  and does not list this node. That record is saved first, so that the node never vouches for the
  changed files. If the change fails, they are loaded as they are.
- A change of master ends the connection to the old one at once. It does not end work on the files,
  which are useful with any master of the shard.
- A broken stream is reconnected at once. Failed attempts back off, and so do the full resyncs after
  failed commands, since a command that this server does not know may soon arrive again.

Times are monotonic, in seconds. Behaviour and log lines follow ``replicationCron``,
``syncWithMaster`` and ``replicationHandleMasterDisconnection`` in Redis 7.2.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from math import inf
from typing import Final, Protocol

from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.login import Credentials
from sentrio.node.replication.divergence import FULL_COPY, LogSummary, Verdict
from sentrio.node.replication.handshake import (
    Continue,
    FullResync,
    HandshakeFailure,
    HandshakeGoal,
    ReplicaHandshake,
    ReplicaInfo,
    Truncate,
)
from sentrio.node.replication.link_errors import (
    ConnectFailed,
    Diverged,
    LinkError,
    LinkTimeout,
    ReadFailed,
    WriteFailed,
)
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.node.replication.sync.protocol.state import SavedState

IDLE: Final = "idle"
CONNECTING: Final = "connecting"
HANDSHAKE: Final = "handshake"
SYNC: Final = "sync"
CONNECTED: Final = "connected"
TRUNCATING: Final = "truncating"
PROBING: Final = "probing"
SUPERSEDED: Final = "superseded"
COPYING: Final = "copying"

# The states that may follow each state, besides IDLE.
TRANSITIONS: Final[dict[str, tuple[str, ...]]] = {
    IDLE: (CONNECTING, PROBING),
    CONNECTING: (HANDSHAKE,),
    HANDSHAKE: (CONNECTED, SYNC, TRUNCATING),
    SYNC: (CONNECTED,),
    CONNECTED: (),
    TRUNCATING: (),
    PROBING: (SUPERSEDED,),
    SUPERSEDED: (COPYING, TRUNCATING),
    COPYING: (),
}
# The states of a connection to the current master. ROLE reports them by these names.
CONNECTION_STATES: Final = (CONNECTED, SYNC, HANDSHAKE, CONNECTING)

# The initial and the maximum time between the starts of two connection attempts. Redis always uses
# the maximum.
MIN_RETRY_DELAY_SECONDS: Final = 0.1
MAX_RETRY_DELAY_SECONDS: Final = 1.0
# The initial and the maximum delay between a failed command and the full resync that follows. The
# delay is reset after RESYNC_DELAY_RESET_SECONDS without such a failure.
MIN_RESYNC_DELAY_SECONDS: Final = 1.0
MAX_RESYNC_DELAY_SECONDS: Final = 300.0
RESYNC_DELAY_RESET_SECONDS: Final = 3600.0

NO_MASTER: Final = Address("", 0)

# Why a FAILOVER is aborted.
REJECTED: Final = "Failover target rejected psync request"
UNWRITABLE: Final = "Write error to failover target"
DENIED: Final = f"{REJECTED} for lack of its password. Set masterauth on this server, too."

Resync = Continue | FullResync | Truncate


class LinkDriver(Protocol):
    """What the machine needs from its server.

    ``disconnect``, ``admit`` and ``end_failover`` may change the server's role or master, and so
    call the machine again before they return.
    """

    def wake(self) -> None:
        """Begin an attempt soon, if :meth:`LinkMachine.is_due`."""

    def disconnect(self) -> None:
        """Close the connection to the master, if any, and use nothing more that it has received."""

    def prepare_handshake(self) -> ReplicaHandshake:
        """Return a handshake that offers the loaded data to the master."""

    def get_login(self) -> Credentials:
        """Return the current credentials for other nodes."""

    def check_loss(self, handshake: ReplicaHandshake) -> bool:
        """Return whether the resync would lose data that must be kept. If so, log that."""

    def admit(self, record: Record | None) -> bool:
        """Return whether synchronous replication allows a master that has sent this record."""

    def end_failover(self, fault: str) -> None:
        """End the FAILOVER that waits for the handshake, if any. A ``fault`` aborts it."""

    def save(self, saved: SavedState) -> bool:
        """Write the node's state file durably. Return False if that has failed."""

    def log(self, level: str, text: str) -> None:
        """Write a line to the log. ``level`` is "notice" or "warning"."""


@dataclass(slots=True)
class StartupFiles:
    """What a starting node knows of its files. ``verdict`` is set once they are superseded."""

    saved: SavedState
    log: LogSummary
    verdict: Verdict | None = None


class LinkMachine:
    """Decides when a node connects to a master, and what then happens to its data."""

    def __init__(self, driver: LinkDriver) -> None:
        self.state = IDLE
        self.master = NO_MASTER  # never NO_MASTER in one of the CONNECTION_STATES
        self.node_id = ""  # the master's ID in the cluster; empty outside of one
        # The server of the latest attempt. In the CONNECTION_STATES, it is the master.
        self.peer = NO_MASTER
        self._driver = driver
        # The handshake of the latest attempt, once it has connected. In TRUNCATING, its outcome is
        # a Truncate.
        self._handshake: ReplicaHandshake | None = None
        # Set from the start of PROBING until the state is IDLE again.
        self._files: StartupFiles | None = None
        self._retry_at = -inf  # the earliest start of the next attempt
        self._retry_delay = MIN_RETRY_DELAY_SECONDS  # follows the next attempt, which doubles it
        self._diverged_at = -inf  # when the data were last found to differ from the master's
        self._resync_delay = MIN_RESYNC_DELAY_SECONDS  # follows the next such finding

    @property
    def has_master(self) -> bool:
        """Whether the node follows a master. REPLICAOF accepts even an empty address."""
        return self.master is not NO_MASTER

    @property
    def truncation(self) -> Truncate:
        """The part of the log to drop. The state must be TRUNCATING."""
        assert self.state == TRUNCATING
        assert self._handshake is not None
        assert isinstance(self._handshake.outcome, Truncate)
        return self._handshake.outcome

    @property
    def master_group(self) -> str:
        """The group ID that the master has sent on the current connection, or ""."""
        return "" if self._handshake is None else self._handshake.group

    def _enter(self, state: str) -> None:
        assert state == IDLE or state in TRANSITIONS[self.state], (self.state, state)
        assert state not in CONNECTION_STATES or (self.has_master and self.peer == self.master)
        self.state = state
        if state == IDLE:
            self._handshake = self._files = None

    # Choosing the master.

    def follow(self, master: Address, node_id: str = "") -> None:
        """Disconnect from the current master, and connect to this one unless it is NO_MASTER."""
        self._disconnect()
        self.master = master
        self.node_id = node_id
        self._retry_now()

    def reconnect(self) -> None:
        """Close the connection to the master, if there is one, and open another."""
        if self.state in CONNECTION_STATES:
            self._disconnect()
            self._retry_now()

    def _disconnect(self) -> None:
        if self.state in CONNECTION_STATES:
            self._enter(IDLE)
        self._driver.disconnect()

    def _retry_now(self) -> None:
        self._retry_at = -inf
        self._retry_delay = MIN_RETRY_DELAY_SECONDS
        self._driver.wake()

    # One attempt, from connecting to the outcome of the handshake.

    def is_due(self, now: float) -> bool:
        """Return whether it is time to connect to the master."""
        return self.state == IDLE and self.has_master and now >= self._retry_at

    def begin_attempt(self, peer: Address, now: float) -> None:
        """Note that the driver connects to the master, or at startup to any member of the shard."""
        self.peer = peer
        self._handshake = None
        if self._files is None:
            self._enter(CONNECTING)
            self._retry_at = now + self._retry_delay
            self._retry_delay = min(2 * self._retry_delay, MAX_RETRY_DELAY_SECONDS)
            self._driver.log("notice", f"Connecting to MASTER {peer.host}:{peer.port}")
            self._driver.log("notice", "MASTER <-> REPLICA sync started")

    def begin_handshake(self) -> bytes:
        """Return the first request for the connection that has just opened."""
        if self._files is None:
            self._enter(HANDSHAKE)
            self._driver.log("notice", "Non blocking connect for SYNC fired the event.")
            self._handshake = self._driver.prepare_handshake()
        else:
            self._handshake = self._prepare_startup_handshake(self._files.log)
        return self._handshake.begin()

    @property
    def awaits_reply(self) -> bool:
        """Whether the handshake needs another line."""
        return self._handshake is not None and self._handshake.outcome is None

    def receive(self, line: bytes) -> bytes:
        """Process a line of the handshake, and return what to send, if anything."""
        handshake = self._handshake
        assert handshake is not None
        request = handshake.receive(line)
        if self.state == HANDSHAKE:  # polling at startup must not flood the log
            for text in handshake.log_lines:
                self._driver.log("notice", text)
        handshake.log_lines.clear()
        return request

    def end_handshake(self) -> Resync | None:
        """Return the resync to perform, or None to close the connection. Raises LinkError."""
        handshake = self._handshake
        assert handshake is not None
        if isinstance(handshake.outcome, HandshakeFailure):
            raise LinkError(handshake.outcome.text)
        if self._files is None:
            return self._check_master(handshake)
        if self.state == COPYING:
            return self._check_snapshot(self._files, handshake)
        self._check_verdict(self._files, handshake)
        return None

    def _check_master(self, handshake: ReplicaHandshake) -> Resync | None:
        driver = self._driver
        if driver.check_loss(handshake):
            self._disconnect()
            return None
        is_admitted = driver.admit(handshake.record)
        driver.end_failover("")
        if not is_admitted:
            driver.log("warning", "The server is not the recorded master of this replica's shard.")
            self._disconnect()
        if self.state != HANDSHAKE:
            return None
        assert isinstance(handshake.outcome, Resync)
        if isinstance(handshake.outcome, FullResync):
            self._enter(SYNC)
        return handshake.outcome

    # The resync.

    def begin_stream(self) -> None:
        """Note that the data are a prefix of the master's history, and the rest of it follows."""
        result = "Master accepted a Partial Resynchronization."
        if self.state == SYNC:
            result = "Finished with success"
        self._enter(CONNECTED)
        self._driver.log("notice", f"MASTER <-> REPLICA sync: {result}")

    def begin_truncation(self) -> None:
        """Note that the log is about to be truncated, as the handshake has asked."""
        self._enter(TRUNCATING)
        offset, end = self.truncation.offset, self.truncation.end
        self._driver.log(
            "notice",
            f"The last {end - offset} bytes of the log are not part of the master's history. "
            f"Truncating the log at offset {offset}, and loading it again.",
        )

    def finish(self) -> None:
        """Note that a truncation or the resync at startup has ended, whatever its result."""
        assert self.state not in CONNECTION_STATES
        self._enter(IDLE)
        self._retry_now()

    # Failures.

    def fail(self, error: LinkError, now: float) -> None:
        """Log why the work of the current state has failed, and schedule the next attempt."""
        driver, state = self._driver, self.state
        if state in (IDLE, PROBING):
            return  # the connection was closed on purpose, or another member may yet answer
        text = _describe_error(error, state)
        if state not in CONNECTION_STATES:
            consequence = "A full resync is needed: truncating the log has failed."
            if self._files is not None:
                consequence = "The resync has failed, so the files are loaded as they are."
            driver.log("warning", f"{consequence} {text}")
            self._enter(IDLE)
            return
        if state == HANDSHAKE and (fault := self._find_failover_fault(error)):
            driver.end_failover(fault)
        delay = self._take_resync_delay(now) if isinstance(error, Diverged) else 0.0
        if text:
            driver.log("warning", f"{text} Full resync in {delay:.0f} s." if delay else text)
        if state == CONNECTED:
            self.lose_stream()
            self._retry_at = now + delay
            return
        if state == SYNC:
            host, port = self.peer
            driver.log("notice", f"Reconnecting to MASTER {host}:{port} after failure")
        self._disconnect()

    def lose_stream(self) -> None:
        """Reconnect at once, since the stream has broken or its session has been killed."""
        self.reconnect()
        self._driver.log("notice", f"Reconnecting to MASTER {self.peer.host}:{self.peer.port}")

    def _find_failover_fault(self, error: LinkError) -> str:
        """Return why a failed handshake aborts a FAILOVER, or "" if another attempt may decide."""
        handshake = self._handshake
        if handshake is None or isinstance(error, LinkTimeout):
            return ""  # a silent target may have taken over
        if handshake.is_denied:
            return DENIED
        if handshake.psync_sent:
            return UNWRITABLE if isinstance(error, WriteFailed) else REJECTED
        return ""

    def _take_resync_delay(self, now: float) -> float:
        is_repeated = now - self._diverged_at < RESYNC_DELAY_RESET_SECONDS
        delay = self._resync_delay if is_repeated else MIN_RESYNC_DELAY_SECONDS
        self._diverged_at = now
        self._resync_delay = min(2 * delay, MAX_RESYNC_DELAY_SECONDS)
        return delay

    # Startup.

    def begin_probing(self, saved: SavedState, log: LogSummary) -> None:
        """Look for a verdict on the files that are loading. ``saved`` must have a record."""
        self._enter(PROBING)
        self._files = StartupFiles(saved, LogSummary() if saved.damage else log)

    def list_peers(self) -> list[Address]:
        """Return the servers to ask while PROBING, beginning with the likeliest master."""
        assert self._files is not None
        saved = self._files.saved
        assert saved.record is not None
        peers = [self.master] if self.has_master else []
        for member in saved.record.members:
            if member.node != saved.node:
                with contextlib.suppress(ValueError):
                    peers.append(parse_address(member.name))
        return list(dict.fromkeys(peers))

    def _prepare_startup_handshake(self, log: LogSummary) -> ReplicaHandshake:
        # The node announces neither its port nor its ID, so that no one takes it for a replica yet.
        login = self._driver.get_login()
        if self.state == COPYING:
            info = ReplicaInfo(login=login, master=self.peer)
            return ReplicaHandshake(info, goal=HandshakeGoal.SNAPSHOT)
        info = ReplicaInfo(login=login, master=self.peer, log=log)
        return ReplicaHandshake(info, position=log.offset, goal=HandshakeGoal.VERDICT)

    def _check_verdict(self, files: StartupFiles, handshake: ReplicaHandshake) -> None:
        verdict = handshake.verdict
        assert verdict is not None
        if not files.saved.is_superseded_by(verdict.record):
            return
        if verdict.offset == FULL_COPY or isinstance(handshake.outcome, Truncate):
            files.verdict = verdict
            self._enter(SUPERSEDED)
        else:
            self._enter(IDLE)

    def begin_repair(self) -> None:
        """Leave SUPERSEDED once loading has stopped: for IDLE if the record cannot be saved."""
        assert self._files is not None
        saved, verdict = self._files.saved, self._files.verdict
        assert verdict is not None
        assert verdict.record is not None
        saved.supersede(verdict.record, verdict.id.decode())
        if not self._driver.save(saved):
            self._enter(IDLE)
        elif verdict.offset == FULL_COPY:
            self._enter(COPYING)
            text = f"A full resync is needed: {verdict.reason}. Copying from {self.peer}."
            self._driver.log("notice", text)
        else:
            self.begin_truncation()

    def _check_snapshot(self, files: StartupFiles, handshake: ReplicaHandshake) -> FullResync:
        offer, verdict = handshake.outcome, files.verdict
        assert isinstance(offer, FullResync)
        assert verdict is not None
        if offer.id != verdict.id:
            raise LinkError("The master has changed.")
        return FullResync(offer.id, offer.offset, verdict.positions)

    def end_copy(self) -> None:
        """Note that the snapshot has durably replaced the files, and so any damage in them."""
        assert self.state == COPYING
        assert self._files is not None
        self._files.saved.damage = ""
        self._driver.save(self._files.saved)


def _describe_error(error: LinkError, state: str) -> str:
    """Return Redis's log line for an error in a state, or "" if it has been logged already."""
    if isinstance(error, ConnectFailed):
        return f"Error condition on socket for SYNC: {error}"
    if isinstance(error, ReadFailed):
        if state == CONNECTED:
            return f"Connection with master broken: {error}"
        if state in (SYNC, COPYING):
            return f"I/O error trying to sync with MASTER: {error}"
        return f"Failed to read response from the server: {error}"
    if isinstance(error, LinkTimeout):
        if state == CONNECTED:
            return "MASTER timeout: no data nor PING received..."
        if state == SYNC:
            return (
                "Timeout receiving bulk data from MASTER... If the problem persists try to set "
                "the 'repl-timeout' parameter in redis.conf to a larger value."
            )
        return "Timeout connecting to the MASTER..."
    return str(error)
