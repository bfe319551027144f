"""The supervisor: starts a cluster's processes, forms the cluster, and stops it on exit.

It has neither a terminal nor a socket. :mod:`.launch` runs it as a process of its own, and
:mod:`.requests` handles requests from other programs.
"""

from __future__ import annotations

import math
import os
import shutil
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from sentrio.cluster.operator.admin.forming import check_memory
from sentrio.cluster.operator.admin.users import OPEN, REPLACE, apply_declaration
from sentrio.cluster.operator.cli.display import EventDisplay
from sentrio.cluster.operator.cli.options import describe_folder
from sentrio.cluster.operator.model.deadline import ProgressDeadline
from sentrio.cluster.operator.model.errors import (
    EXPECTED_ERRORS,
    Failed,
    Refused,
    ToolError,
    find_failure,
)
from sentrio.cluster.operator.model.local.certificates import (
    describe_options,
    open_local_network,
)
from sentrio.cluster.operator.model.local.control import outside_request
from sentrio.cluster.operator.model.local.folder import (
    ARCHIVER_HOME,
    CONSOLE_HOME,
    RESIZING,
    ROUTER_HOME,
    count_nodes,
    node_home,
    read_size,
    sentinel_home,
    write_size,
)
from sentrio.cluster.operator.model.local.plan import (
    SECRET_NAME,
    SENTINEL_COMMAND,
    ClusterPlan,
)
from sentrio.cluster.operator.model.node_pool import NodePool, pause_polling
from sentrio.cluster.operator.up.concealment import conceal_secrets
from sentrio.cluster.operator.up.formation import form, gather_nodes, reconcile
from sentrio.cluster.operator.up.ports import claim_ports
from sentrio.cluster.operator.up.processes import (
    LOG_NAME,
    POLL_INTERVAL_SECONDS,
    STOP_TIMEOUT_SECONDS,
    ManagedProcess,
    start,
    stop,
)
from sentrio.cluster.operator.up.readiness import (
    await_answers,
    await_archive,
    await_console,
    await_router,
    find_readiness_problem,
)
from sentrio.cluster.operator.up.relocation import HeldFolder, move_path, move_words
from sentrio.cluster.operator.up.sentinels import (
    CLUSTER_NAME,
    CONFIG_NAME,
    prepare_sentinel,
    remove_directory,
    set_down_after,
)
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.config.credentials import CREDENTIALS_NAME
from sentrio.node.disk.files import SYSTEM_FILES
from sentrio.node.disk.replacement import replace_file
from sentrio.node.protocol.ports import BUS_PORT_OFFSET
from sentrio.node.server import succession
from sentrio.node.system.compilation import CORE, INTERPRETED, INTERPRETED_COST

STOP_SECONDS: Final = 2.0
"""Once one shard reports that it needs an operator, how long to wait for other shards to report the
same.
"""
READY_TIMEOUT_SECONDS: Final = 60.0
"""Seconds that a formed cluster may be unready without making progress."""
REPORT_INTERVAL_SECONDS: Final = 4.0
SUCCESSOR_POLL_INTERVAL_SECONDS: Final = 0.5
NOT_READY: Final = "The cluster is not ready: "
NEEDS_PORT: Final = "The new nodes need it."
REPLY_TIMEOUT_SECONDS: Final = 5.0
CONSOLE: Final = "console"
ARCHIVER: Final = "archiver"
NO_ADDRESS: Final = Address(LOOPBACK, 0)  # a placeholder for the archiver, which has no port


