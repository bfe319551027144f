"""The replica's side of the handshake that precedes the replication stream.

Theory of operation:

1. The replica sends PING. A reply shows that the master is running and not blocked.
2. The replica logs in. It then sends its protocol version and several REPLCONF at once, and reads
   the replies. A failed login is fatal, and so is a Sentrio master with another version. A failed
   REPLCONF is not, since an old Redis may not support every option. In a cluster the replica also
   asks for the server's node ID, since another node may have the master's address by now.
3. With synchronous replication, the replica introduces itself (:mod:`.sync.introduction`). If the
   master does not replicate synchronously, the replica may report its position before an automatic
   resync (:mod:`.claim`), and stops if the master lacks it. If the master does not know that
   request, the replica may ask for its INFO instead.
4. A replica with an append-only file asks where its log parts from the master's
   (:mod:`.divergence`), and stops if it has to truncate its log.
5. The replica sends PSYNC with its replication ID and offset, or ``PSYNC ... FAILOVER`` if the
   other server is to become the master.

A node that is still starting wants only the verdict of step 4, or only a snapshot
(:class:`HandshakeGoal`).

The reply to PSYNC is one of these:

- ``+CONTINUE [id]``: the stream follows at once, from the replica's offset on.
- ``+FULLRESYNC <id> <offset>``: a snapshot follows (:mod:`.payload`), then the stream.
- A temporary error, if the master is loading or has lost its own master: try again later.
- Any other error: the handshake has failed. During a failover, the other server has refused to
  become the master.

The caller passes each line that it receives to :meth:`ReplicaHandshake.receive`, without the line
ending, and sends the returned bytes, until ``outcome`` is set. The master sends empty lines to keep
the connection alive. Behaviour follows ``syncWithMaster`` and ``slaveTryPartialResynchronization``
in replication.c of Redis.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from sentrio.node.client.address import Address, BoundAddress, get_server_name
from sentrio.node.client.codec import Reply, encode_requests
from sentrio.node.client.errors import ErrorReply, OtherServer, OtherVersion, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials, advance, plan_login
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.persistence.lineage import Position
from sentrio.node.protocol.peer_version import (
    GREETING,
    explain_mismatch,
    is_other_version,
    read_answer,
)
from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.claim import Claim
from sentrio.node.replication.divergence import FULL_COPY, LINEAGE, LogSummary, Verdict
from sentrio.node.replication.history import ID_LENGTH
from sentrio.node.replication.sync.introduction import ASYNC, OPTION
from sentrio.node.replication.sync.protocol.record import Record

# Errors in reply to PING that do not abort the handshake. The first three are expected because AUTH
# has not been sent yet. BEHIND comes from a restarted master that lacks data of its replicas.
_HARMLESS: Final = (
    *(b"-NOAUTH", b"-NOPERM", b"-ERR operation not permitted", b"-BEHIND"),
    b"-MISCONF",  # a master with a failing disk may soon be replaced, but can still send its data
)
# Transient errors in reply to PSYNC.
_TRANSIENT: Final = (b"-BUSY", b"-LOADING", b"-NOMASTERLINK")
_ANONYMOUS: Final = Credentials()
_UNKNOWN_ADDRESS: Final = Address("", 0)
_LOGIN: Final = "AUTH"
_GREETING: Final = "HELLO"
_IDENTITY: Final = "CLUSTER MYID"
_CLAIM: Final = "REPLCONF history"
_GROUP: Final = "REPLCONF group-id"
_INFO: Final = "INFO"
_INFO_END: Final = "PING after INFO"
_MAX_INFO_LINES: Final = 10_000
_LINEAGE: Final = "REPLCONF lineage"
_INTRODUCTION: Final = "REPLCONF in-sync"


class HandshakeGoal(Enum):
    """What a node wants from a connection."""

    STREAM = auto()  # a partial or full resync, and then the stream
    VERDICT = auto()  # where its log parts from the master's; no PSYNC is sent
    SNAPSHOT = auto()  # a full resync, after which the master disconnects


@dataclass(frozen=True, slots=True)
class ReplicaInfo:
    """What a replica tells its master about itself; empty fields are not sent.

    In a cluster, ``node_id`` is the ID that the master must have, and ``own_id`` the replica's.
    """

    port: int | None = None
    version: bytes = b""
    address: bytes = b""
    login: Credentials = _ANONYMOUS
    master: Address = _UNKNOWN_ADDRESS
    node_id: bytes = b""
    own_id: bytes = b""
    claim: Claim | None = None
    introduction: bytes = b""
    compares: bool = False  # whether to request SCRUB frames, which carry checksums of the data
    log: LogSummary | None = None
    wants_group: bool = False  # whether to ask for the master's group ID
    wants_info: bool = False  # whether to ask for the INFO of a master that judges no ``claim``


@dataclass(frozen=True, slots=True)
class Continue:
    """A partial resync: the stream continues at the replica's offset.

    ``id`` is the master's current replication ID, which may differ from the replica's.
    ``lineage`` is the master's, if known.
    """

    id: bytes
    lineage: list[Position] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class FullResync:
    """A full resync: a snapshot follows, with the replication ID ``id`` and the ``offset``.

    ``lineage`` is the master's, if known.
    """

    id: bytes
    offset: int
    lineage: list[Position] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class HandshakeFailure:
    """The handshake has failed. ``text`` is the log line that says why."""

    text: str


@dataclass(frozen=True, slots=True)
class Behind:
    """The master lacks data that the replica has reported, and may have others in their place."""

    has_diverged: bool = False


@dataclass(frozen=True, slots=True)
class Truncate:
    """The replica must drop its changes from ``offset`` to ``end``, and then resync partially."""

    offset: int
    end: int


Outcome = Continue | Truncate | FullResync | HandshakeFailure | Behind | Verdict


class ReplicaHandshake:
    """One handshake, on one connection.

    ``id`` and ``position`` are the replica's replication ID and offset; without an ID it requests a
    full resync. ``failover`` asks the other server to become the master. The outcome is a
    Verdict only if that is the ``goal``, and no truncation is needed.
    """

    __slots__ = (
        "outcome",
        "psync_sent",
        "record",
        "verdict",
        "is_approved",
        "group",
        "master_info",
        "is_denied",
        "log_lines",
        "_info",
        "_login",
        "_id",
        "_position",
        "_failover",
        "_goal",
        "_outstanding",
        "_info_lines",
    )

    def __init__(
        self,
        info: ReplicaInfo,
        id: bytes = b"",
        position: int = -1,
        failover: bool = False,
        goal: HandshakeGoal = HandshakeGoal.STREAM,
    ) -> None:
        # None until the handshake is over.
        self.outcome: Outcome | None = None
        # True once PSYNC or REPLCONF in-sync has been sent. Either request can ask the other server
        # to take over in a failover.
        self.psync_sent = False
        # The shard's record, which lists its master and in-sync replicas. Set only if the master
        # replicates synchronously.
        self.record: Record | None = None
        self.verdict: Verdict | None = None  # only a Sentrio master gives one
        # True if the master has confirmed that it has all of the replica's data.
        self.is_approved = False
        self.group = ""  # the master's group ID, if it has one
        self.master_info: dict[str, str] = {}  # the master's INFO, if it was asked and allowed to
        self._info_lines: list[bytes] = []
        self.is_denied = False  # the password is missing or wrong
        self.log_lines: list[str] = []  # lines for the caller to log and remove
        self._info = info
        master = BoundAddress(*info.master, info.node_id.decode() or get_server_name(info.master))
        self._login = plan_login(master, info.login)
        self._id = id
        self._position = position
        self._failover = failover
        self._goal = goal
        # The requests whose replies are outstanding, in order.
        self._outstanding: list[str] = []

    def begin(self) -> bytes:
        """Return the first request."""
        self._outstanding = ["PING"]
        return encode_request([b"PING"])

    def receive(self, line: bytes) -> bytes:
        """Process a line from the master; return what to send next."""
        assert self.outcome is None
        if not line:
            return b""
        request = self._outstanding.pop(0)
        if line.startswith(b"-NOAUTH"):
            self.is_denied = request != "PING"
        if request == _LOGIN:
            return self._log_in(ErrorReply(_show(line[1:])) if line[:1] == b"-" else line[1:])
        if request == "PSYNC":
            return self._handle_psync_reply(line)
        if request == _LINEAGE:
            return self._handle_verdict(line)
        if request in (_INFO, _INFO_END):
            return self._read_info(request, line)
        if request == "PING":
            awaits_claims = self._info.claim is not None and line.startswith(b"-LOADING")
            if not line.startswith((b"+", *_HARMLESS)) and not awaits_claims:
                self.outcome = HandshakeFailure(f"Error reply to PING from master: '{_show(line)}'")
                return b""
            self.log_lines.append("Master replied to PING, replication can continue...")
            return self._log_in(None)
        if request == _GREETING:
            if is_other_version(version := read_answer(line[1:])):
                self.outcome = HandshakeFailure(explain_mismatch("The master", version))
        elif request == _GROUP:
            self.group = line[1:].decode().lower() if _is_id(line[1:]) else ""
        elif line.startswith(b"-"):
            self._handle_error(request, line)
        elif request == _IDENTITY:
            self._check_node_id(line)
        elif request == _CLAIM:
            self.is_approved = True
        elif request == _INTRODUCTION and line[1:] != ASYNC:
            self._read_record(line[1:])
        if self._outstanding or self.outcome is not None:
            return b""
        if self._info.introduction and request not in (_INTRODUCTION, _CLAIM):
            self.psync_sent = True
            self._outstanding.append(_INTRODUCTION)
            return encode_request([b"REPLCONF", OPTION, self._info.introduction])
        is_unjudged = not self.is_approved and (request == _CLAIM or self._info.claim is None)
        if is_unjudged and self._info.wants_info:
            # The lines of INFO are not counted, so the reply to PING marks their end.
            self._outstanding.append(_INFO)
            return encode_request([b"INFO"]) + encode_request([b"PING"])
        claim = self._info.claim
        if claim is None or self.is_approved or request == _CLAIM:
            return self._send_lineage()
        # Report this replica's position only after the node ID has been checked. If the report
        # reached the wrong node, that node might conclude that it has lost data, and stop serving
        # clients.
        self._outstanding.append(_CLAIM)
        return encode_request([b"REPLCONF", b"history", claim.encode()])

    def _log_in(self, reply: Reply) -> bytes:
        """Return the next request of the login, or those that follow it."""
        try:
            request = advance(self._login, reply)
        except OtherVersion as error:
            self.is_denied = False
            self.outcome = HandshakeFailure(explain_mismatch("The master", error.version))
            return b""
        except Unreachable as error:
            self.is_denied = not isinstance(error, OtherServer)
            self.outcome = HandshakeFailure(f"Unable to AUTH to MASTER: {error}")
            return b""
        if request is None:
            return self._send_replconf()
        self._outstanding.append(_LOGIN)
        return encode_requests([request])

    def _read_info(self, request: str, line: bytes) -> bytes:
        if request == _INFO_END and line.startswith((b"+", b"-")):
            self.master_info = parse_info(b"\r\n".join(self._info_lines))
            return self._send_lineage()
        if request == _INFO_END and len(self._info_lines) < _MAX_INFO_LINES:
            self._info_lines.append(line)
        self._outstanding.append(_INFO_END)
        return b""

    def _read_record(self, text: bytes) -> None:
        try:
            self.record = decode(Record, text)
        except ValueError as error:
            self.outcome = HandshakeFailure(f"Master replied with a malformed record: {error}")
        else:
            self.is_approved = True
            self._failover = False  # the server is the master already, so PSYNC needs no FAILOVER

    def _handle_error(self, request: str, line: bytes) -> None:
        if request == _CLAIM and line.startswith((b"-BEHIND", b"-DIVERGED")):
            self.outcome = Behind(has_diverged=line.startswith(b"-DIVERGED"))
        elif request in (_IDENTITY, _CLAIM, _INTRODUCTION) and line.startswith(_TRANSIENT):
            self.outcome = _transient_failure(line)
        elif request == _INTRODUCTION and not line.startswith(b"-ERR Unrecognized REPLCONF"):
            self.outcome = HandshakeFailure(f"Master refuses {request}: {_show(line)}")
        elif request == _IDENTITY and b"cluster support disabled" in line:
            self.outcome = HandshakeFailure(
                "The server at the master's address is not in cluster mode."
            )
        else:
            self.log_lines.append(
                f"(Non critical) Master does not understand {request}: {_show(line)}"
            )

    def _check_node_id(self, line: bytes) -> None:
        if line.startswith(b"$"):
            self._outstanding.insert(0, _IDENTITY)  # the ID is on the next line
        elif line != self._info.node_id:
            self.outcome = HandshakeFailure(
                f"The node at the master's address is {_show(line)}, not "
                f"{_show(self._info.node_id)}."
            )

    def _send_replconf(self) -> bytes:
        info = self._info
        requests: dict[str, list[bytes]] = {}  # the arguments of each command
        requests[_GREETING] = list(GREETING[1:])
        if info.port is not None:
            requests["REPLCONF listening-port"] = [b"%d" % info.port]
        if info.address:
            requests["REPLCONF ip-address"] = [info.address]
        own = [b"capa", b"scrub3"] if info.compares else []
        requests["REPLCONF capa"] = [b"eof", b"capa", b"psync2", *own]
        if self._goal is HandshakeGoal.SNAPSHOT:
            requests["REPLCONF rdb-only"] = [b"1"]
        if info.version:
            requests["REPLCONF version"] = [info.version]
        if info.wants_group:
            requests[_GROUP] = [b"?"]
        if info.own_id:
            requests["REPLCONF set-cluster-node-id"] = [info.own_id]
        if info.node_id:
            requests[_IDENTITY] = []
        self._outstanding.extend(requests)
        return b"".join(
            encode_request([*command.encode().split(), *arguments])
            for command, arguments in requests.items()
        )

    def _send_lineage(self) -> bytes:
        if self._info.log is None:
            return self._send_psync()
        self._outstanding.append(_LINEAGE)
        # The target of a failover is not the master yet, so it cannot judge this server's log.
        summary = LogSummary() if self._failover else self._info.log
        return encode_request([b"REPLCONF", LINEAGE, encode(summary)])

    def _handle_verdict(self, line: bytes) -> bytes:
        if line.startswith(_TRANSIENT) and not self._failover:
            self.outcome = _transient_failure(line)
            return b""
        try:
            verdict = self.verdict = decode(Verdict, line[1:])
        except ValueError:
            if self._goal is HandshakeGoal.VERDICT:
                self.outcome = HandshakeFailure(f"Master refuses {_LINEAGE}: {_show(line)}")
                return b""
            return self._send_psync()  # the master does not know the option
        if verdict.offset != FULL_COPY and verdict.offset < self._position:
            self.outcome = Truncate(verdict.offset, self._position)
            return b""
        if self._goal is HandshakeGoal.VERDICT:
            self.outcome = verdict
            return b""
        if verdict.offset != FULL_COPY:
            self._id = verdict.id  # the master may not know this replica's ID
        elif self._id and not self._failover:
            self.log_lines.append(f"A full resync is needed: {verdict.reason}.")
        return self._send_psync()

    def _send_psync(self) -> bytes:
        self.psync_sent = True
        self._outstanding.append("PSYNC")
        extra = [b"FAILOVER"] if self._failover else []
        if self._id:
            self.log_lines.append(
                "Trying a partial resynchronization "
                f"(request {_show(self._id)}:{self._position + 1})."
            )
            return encode_request([b"PSYNC", self._id, b"%d" % (self._position + 1), *extra])
        self.log_lines.append("Partial resynchronization not possible (no cached master)")
        return encode_request([b"PSYNC", b"?", b"-1", *extra])

    def _handle_psync_reply(self, line: bytes) -> bytes:
        words = line.split(b" ")
        lineage = [] if self.verdict is None else self.verdict.positions
        if words[0] == b"+FULLRESYNC":
            if len(words) != 3 or not _is_id(words[1]) or not words[2].isdigit():
                self.outcome = HandshakeFailure("Master replied with wrong +FULLRESYNC syntax.")
                return b""
            self.log_lines.append(f"Full resync from master: {_show(words[1])}:{_show(words[2])}")
            self.outcome = FullResync(words[1].lower(), int(words[2]), lineage)
        elif words[0] == b"+CONTINUE":
            if not self._id or (len(words) > 1 and not _is_id(words[1])):
                self.outcome = HandshakeFailure("Master replied with wrong +CONTINUE syntax.")
                return b""
            self.log_lines.append("Successful partial resynchronization with master.")
            self.outcome = Continue(words[1].lower() if len(words) > 1 else self._id, lineage)
        elif line.startswith(_TRANSIENT):
            self.outcome = _transient_failure(line)
        elif self._failover:
            self.outcome = HandshakeFailure(
                f"The failover target refused to become the master: {_show(line)}"
            )
        else:
            self.outcome = HandshakeFailure(f"Master refuses PSYNC: {_show(line)}")
        return b""


def _transient_failure(line: bytes) -> HandshakeFailure:
    return HandshakeFailure(
        f"Master is currently unable to PSYNC but should be in the future: {_show(line)}"
    )


def _is_id(word: bytes) -> bool:
    return len(word) == ID_LENGTH and all(byte in b"0123456789abcdefABCDEF" for byte in word)


def _show(text: bytes) -> str:
    return text.decode(errors="replace")
