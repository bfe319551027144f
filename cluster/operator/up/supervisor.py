"""The supervisor: starts a cluster's processes, forms the cluster, and stops it on exit.

It has neither a terminal nor a socket. :mod:`.launch` runs it as a process of its own, and
:mod:`.requests` handles requests from other programs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import trio

from sentrio.cluster.operator.deployment.errors import (
    EXPECTED_ERRORS,
    Failed,
    Refused,
    ToolError,
    find_failure,
)
from sentrio.cluster.operator.deployment.local.certificates import (
    describe_options,
    open_local_network,
)
from sentrio.cluster.operator.deployment.local.folder import (
    ROUTER_HOME,
    describe_folder,
    node_home,
    sentinel_home,
)
from sentrio.cluster.operator.deployment.local.plan import SENTINEL_COMMAND, ClusterPlan
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.up.formation import form
from sentrio.cluster.operator.up.processes import ManagedProcess, start, stop
from sentrio.cluster.operator.up.readiness import (
    await_answers,
    await_router,
    find_readiness_problem,
)
from sentrio.cluster.operator.up.sentinels import CLUSTER_NAME, CONFIG_NAME, prepare, set_down_after
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.client.errors import Unreachable

READY_TIMEOUT_SECONDS: Final = 60.0
"""Seconds that a formed cluster may take until it is ready."""
POLL_INTERVAL_SECONDS: Final = 0.05
REPLY_TIMEOUT_SECONDS: Final = 5.0


class ClusterSupervisor:
    """Runs the cluster in ``folder``, and reports each event to ``log``.

    ``state`` is `starting`, `running` or `stopping`.
    """

    def __init__(self, plan: ClusterPlan, folder: Path, log: Callable[[str], None]) -> None:
        self.plan = plan
        self.folder = folder
        self.log = log
        self.state = "starting"
        self.nodes: list[ManagedProcess] = []
        self.sentinels: list[ManagedProcess] = []
        self.routers: list[ManagedProcess] = []  # at most one
        self.pool = NodePool(
            open_local_network(folder, plan.tls),
            plan.addresses[0],
            plan.credentials,
            REPLY_TIMEOUT_SECONDS,
        )
        self.settled = trio.Event()
        """Set when the cluster first becomes ready, fails to become ready in time, or stops.
        """
        self.stopped = trio.Event()
        self.failure: ToolError | Unreachable | None = None
        """Why the cluster stopped without a request."""
        self._work = trio.CancelScope()
        self._shutdown_scope = trio.CancelScope(shield=True)
        self._all_nodes_exited = trio.Event()
        """Set when all nodes have exited."""

    @property
    def processes(self) -> list[ManagedProcess]:
        """All processes that were started."""
        return [*self.nodes, *self.sentinels, *self.routers]

    @property
    def stopping(self) -> bool:
        """Whether the cluster is being stopped, or has been."""
        return self.state == "stopping" or self._work.cancel_called

    async def run(self) -> None:
        """Run the cluster until it is stopped or fails."""
        try:
            with self._work:
                await self._run_cluster()
        except Exception as raised:
            error = find_failure(raised)
            if not isinstance(error, EXPECTED_ERRORS):
                raise
            self.failure = error
        finally:
            self.state = "stopping"
            self.settled.set()
            with self._shutdown_scope:
                await self._stop_processes()
        self.stopped.set()

    def stop(self, reason: str) -> None:
        """Stop the cluster in an orderly way, or kill all processes if it is being stopped."""
        if self.stopping:
            self.log("Killing all nodes")
            self._shutdown_scope.cancel()
        else:
            self.log(f"{reason}: stopping all nodes")
            self._work.cancel()

    def poll(self) -> None:
        """Report processes that have exited. They are not restarted automatically."""
        for process in self.processes:
            if process.poll() and self.state == "running":
                self.log(self._describe_end(process))
        if self.nodes and all(node.ended for node in self.nodes):
            self._all_nodes_exited.set()

    def _describe_end(self, process: ManagedProcess) -> str:
        verb = "was " if process.ended.startswith("killed") else ""
        words = f"sentrio up{describe_folder(self.folder)} --start {process.address.port}"
        return f"{process.address} {verb}{process.ended}. To start it again: {words}"

    def restart_exited(self, processes: Sequence[ManagedProcess]) -> list[ManagedProcess]:
        """Restart the ``processes`` that have exited, and return them. Raises ToolError."""
        self.poll()
        ended = [process for process in processes if process.ended]
        if ended and self.stopping:
            raise Refused("The cluster is being stopped.")
        for process in ended:
            try:
                process.restart()
            except OSError as error:
                raise Failed(f"{process.address} cannot be started: {error.strerror}") from None
            self.log(f"{process.address} restarted (process {process.pid})")
        return ended

    async def await_answers(self, processes: Sequence[ManagedProcess]) -> None:
        """Wait until these processes answer. Raises Failed."""
        routers = [process for process in processes if process in self.routers]
        await await_answers(self.pool, [each for each in processes if each not in routers])
        for process in routers:
            await await_router(self.pool, process)

    async def await_ready(self) -> str:
        """Wait until the cluster is ready. Return "", or the reason why it is not."""
        deadline = trio.current_time() + READY_TIMEOUT_SECONDS
        while True:
            for process in self.processes:
                if process.ended:
                    return self._describe_end(process)
            problem = await find_readiness_problem(self.pool, self.sentinels)
            if not problem or trio.current_time() > deadline:
                return problem
            await trio.sleep(POLL_INTERVAL_SECONDS)

    async def _run_cluster(self) -> None:
        """Start and form the cluster, and wait until all nodes have exited. Raises ToolError."""
        plan = self.plan
        began = trio.current_time()
        try:
            prepare(self.folder, plan)
        except OSError as error:
            raise Failed(f"{self.folder}: {error.strerror}") from None
        for address in plan.addresses:
            home = node_home(self.folder, address)
            self.nodes.append(self._start(plan.node_words(address), home, address))
        await await_answers(self.pool, self.nodes)
        # The sentinels start during cluster formation, which is mostly idle time. Any earlier, they
        # would replace masters that are still starting.
        self._start_sentinels()
        if plan.router:
            home = self.folder.absolute() / ROUTER_HOME
            self.routers.append(
                self._start(plan.router_words(), home, Address(LOOPBACK, plan.router))
            )
        await form(self.pool, plan, self.log)
        await self._adjust_sentinels()
        await self.await_answers(self.routers)
        self.state = "running"
        problem = await self.await_ready()
        if problem:
            self.log(f"The cluster is not ready: {problem}")
        else:
            seconds = trio.current_time() - began
            self.log(f"The cluster is ready after {seconds:.1f} s: {plan}")
        self.log(f"Connect with: {plan.connect_command(self.folder)}")
        if plan.router:
            self.log(f"Without cluster support: {plan.router_command(self.folder)}")
        self.settled.set()
        await self._all_nodes_exited.wait()
        raise Failed("All nodes have exited.")

    def _start(self, words: Sequence[str], home: Path, address: Address) -> ManagedProcess:
        try:
            process = start(words, home, address)
        except OSError as error:
            raise Failed(f"Cannot start {words[0]}: {error.strerror}") from None
        self.log(f"{address} started (process {process.pid}, folder {home})")
        return process

    def _start_sentinels(self) -> None:
        """Start the sentinels, if there are any. Raises Failed."""
        for address in self.plan.sentinel_addresses:
            home = sentinel_home(self.folder, address)
            words = [*SENTINEL_COMMAND, str(home / CONFIG_NAME)]
            self.sentinels.append(self._start(words, home, address))

    async def _adjust_sentinels(self) -> None:
        """Wait until all sentinels answer, and set the options of this plan. Raises Failed."""
        await await_answers(self.pool, self.sentinels)
        for process in self.sentinels:
            await set_down_after(self.pool, process, self.plan.down_after)
        if self.sentinels:
            options = describe_options(self.folder, self.plan.tls)
            port = self.sentinels[0].address.port
            place = f"-p {port}{options} SENTINEL CLUSTER {CLUSTER_NAME}"
            self.log(f"{len(self.sentinels)} sentinels monitor the cluster: redis-cli {place}")

    async def _stop_processes(self) -> None:
        self.pool.close()
        # Stop the sentinels first, or they would start a failover.
        for group in ([*self.routers, *self.sentinels], self.nodes):
            for process in await stop(group):
                self.log(f"{process.address} did not stop in time and was killed")
        if self.nodes:
            self.log(f"All nodes have stopped. Their data is kept in {self.folder}.")
