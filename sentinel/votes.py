"""The sentinel's part in synchronous replication: it stores in-sync sets and catalogs.

Nodes send it their requests, whether or not it monitors them. Its votes are saved in the config
file with its other state. `node/replication/sync/` specifies the protocol.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sentrio.catalog.acceptor import CatalogAcceptor
from sentrio.catalog.messages import CatalogRequest, CatalogResponse
from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET, SERVERS
from sentrio.node.config.syntax import decode as decode_text
from sentrio.node.consensus.codec import CachingEncoder, decode, encode
from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError
from sentrio.node.replication.sync.protocol.messages import Runaway, VoteRequest
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.node.replication.sync.protocol.state import generate_id
from sentrio.sentinel.commands import ADMIN

if TYPE_CHECKING:
    from sentrio.node.server.version_check import VersionCheck
    from sentrio.sentinel.driver import SentinelDriver

GROUP: Final = Group("sentinel")


class VoteCommands(Component):
    """SENTINEL SYNC-VOTE, SYNC-CATALOG, SYNC-STALL, SYNC-SETS and SYNC-FORGET."""

    def __init__(self, driver: SentinelDriver, versions: VersionCheck) -> None:
        super().__init__(driver.engine)
        self._driver = driver
        self._versions = versions
        self._acceptor = driver.state.acceptor
        # The connected nodes by session ID: the run IDs from SYNC-VOTE, and the node IDs from
        # SYNC-CATALOG.
        self.runs: dict[int, str] = {}
        self.nodes: dict[int, str] = {}
        self._encoder = CachingEncoder()

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def session_closed(self, session: Session) -> None:
        self._acceptor.disconnect(self.runs.pop(session.id, ""))
        self.nodes.pop(session.id, None)

    @GROUP.command(
        "sentinel|sync-vote",
        3,
        ADMIN,
        since="8.0.0",
        complexity="O(1)",
        summary="Votes on the next in-sync set of a shard. Used by nodes.",
        syntax="request",
        doc_flags=("syscmd",),
    )
    def vote(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Vote on a shard's next record, and reply once the vote is saved.

        The record holds the shard's master and in-sync set. The reply also contains the status
        reports that the shard's nodes have sent to this sentinel.
        """
        try:
            request = decode(VoteRequest, argv[2])
        except ValueError as error:
            self._versions.require(ctx)  # another version is the likeliest cause
            raise ReplyError(f"ERR SENTINEL SYNC-VOTE is malformed: {error}".encode()) from None
        driver = self._driver
        # The nodes would send the secret to the addresses in a record.
        if ctx.lacks_secret(SERVERS) and self._may_be_in_cluster(request.shard):
            raise ReplyError(NEEDS_CLUSTER_SECRET % b"SENTINEL SYNC-VOTE")
        self._versions.require(ctx)
        acceptor = self._acceptor
        self._become_voter(request.refuted, request.shard)
        is_new_client = ctx.id not in self.runs
        acceptor.disconnect(self.runs.get(ctx.id, ""))
        self.runs[ctx.id] = request.report.run
        if not driver.machine.admit_ballot(request, driver.now()):
            request = replace(request, ballot=None, proposal=None)
        master = driver.state.masters.get(request.shard)
        response = acceptor.handle(request, driver.now(), None if master is None else master.run_id)
        if not request.report.run:
            acceptor.disconnect("")  # a node that only tests its access takes no part in the shard
        driver.machine.process_vote(request.shard, driver.now(), is_new_client=is_new_client)
        self._note_vote()
        masters = driver.state.masters.values()
        runaway = next((each.runaway for each in masters if each.sync_shard == request.shard), None)
        catalogs = driver.state.catalogs.values()
        versions = [
            each.users.version for each in catalogs if request.shard in each.topology.shards
        ]
        response = replace(response, runaway=runaway, users_version=max(versions, default=0))
        return driver.reply_when_saved(ctx, encode(response))

    def _may_be_in_cluster(self, shard: str) -> bool:
        """Return whether a shard is one of a cluster, or could be a new one."""
        state = self._driver.state
        if any(shard in each.topology.shards for each in state.catalogs.values()):
            return True
        is_monitored = any(shard in (name, each.sync_shard) for name, each in state.masters.items())
        return len(state.catalogs) > 0 and not is_monitored

    @GROUP.command(
        "sentinel|sync-stall",
        -4,
        ADMIN,
        since="8.0.0",
        complexity="O(N) for N masters",
        summary="Reports that a long request keeps a master from answering. Used by nodes.",
        syntax="runid <EXECUTING | RUNAWAY request=<stream:integer index:integer>>",
        doc_flags=("syscmd",),
    )
    def stall(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Record a master's report of a long request. Return OK, even if the run ID is unknown."""
        self._versions.require(ctx)
        kind = argv[3].lower()
        if (kind, len(argv)) not in ((b"executing", 4), (b"runaway", 6)):
            raise ReplyError(SYNTAX_ERROR)
        runaway = Runaway(integer(argv[4]), integer(argv[5])) if kind == b"runaway" else None
        self._driver.machine.note_stall(decode_text(argv[2]), runaway, self._driver.now())
        return OK

    def _become_voter(self, refuted: str, subject: str) -> None:
        """Generate a voter ID if this sentinel has none.

        The voter ID identifies this sentinel in Paxos votes. ``refuted`` is the voter ID of a
        sentinel that has reported a vote's outcome that most sentinels know nothing of, or "". If
        it is this sentinel's ID, the stored votes are wrong, so first discard them and the ID.
        """
        if refuted and refuted == self._acceptor.voter:
            self._driver.discard_votes(f"a decision on {subject} that most sentinels deny")
        if not self._acceptor.voter:
            self._acceptor.voter = generate_id(self.engine.keyspace.random)
            self._acceptor.unsaved = True

    @GROUP.command(
        "sentinel|sync-catalog",
        3,
        ADMIN,
        since="8.0.0",
        complexity="O(N) for N changes that either side lacks",
        summary="Votes on the next change to a cluster's catalog. Used by nodes.",
        syntax="request",
        doc_flags=("syscmd",),
    )
    def vote_on_catalog(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Vote on a catalog's next change, and reply once the vote is saved.

        A catalog lists a cluster's nodes and slots. The reply also contains the changes that the
        requesting node lacks.
        """
        self._versions.require(ctx)
        try:
            request = decode(CatalogRequest, argv[2])
        except ValueError as error:
            raise ReplyError(f"ERR SENTINEL SYNC-CATALOG is malformed: {error}".encode()) from None
        driver = self._driver
        self._become_voter(request.refuted, f"the catalog {request.catalog}")
        self.nodes[ctx.id] = request.node
        acceptor = driver.state.catalogs.get(request.catalog) or CatalogAcceptor()
        epoch = acceptor.catalog.epoch
        vote = acceptor.handle(request)
        if acceptor.unsaved:
            acceptor.unsaved = False
            driver.state.catalogs[request.catalog] = acceptor
            driver.machine.context.save()
        has_changed = acceptor.catalog.epoch != epoch
        down = driver.machine.process_catalog_request(request, has_changed, driver.now())
        reports = acceptor.exchange_reports(request, driver.now())
        self._note_vote()
        users = self.engine.users
        is_open = users.default.is_open and users.reserved_from > SERVERS
        has_secret = bool(driver.state.cluster_secret) and ctx.user is users.operator
        voter = self._acceptor.voter
        response = CatalogResponse(
            request.catalog, voter, vote, down, reports, is_open, request.unverified, has_secret
        )
        return driver.reply_when_saved(ctx, self._encoder.encode(response))

    @GROUP.command(
        "sentinel|sync-sets",
        2,
        ADMIN,
        since="8.0.0",
        complexity="O(N) for N shards",
        summary="Returns the in-sync sets that the sentinel stores.",
    )
    def sets(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map of fields for each shard. Other sentinels may know a newer epoch."""
        votes = self._acceptor.votes.values()
        return [self._describe(vote.record) for vote in votes if vote.record is not None]

    def _describe(self, record: Record) -> Reply:
        fields: dict[bytes, Reply] = {
            b"name": record.shard.encode(),
            b"epoch": record.epoch,
            b"master-epoch": record.master_epoch,
            b"members": [member.name.encode() for member in record.members],
            b"voters": len(record.voters),
            b"is-voter": int(self._acceptor.voter in record.voters),
            b"last-loss": record.loss.encode(),
        }
        return Map([item for pair in fields.items() for item in pair])

    @GROUP.command(
        "sentinel|sync-forget",
        3,
        ADMIN,
        since="8.0.0",
        complexity="O(1)",
        summary="Deletes the in-sync set of a shard, or a catalog, that is no longer used.",
        syntax="name",
    )
    def forget(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete a shard's in-sync set or a cluster's catalog of nodes and slots; return OK.

        The command is refused while a node of the shard is running, or while a monitored cluster
        uses the catalog.
        """
        name = decode_text(argv[2])
        state = self._driver.state
        if name in state.catalogs:
            if any(each.catalog == name for each in state.clusters.values()):
                raise ReplyError(b"ERR A monitored cluster uses that catalog. Remove it first.")
            del state.catalogs[name]
            self._driver.machine.context.save()
            return self._driver.reply_when_saved(ctx, OK)
        if name not in self._acceptor.votes:
            raise ReplyError(b"ERR No in-sync set with that name. See SENTINEL SYNC-SETS.")
        if self._acceptor.list_reports(name, self._driver.now()):
            raise ReplyError(b"ERR A node of that shard is running. Shut all of them down first.")
        del self._acceptor.votes[name]
        self._driver.machine.context.save()
        return self._driver.reply_when_saved(ctx, OK)

    def _note_vote(self) -> None:
        if self._acceptor.unsaved:
            self._acceptor.unsaved = False
            self._driver.machine.context.save()
