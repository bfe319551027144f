"""Gives modules access to all shards, and copies their metadata to masters that lack it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.managed.modules.agreement import Agreement
from sentrio.cluster.managed.modules.answering import answer_call
from sentrio.cluster.managed.modules.catalog import CatalogedMetadata
from sentrio.cluster.managed.modules.gathering import Gathering
from sentrio.cluster.managed.modules.links import Links, describe_standing
from sentrio.cluster.managed.modules.messages import (
    ADOPT,
    CALL,
    METADATA,
    PROPOSE,
    READING,
    ShardRequest,
    parse_request,
)
from sentrio.cluster.managed.modules.relaying import Relaying
from sentrio.cluster.managed.modules.retries import Retries, ShardUnavailable
from sentrio.cluster.member.tasks import TaskComponent
from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import WRITE
from sentrio.node.engine.component import MAX_IDLE_SECONDS
from sentrio.node.engine.session import Session
from sentrio.node.module_api.component import Modules
from sentrio.node.module_api.execution import AsyncExecution
from sentrio.node.module_api.metadata import Changes, parse_revision
from sentrio.node.module_api.module import ShardFunction
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.node.server.server import Server

# The delays before retrying a master that was unavailable, or that refused the metadata.
RETRY_SECONDS: Final = 0.5
REFUSED_RETRY_SECONDS: Final = 10.0

IS_REPLICA: Final = b"TRYAGAIN The node is no master"
MALFORMED: Final = b"ERR The request for a module is malformed"


class ClusterShards(TaskComponent):
    """Implements :class:`sentrio.node.module_api.shards.Shards`, and answers other nodes."""

    def __init__(self, server: Server, cluster: ClusterMode, modules: Modules) -> None:
        super().__init__(server.engine)
        self._cluster = cluster
        self._state = cluster.state
        self._modules = modules
        self._metadata = modules.metadata
        self._links = Links(server, cluster)
        self._catalog = CatalogedMetadata(cluster, modules.metadata)
        self._agreement = Agreement(cluster.state, self._links, modules.metadata, self._catalog)
        self._relaying = Relaying(cluster, modules, self._catalog)
        # For each other master, what `_describe` returned when its metadata was last reconciled.
        self._compared: dict[ClusterNode, object] = {}
        self._comparing: set[ClusterNode] = set()
        modules.coroutines.shards = self

    # The coordinator's side of a module's command.

    @property
    def is_alone(self) -> bool:
        state = self._state
        has_all = state.up and state.myself.slot_count == SLOTS
        return has_all and not (state.migrating or self._cluster.migration.leaving)

    async def gather(
        self, execution: AsyncExecution, module: str, function: ShardFunction, request: bytes
    ) -> list[bytes]:
        client = execution.session
        call = ShardRequest(
            module.encode(),
            function.name.encode(),
            request,
            execution.invocation.requested,
            client.user.name,
            client.db.index,
            client.protocol,
            self._metadata.revision.version,
        )
        if function.is_write:
            execution.note_write()
        gathering = Gathering(self._state, self._links, self._agreement, call, function.is_write)
        try:
            return await gathering.run(Retries(execution))
        except ReplyError:
            # The cause may be a change of the metadata that another shard has committed first. Wait
            # for the commit here, so that the command can see that change.
            if self._cluster.transactions.participant.locks.is_shard_exclusive():
                with suppress(ShardUnavailable):
                    await self._links.call(self._state.myself, [*READING, METADATA])
            raise

    async def update_metadata(self, execution: AsyncExecution, changes: Changes) -> None:
        await self._agreement.update(execution, changes)

    # The shard's side: answering a coordinator.

    def receive(self, link: Session, argv: list[bytes]) -> Reply:
        """Execute a CALL, METADATA, ADOPT or PROPOSE (:mod:`.messages`). Raises ReplyError."""
        assert link.running is not None
        if not self._state.myself.is_master:
            raise ReplyError(IS_REPLICA)
        if link.resumed:
            return self._modules.coroutines.resume(link)
        word, data = argv[2].upper(), b"".join(argv[3:])
        if word == CALL:
            try:
                request = parse_request(data)
            except ValueError:
                raise ReplyError(MALFORMED) from None
            return answer_call(self._cluster, self._modules, link, argv, request)
        if word in (ADOPT, PROPOSE) and link.running.flags & WRITE:
            self._consider(link, data, is_proposal=word == PROPOSE)
        elif word != METADATA:
            raise ReplyError(SYNTAX_ERROR)
        return self._metadata.revision.encode()

    def _consider(self, link: Session, data: bytes, *, is_proposal: bool) -> None:
        try:
            revision = parse_revision(data)
            max_version = revision.lineage[1] if is_proposal else revision.version - 1
        except (ValueError, IndexError):
            raise ReplyError(MALFORMED) from None
        if self._metadata.revision.version <= max_version:
            self._metadata.store(link, revision)

    # Background reconciliation, for a cluster that has metadata but no catalog on the sentinels.

    async def run(self) -> None:
        try:
            await super().run()
        finally:
            self._links.close()

    def tick(self, now_ns: int) -> None:
        self._links.tick(now_ns)
        self._relaying.close_abandoned()
        myself = self._state.myself
        if not (self._metadata.revision.version and myself.slot_count) or self._catalog.is_in_use:
            self._compared.clear()
            return
        others = [node for node in self._state.masters() if node is not myself]
        self._compared = {node: self._compared.get(node) for node in others}
        for node in others:
            if node not in self._comparing and self._compared[node] != self._describe(node):
                if self.spawn(self._compare, node):
                    self._comparing.add(node)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def _describe(self, node: ClusterNode) -> object:
        """Return a value that changes whenever ``node`` may have missed a change of the metadata.

        It changes when this node gets a new revision, and when ``node`` restarts or is promoted.
        """
        return self._metadata.revision.version, node.config_epoch, describe_standing(node)

    async def _compare(self, node: ClusterNode) -> None:
        description = self._describe(node)
        try:
            await self._agreement.reconcile([self._state.myself, node])
            self._compared[node] = description
        except ShardUnavailable:
            await trio.sleep(RETRY_SECONDS)
        except (ReplyError, ValueError):
            await trio.sleep(REFUSED_RETRY_SECONDS)
        self._comparing.remove(node)
