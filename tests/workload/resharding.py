"""`sentrio cluster`, as an operator runs it: again and again, until it has succeeded."""

from __future__ import annotations

import io
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing

from rich.console import Console

from sentrio.cluster.operator.admin.membership import create, del_node
from sentrio.cluster.operator.admin.recovery import recover
from sentrio.cluster.operator.cli.display import PLAIN_WIDTH, Display
from sentrio.cluster.operator.model.errors import EXPECTED_ERRORS, find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.slot_jobs import SlotJob
from sentrio.cluster.operator.model.topology import Member
from sentrio.cluster.operator.resharding.fixing import fix
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.reshaping import (
    RebalanceRequest,
    ReshardRequest,
    rebalance,
    reshard,
)
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply
from tests.workload.deployment import Cluster, NotYet, Shard
from tests.workload.platform import Broken, Platform


class _Lines(io.StringIO):
    """Passes on each line that is written."""

    def __init__(self, note: Callable[[str, str], None]) -> None:
        super().__init__()
        self._note = note

    def write(self, text: str) -> int:
        for line in filter(str.strip, text.splitlines()):
            self._note("tool", line)
        return len(text)


class _KeyByKeyPool(NodePool):
    """Hides the nodes' support for atomic moves, so that the tool moves keys as redis-cli does."""

    async def find_dialect(self, member: Member) -> None:
        return None

    async def list_jobs(self, member: Member) -> list[SlotJob]:
        """List the atomic moves all the same, because `fix` must wait for those of other runs."""
        dialect = await super().find_dialect(member)
        return dialect.parse(await self.call(member.address, *dialect.listing)) if dialect else []


def _make_display(platform: Platform) -> Display:
    display = Display(yes=True)
    display.terminal = False
    display.console = Console(file=_Lines(platform.note), width=PLAIN_WIDTH, color_system=None)
    return display


async def _try(command: Awaitable[object], display: Display) -> str:
    """Run a command of the tool. Return the error that it reports, or "" if it has succeeded."""
    try:
        await command
    except Exception as raised:
        error = find_failure(raised)
        if not isinstance(error, (*EXPECTED_ERRORS, ErrorReply)):
            raise
        display.bad(str(error))
        return str(error)
    return ""


async def create_cluster(cluster: Cluster, replicas: int) -> None:
    """Run `sentrio cluster create` once, with all nodes. Raises Broken if it fails."""
    platform = cluster.platform
    display = _make_display(platform)
    addresses = [Address(node.host, platform.port) for node in cluster.nodes]
    with closing(NodePool(platform.connector, addresses[0], cluster.credentials, 10)) as pool:
        if problem := await _try(create(pool, addresses, replicas, display), display):
            raise Broken(f"the cluster has not formed: {problem}")


async def move_slot(cluster: Cluster, slot: int, target: Shard, *, key_by_key: bool) -> None:
    """Move a slot to a shard. Repair the cluster if the tool asks for that. Raises Broken."""
    platform = cluster.platform
    display = _make_display(platform)
    options = MoveOptions(max_keys=4, stall_timeout=5 * platform.timeout)
    timeout = 2 * platform.timeout
    make_pool = _KeyByKeyPool if key_by_key else NodePool

    async def attempt() -> None:
        entry = Address(cluster.voter.host, platform.port)
        master = await cluster.identify(await cluster.find_master(target))
        request = ReshardRequest(sources="all", target=master, slots=(slot,))
        with closing(make_pool(platform.connector, entry, cluster.credentials, timeout)) as pool:
            problem = await _try(reshard(pool, request, options, display), display)
            if "cluster fix" in problem:
                await _try(fix(pool, options, False, display), display)
        if problem:
            raise NotYet(f"reshard: {problem}")

    await cluster.insist(attempt)


async def give_up_shard(cluster: Cluster, node_ids: Sequence[str]) -> None:
    """Reassign the slots of a lost shard, and remove its nodes. Raises Broken if a step fails."""
    platform = cluster.platform
    display = _make_display(platform)
    entry = Address(cluster.voter.host, platform.port)

    async def repair(pool: NodePool) -> None:
        _, is_repaired = await fix(pool, MoveOptions(), True, display)
        if not is_repaired:
            raise Broken("`cluster fix` has left problems")
        for node_id in node_ids:
            await del_node(pool, node_id, False, MoveOptions(), display)

    with closing(NodePool(platform.connector, entry, cluster.credentials, 5)) as pool:
        if problem := await _try(repair(pool), display):
            raise Broken(f"the remedy for a lost shard has failed: {problem}")


async def rebalance_once(cluster: Cluster, request: RebalanceRequest) -> str:
    """Run `sentrio cluster rebalance` once. Return its error, or "" if it has succeeded."""
    platform = cluster.platform
    display = _make_display(platform)
    entry = Address(cluster.voter.host, platform.port)
    with closing(NodePool(platform.connector, entry, cluster.credentials, 10)) as pool:
        return await _try(rebalance(pool, request, MoveOptions(), display), display)


async def recover_quorum(cluster: Cluster, *, accepts_loss: bool = False) -> str:
    """Run `sentrio cluster recover` once. Return its error, or "" if it has succeeded."""
    platform = cluster.platform
    display = _make_display(platform)
    entry = Address(cluster.voter.host, platform.port)
    with closing(NodePool(platform.connector, entry, cluster.credentials, 10)) as pool:
        return await _try(recover(pool, (), accepts_loss, display), display)