class ClusterSupervisor:
    """Runs the cluster in ``folder``, and reports each event to ``log``.

    ``claims`` holds the reservations of the plan's ports. ``state`` is `starting`, `running` or
    `stopping`.
    """

    def __init__(
        self, plan: ClusterPlan, folder: HeldFolder, claims: ExitStack, log: Callable[[str], None]
    ) -> None:
        self.plan = plan
        self.folder = folder
        self.log = log
        self.state = "starting"
        self.nodes: list[ManagedProcess] = []
        self.sentinels: list[ManagedProcess] = []
        self.routers: list[ManagedProcess] = []  # at most one router
        self.helpers: list[ManagedProcess] = []  # the console and the archiver, if they are wanted
        self.pool = NodePool(
            open_local_network(folder.path, plan.tls),
            plan.addresses[0],
            plan.credentials,
            REPLY_TIMEOUT_SECONDS,
        )
        self.pool.on_progress.append(log)
        self.on_nodes_started: list[Callable[[], None]] = []
        # Called with each process that has ended, and that `will_restart`.
        self.on_death: list[Callable[[ManagedProcess], None]] = []
        self.settled = trio.Event()
        """Set when the cluster first becomes ready, fails to become ready in time, or stops.
        """
        self.stopped = trio.Event()
        self.failure: ToolError | Unreachable | None = None
        """The error that has stopped the cluster, or None if there was no such error."""
        self._claims = claims
        self._claimed_nodes = plan.nodes
        self._is_changing = False
        self._resize_scope: trio.CancelScope | None = None
        self._is_resize_unfinished = False  # the cluster may not have the size of ``plan``
        self._work = trio.CancelScope()
        self._shutdown_scope = trio.CancelScope(shield=True)
        self._all_nodes_exited = trio.Event()
        """Set when all nodes have exited, and none of them on request."""

    @property
    def processes(self) -> list[ManagedProcess]:
        """The nodes, sentinels and router that were started, including any that have exited."""
        return [*self.nodes, *self.sentinels, *self.routers]

    @property
    def has_console(self) -> bool:
        """Whether the console is running."""
        return any(each.kind == CONSOLE and not each.ended for each in self.helpers)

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
        """Stop the cluster in an orderly way. If it is already stopping, kill all processes."""
        if self.stopping:
            self.log("Killing all nodes")
            self._shutdown_scope.cancel()
        else:
            self.log(f"{reason}: stopping all nodes")
            self._work.cancel()
            if self._resize_scope is not None:
                self._resize_scope.cancel()

    def poll(self) -> None:
        """Report the processes that have exited."""
        for process in (*self.processes, *self.helpers):
            if process.poll() and not self.stopping:
                if self.state == "running" or process.kind:
                    self.log(self._describe_end(process))
                if self.will_restart(process):
                    for notify in self.on_death:
                        notify(process)
        # The supervisor stops once all nodes have exited, unless one was stopped on request. The
        # user may want to start that node again.
        is_over = all(node.ended and not node.is_dismissed for node in self.nodes)
        if self.nodes and is_over and not self.plan.restart:
            self._all_nodes_exited.set()

    def will_restart(self, process: ManagedProcess) -> bool:
        """Return whether a process that has ended is started again without a request.

        By default, a killed server stays down, so that users can watch a failover.
        """
        is_wanted = self.plan.restart or process.kind == ARCHIVER
        is_member = process in self.processes or process in self.helpers
        return (
            is_wanted
            and is_member
            and self.state == "running"
            and not (process.is_dismissed or self.stopping)
        )

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Keep other resizes and restarts out for the duration. Raises Refused."""
        if self._is_changing or self.stopping:
            raise Refused(
                "The cluster is already being resized, restarted or stopped. Try again when that "
                "has ended."
            )
        self._is_changing = True
        try:
            yield
        finally:
            self._is_changing = False

    async def terminate(self, processes: Sequence[ManagedProcess]) -> None:
        """Stop these processes in an orderly way, and kill those that make no progress."""
        has_router = any(process.is_router for process in processes)
        limit = STOP_TIMEOUT_SECONDS + (self.plan.drain_seconds if has_router else 0)
        for process in await stop(processes, limit, [self.log]):
            self.log(f"{process.name} did not stop in time and was killed")

    def _describe_end(self, process: ManagedProcess) -> str:
        verb = "was " if process.ended.startswith("killed") else ""
        text = f"{process.name} {verb}{process.ended}."
        if process.kind and process.handle.returncode > 0:
            text += f" Its log ends with: {process.tail().rpartition('\n')[2]}"
        if process.is_restarting or self.will_restart(process):
            return f"{text} It is started again."
        name = "all" if process.kind else process.address.port
        words = f"sentrio up{describe_folder(self.folder.name)} --start {name}"
        return f"{text} To start it again: {words}"

    def restart_exited(self, processes: Sequence[ManagedProcess]) -> list[ManagedProcess]:
        """Restart the ``processes`` that have exited, and return them. Raises ToolError."""
        # `poll` may log the exits of unrelated processes. Keep those events out of the reply to the
        # current control request.
        with outside_request():
            self.poll()
        ended = [process for process in processes if process.ended]
        if ended and self.stopping:
            raise Refused("The cluster is being stopped.")
        for process in ended:
            process.is_emptied |= not process.folder.exists()
            try:
                if process in self.sentinels:
                    prepare_sentinel(self.folder.path, self.plan, process.address)
                process.restart(
                    self._prepare_command(process.command, process.folder, process.kind)
                )
            except OSError as error:
                raise Failed(f"{process.name} cannot be started: {error.strerror}") from None
            self.log(f"{process.name} restarted (process {process.pid})")
        return ended

    async def replace_router(self, router: ManagedProcess) -> None:
        """Restart the running router in place, so that no client notices. Raises Failed."""
        # Wait until the router answers, because it would miss SIGUSR2 while it is still starting.
        await await_router(self.pool, router)
        old_pid, log_path = router.pid, router.folder / LOG_NAME
        logged_bytes = log_path.stat().st_size
        os.kill(old_pid, signal.SIGUSR2)
        with trio.move_on_after(2 * succession.START_TIMEOUT_SECONDS):
            while router.pid == old_pid and not router.ended:
                if succession.FAILURE.encode() in log_path.read_bytes()[logged_bytes:]:
                    break
                await trio.sleep(POLL_INTERVAL_SECONDS)
                with outside_request():
                    self.poll()
        if router.pid == old_pid:
            raise Failed(f"The router was not restarted. The end of its log:\n{router.tail()}")
        self.log(f"{router.address} restarted (process {router.pid})")

    async def watch_successors(self) -> None:
        """Poll for the exit of a router that was replaced in place.

        The successor is not a child of the supervisor, so its exit causes no SIGCHLD.
        """
        while True:
            await trio.sleep(SUCCESSOR_POLL_INTERVAL_SECONDS)
            if any(router.successors for router in self.routers):
                self.poll()

    async def await_answers(self, processes: Sequence[ManagedProcess]) -> None:
        """Wait until these processes answer. Raises Failed."""
        routers = [process for process in processes if process in self.routers]
        others = [each for each in processes if each not in routers and not each.kind]
        await await_answers(self.pool, others)
        for process in routers:
            await await_router(self.pool, process)
        if emptied := [each for each in others if each.is_emptied and each in self.nodes]:
            await form(self.pool, self.plan, self.folder.path, self.log)
            for process in emptied:
                process.is_emptied = False

    async def await_ready(self, *, is_watched: bool = False) -> str:
        """Wait until the cluster is ready. Return "", or the reason why it is not.

        A wait that ``is_watched`` by someone is reported as it goes on.
        """
        deadline = ProgressDeadline(READY_TIMEOUT_SECONDS, self.pool)
        stop_at = math.inf
        reported_at = trio.current_time() if is_watched else math.inf
        while True:
            for process in self.processes:
                if process.ended and not self.will_restart(process):
                    return self._describe_end(process)
            if self._is_resize_unfinished and self._resize_scope is None:
                words = f"sentrio up{describe_folder(self.folder.name)} --shards {self.plan.shards}"
                return f"The resize to {self.plan} is unfinished. To continue it: {words}"
            began = trio.current_time()
            problem, is_final = await find_readiness_problem(self.pool, self.plan, self.sentinels)
            if ended := [process for process in self.processes if process.ended]:
                problem, is_final = self._describe_end(ended[0]), False
            if is_final:
                stop_at = min(stop_at, began + STOP_SECONDS)
            if not problem or trio.current_time() > stop_at or await deadline.has_passed():
                return problem
            if began - reported_at >= REPORT_INTERVAL_SECONDS:
                reported_at = began
                self.log(f"Waiting, since the cluster is not ready: {problem}")
            await pause_polling(began, POLL_INTERVAL_SECONDS)

    async def resize(self, shards: int) -> None:
        """Add or remove shards while clients are served. Raises ToolError, Unreachable.

        The nodes with the highest ports are removed, whatever their roles. If the resize fails or
        is interrupted, all nodes keep running, and the next call or the next start continues it.
        """
        if ended := [process for process in self.processes if process.ended]:
            raise Refused(f"The cluster cannot be resized: {self._describe_end(ended[0])}")
        with self.changing():
            try:
                with trio.CancelScope() as self._resize_scope:
                    await self._resize(replace(self.plan, shards=shards))
                    return
            except Unreachable:
                raise  # a subclass of OSError, but not a file error
            except OSError as error:
                raise Failed(f"{self.folder.name}: {error.strerror or error}") from None
            finally:
                self._resize_scope = None
        raise Failed(
            "The cluster was stopped while it was being resized. Its next start continues."
        )

    async def _resize(self, plan: ClusterPlan) -> None:
        if plan.nodes < len(self.nodes):
            await check_memory(self.pool, plan.shards)
        self._claim_ports(plan.nodes)
        self.log(f"Resizing the cluster to {plan}")
        write_size(self.folder.path, plan, max(plan.nodes, len(self.nodes)))
        self.plan = plan
        self._is_resize_unfinished = True
        await self._start_nodes(plan.nodes)
        await gather_nodes(self.pool, [node.address for node in self.nodes], self.log)
        await reconcile(self.pool, plan, self.folder.path, self.log, prune=True)
        removed = self.nodes[plan.nodes :]
        del self.nodes[plan.nodes :]
        await stop(removed)
        for process in removed:
            shutil.rmtree(process.folder)
            self.log(f"{process.address} stopped, and its folder was deleted")
        write_size(self.folder.path, plan)
        self._is_resize_unfinished = False

    def _save_size(self, resizing_nodes: int = 0) -> None:
        """Save the size of ``plan``, with the nodes of an unfinished resize. Raises Failed."""
        try:
            write_size(self.folder.path, self.plan, resizing_nodes)
        except OSError as error:
            raise Failed(f"{self.folder.name}: {error.strerror}") from None

    def _claim_ports(self, nodes: int) -> None:
        """Claim the ports that are still missing for ``nodes`` nodes. Raises Refused."""
        plan = self.plan
        numbers = range(self._claimed_nodes, nodes)
        ports = [first + n for first in (plan.port, plan.port + BUS_PORT_OFFSET) for n in numbers]
        ports += filter(None, map(plan.find_metrics_port, numbers))
        self._claims.enter_context(claim_ports(LOOPBACK, ports, remedy=NEEDS_PORT))
        self._claimed_nodes = max(self._claimed_nodes, nodes)

    async def _start_nodes(self, count: int) -> None:
        """Start nodes until there are this many, and wait until they answer. Raises ToolError."""
        self._claim_ports(count)
        for number in range(len(self.nodes), count):
            address = Address(LOOPBACK, self.plan.port + number)
            home = node_home(self.folder.path, address)
            self.nodes.append(self._start(self.plan.node_words(address), home, address))
        await await_answers(self.pool, self.nodes)

    async def _run_cluster(self) -> None:
        """Start and form the cluster, and wait until all nodes have exited. Raises ToolError."""
        plan = self.plan
        began = trio.current_time()
        try:
            for address in plan.sentinel_addresses:
                prepare_sentinel(self.folder.path, plan, address)
        except OSError as error:
            raise Failed(f"{self.folder.name}: {error.strerror}") from None
        size = read_size(self.folder.path)
        await self._start_nodes(count_nodes(self.folder.path, plan))
        for listener in self.on_nodes_started:
            listener()
        is_resized = size["shards"] != plan.shards or RESIZING in size
        if is_resized:
            self._save_size(len(self.nodes))  # like the other options, it outlasts an interruption
        # Start the sentinels only now that the nodes answer, or they would fail over masters that
        # are still starting.
        self._start_sentinels()
        if plan.router:
            home = self.folder.path / ROUTER_HOME
            words = plan.router_words(str(node_home(self.folder.path, plan.addresses[0])))
            router = self._start(words, home, Address(LOOPBACK, plan.router))
            router.is_router = True
            self.routers.append(router)
        await self._adjust_sentinels()  # a new cluster needs all of them for its catalog
        if not is_resized:
            await gather_nodes(self.pool, plan.addresses, self.log)
            await form(self.pool, plan, self.folder.path, self.log)
        else:
            self.plan = replace(plan, shards=size["shards"])
            self._is_resize_unfinished = RESIZING in size
            try:
                await self.resize(plan.shards)
            except EXPECTED_ERRORS as error:
                self.log(f"Warning: {error}")
                if not self._is_resize_unfinished:
                    self._save_size()  # the resize was refused before it began
            plan = self.plan
        if plan.console:
            home, address = self.folder.path / CONSOLE_HOME, Address(LOOPBACK, plan.console)
            self.helpers.append(self._start(plan.console_words(), home, address, CONSOLE))
        await self.await_answers(self.routers)
        self.state = "running"
        problem = await self.await_ready()
        if problem:
            self.log(f"{NOT_READY}{problem}")
        else:
            await self._apply_users()
            seconds = trio.current_time() - began
            self.log(f"The cluster is ready after {seconds:.1f} s: {await self._describe_size()}")
        await self._declare_services()
        if plan.archive:
            await self._start_archiver()
        await self.read_default_user()
        plan = self.plan
        if plan.is_closed:
            self.log(
                f"The password for operators is the secret in {self.folder.name / SECRET_NAME}"
            )
        if CORE == INTERPRETED:
            self.log(f"The core is interpreted, {INTERPRETED_COST}")
        for line in plan.describe_connections(self.folder.locate()):
            self.log(line)
        self.log(f"For a prompt: sentrio cli{describe_folder(self.folder.name)}")
        for helper in self.helpers:
            if helper.kind == CONSOLE and await await_console(helper):
                self.log(f"In a browser: {plan.console_url}")
        for conflict in plan.port_conflicts:
            self.log(f"Warning: {conflict}")
        self.settled.set()
        await self._all_nodes_exited.wait()
        raise Failed("All nodes have exited.")

    async def _apply_users(self) -> None:
        option = OPEN if self.plan.drops_password else REPLACE
        try:
            await apply_declaration(self.pool, EventDisplay(self.log), option)
        except EXPECTED_ERRORS as error:
            self.log(f"Warning: {error}")

    async def _declare_services(self) -> None:
        """Tell the nodes whether the verdict should expect a router and an archiver."""
        requests = [] if self.plan.router else [["CLUSTER", "ROUTERS", "FORGET"]]
        # This also counts for an archiver that fails before its first report.
        archive = (
            ["REPLCONF", "archive-age", "-1"] if self.plan.archive else ["CONFIG", "RESETSTAT"]
        )
        for node in self.nodes:
            with suppress(Unreachable, ErrorReply):
                info = parse_info(await self.pool.call(node.address, "INFO", "replication"))
                is_declared = ("archive_age_seconds" in info) == bool(self.plan.archive)
                if needed := requests + ([] if is_declared else [archive]):
                    await self.pool.pipeline(node.address, needed)

    async def read_default_user(self) -> None:
        """Note in ``plan`` how clients log in. The plan stays as it is if no node tells."""
        for node in self.nodes:
            with suppress(ErrorReply, Unreachable):
                user = parse_pairs(await self.pool.call(node.address, "ACL", "GETUSER", "default"))
                flags = tuple(flag.decode() for flag in user["flags"])
                self.plan = replace(self.plan, default_flags=flags)
                return

    async def _describe_size(self) -> str:
        """Describe the actual size of the cluster, which `sentrio cluster` may have changed."""
        try:
            lines = list((await self.pool.survey()).lines())
        except EXPECTED_ERRORS as error:
            return f"its size is unknown ({error})"
        replicas = [sum(each.master == line.id for each in lines) for line in lines if line.slots]
        if len(set(replicas)) == 1:
            return str(replace(self.plan, shards=len(replicas), replicas=replicas[0]))
        return f"{len(replicas)} shards with {sum(replicas)} replicas in total"

    async def _start_archiver(self) -> None:
        """Start the archiver, and wait until it works, so that early writes are kept."""
        words, home = self.plan.archiver_words(), self.folder.path / ARCHIVER_HOME
        try:
            archiver = start(self._prepare_command(words, home, ARCHIVER), home, NO_ADDRESS)
        except OSError as error:
            raise Failed(f"Cannot start the archiver: {error.strerror}") from None
        archiver.command, archiver.kind = words, ARCHIVER
        self.helpers.append(archiver)
        if await await_archive(self.pool, archiver):
            self.log(f"Archiving to {self.plan.archive} (process {archiver.pid})")
        else:
            log_path = self.folder.locate() / archiver.folder / LOG_NAME
            self.log(f"Warning: the archive is not current yet. See {log_path}")

    def _start(
        self, words: Sequence[str], home: Path, address: Address, kind: str = ""
    ) -> ManagedProcess:
        changes = node_home(self.folder.path, self.plan.addresses[0]) / CREDENTIALS_NAME
        try:
            # A new server's command line may have a former secret. Give it the first node's
            # credentials file, which records the current one.
            if changes.exists() and not (home / CREDENTIALS_NAME).exists():
                SYSTEM_FILES.make_folder(home)
                replace_file(str(home / CREDENTIALS_NAME), changes.read_bytes(), 0o600)
            process = start(self._prepare_command(words, home, kind), home, address)
        except OSError as error:
            raise Failed(f"Cannot start {words[0]}: {error.strerror}") from None
        process.command, process.kind = words, kind
        self.log(f"{address} started (process {process.pid}, folder {self.folder.locate() / home})")
        return process

    def _prepare_command(self, words: Sequence[str], home: Path, kind: str) -> Sequence[str]:
        """Return a process's command line for where the folder is now. Raises OSError."""
        if kind == ARCHIVER:
            return [*words[:-1], move_path(words[-1], self.folder.origin, self.folder.locate())]
        if kind:
            return words  # only servers have directives
        if list(words[: len(SENTINEL_COMMAND)]) == SENTINEL_COMMAND:
            remove_directory(home)
        return conceal_secrets(move_words(words, self.folder.origin, self.folder.locate()), home)

    def _start_sentinels(self) -> None:
        """Start the sentinels. Raises Failed."""
        for number, address in enumerate(self.plan.sentinel_addresses):
            home = sentinel_home(self.folder.path, address)
            words = self.plan.sentinel_words(number, f"../{home.name}/{CONFIG_NAME}")
            self.sentinels.append(self._start(words, home, address))

    async def _adjust_sentinels(self) -> None:
        """Wait until all sentinels answer, and set their `down-after-milliseconds`.

        Raises Failed.
        """
        await await_answers(self.pool, self.sentinels)
        for process in self.sentinels:
            await set_down_after(self.pool, process, self.plan.down_after)
        options = describe_options(self.folder.locate(), self.plan.tls)
        port = self.sentinels[0].address.port
        place = f"-p {port}{options} SENTINEL CLUSTER {CLUSTER_NAME}"
        self.log(f"{len(self.sentinels)} sentinels monitor the cluster: redis-cli {place}")

    async def _stop_processes(self) -> None:
        self.pool.close()
        # Stop the router first, since it needs the other servers to answer its last requests. Stop
        # the sentinels before the nodes, or they would start a failover.
        for group in ([*self.helpers, *self.routers], self.sentinels, self.nodes):
            await self.terminate(group)
        if self.nodes:
            self.log(f"All nodes have stopped. Their data is kept in {self.folder.name}.")
