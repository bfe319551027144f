"""Runs the supervisor as a process of its own, which has no terminal.

The supervisor is forked from `sentrio up`, so it starts quickly and inherits the folder and the
ports that `sentrio up` has already claimed.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import os
import signal
import socket
import sys
import traceback
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.archive.variables import resolve_paths
from sentrio.cluster.operator.model.errors import EXIT_DONE, EXIT_PROBLEMS, get_exit_code
from sentrio.cluster.operator.model.local import certificates
from sentrio.cluster.operator.model.local.control import ControlServer, listen, remove, wrap
from sentrio.cluster.operator.model.local.folder import (
    LOCATION_NAME,
    UP_LOG_NAME,
    claim_folder,
    node_home,
    read_size,
    record_format,
    write_size,
)
from sentrio.cluster.operator.model.local.plan import (
    ANY_PORT,
    CONSOLE_PORT,
    FIRST_PORT,
    ROUTER_PORT,
    ClusterPlan,
)
from sentrio.cluster.operator.model.local.saved_options import (
    PASSWORDS,
    check_sentinels,
    write_options,
)
from sentrio.cluster.operator.model.renewal import FOLLOW_VARIABLE
from sentrio.cluster.operator.up.formats import check_protections
from sentrio.cluster.operator.up.ports import (
    claim_next_port,
    claim_next_range,
    claim_ports,
    describe_conflict,
)
from sentrio.cluster.operator.up.relocation import (
    HeldFolder,
    find_location,
    read_location,
    write_location,
)
from sentrio.cluster.operator.up.requests import FOLLOWING_REQUESTS, ControlHandlers
from sentrio.cluster.operator.up.restarts import AutomaticRestarts
from sentrio.cluster.operator.up.secret import add_cluster_secret
from sentrio.cluster.operator.up.supervisor import ClusterSupervisor
from sentrio.node.client.address import LOOPBACK
from sentrio.node.config.credentials import CREDENTIALS_NAME
from sentrio.node.system.bug_log import record_bug
from sentrio.node.system.escaping import escape_text
from sentrio.node.system.privacy import FILE_MODE

DRAIN_TIMEOUT_SECONDS: Final = 10.0
"""How long to wait at exit for clients to read their final replies."""
KEEPS_PORTS: Final = (
    "A cluster keeps its ports, and so does a copy of its folder. Stop that program first, or move "
    "the data to a new --dir with `sentrio cluster backup` and `restore`."
)


def launch(
    plan: ClusterPlan,
    folder: Path,
    request: str,
    options: Mapping[str, Any],
    unset: Collection[str],
    check_start: Callable[[], None],
) -> tuple[int, socket.socket, ClusterPlan]:
    """Start the supervisor. Return its process ID, a connection to it, and the completed plan.

    ``request`` is sent on the connection. If the connection is closed before the supervisor has
    answered, the cluster is stopped, so that it does not outlive the program that started it. Must
    be called before threads or an event loop exist. Raises FolderInUse, Refused.

    ``options`` are saved once the nodes have accepted them. ``unset`` has the values of --unset.
    ``check_start`` may refuse the start. It is not called for a cluster that is already running.
    """
    with contextlib.ExitStack() as claims:
        claims.enter_context(claim_folder(folder, plan))
        check_start()
        check_protections(folder, plan, unset)
        check_sentinels(folder, plan)
        if plan.port:
            remedy = KEEPS_PORTS if read_size(folder) else ""
            claims.enter_context(claim_ports(LOOPBACK, plan.ports, remedy=remedy))
        claims.enter_context(claim_ports(LOOPBACK, plan.metrics_ports, "--metrics-port"))
        plan = _claim_optional_ports(claims, plan)
        if not plan.port:
            # This range is chosen last, so that it avoids the ports that the options name.
            lowest = replace(plan, port=FIRST_PORT).ports
            plan = replace(plan, port=claims.enter_context(claim_next_range(LOOPBACK, lowest)))
        # A new folder is tied to its ports only now, so that a refused start can try other ports.
        if not read_size(folder):
            write_size(folder, plan)
        record_format(folder)
        # The former location holds until the options are saved with their new paths.
        if not (folder / LOCATION_NAME).exists():
            write_location(folder, read_location(folder))
        listener = claims.enter_context(listen(folder))
        plan = add_cluster_secret(plan, folder)
        plan = replace(plan, drops_password=not (plan.requirepass or PASSWORDS.isdisjoint(unset)))
        if plan.tls:
            certificates.prepare(folder)
        ours, theirs = socket.socketpair()
        ours.sendall(f"{request}\n".encode())
        sys.stdout.flush()
        sys.stderr.flush()
        pid = os.fork()
        if pid:
            theirs.close()
            return pid, ours, plan
        code = EXIT_PROBLEMS
        try:
            ours.close()
            _detach(folder / UP_LOG_NAME)
            code = trio.run(_supervise, plan, HeldFolder(folder), options, claims, listener, theirs)
        except BaseException:
            traceback.print_exc()
            record_bug(f"The supervisor has crashed:\n{traceback.format_exc()}")
        finally:
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)


def _claim_optional_ports(claims: contextlib.ExitStack, plan: ClusterPlan) -> ClusterPlan:
    """Claim the ports of the router and the console, and put them in the plan. Raises Refused."""
    conflicts = []

    def claim(server: str, port: int, default: int) -> int:
        if port == ANY_PORT:
            port = claims.enter_context(claim_next_port(LOOPBACK, default))
            if port != default:
                conflicts.append(describe_conflict(server, default, port))
        elif port:
            claims.enter_context(claim_ports(LOOPBACK, [port], f"--{server}"))
        return port

    router = claim("router", plan.router, ROUTER_PORT)
    console = claim("console", plan.console, CONSOLE_PORT)
    return replace(plan, router=router, console=console, port_conflicts=tuple(conflicts))


def _detach(log: Path) -> None:
    """Detach from the terminal, and append all output to ``log``."""
    os.setsid()
    null = os.open(os.devnull, os.O_RDONLY)
    output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, FILE_MODE)
    for source, target in ((null, 0), (output, 1), (output, 2)):
        os.dup2(source, target)
    # Close inherited descriptors, because the parent of `sentrio up` may wait until they are
    # closed, as a shell does with a pipe. The descriptors that Python opens are not inheritable, so
    # they stay open.
    for number in [int(path.name) for path in Path("/dev/fd").iterdir()]:
        with contextlib.suppress(OSError):
            if number > 2 and os.get_inheritable(number):
                os.close(number)


async def _supervise(
    plan: ClusterPlan,
    folder: HeldFolder,
    options: Mapping[str, Any],
    claims: contextlib.ExitStack,
    listener: socket.socket,
    owner: socket.socket,
) -> int:
    """Run the supervisor and its control socket. Return the exit code."""

    def log(event: str) -> None:
        # Further lines are indented, so that none passes for an event.
        text = "\n  ".join(map(escape_text, event.split("\n")))
        line = f"{dt.datetime.now().astimezone():%Y-%m-%d %H:%M:%S} {text}\n"
        with contextlib.suppress(OSError):  # a full disk must not stop the cluster
            os.write(1, os.fsencode(line))
        control.log(event)

    os.environ.update(resolve_paths(os.environ))
    folder.enter()
    # This variable makes the supervisor, the web console and the archiver read the current secret
    # from the first node's credentials file, so that they follow a change of the secret.
    os.environ[FOLLOW_VARIABLE] = str(node_home(folder.path, plan.addresses[0]) / CREDENTIALS_NAME)
    supervisor = ClusterSupervisor(plan, folder, claims, log)
    supervisor.on_nodes_started += [
        partial(write_options, folder.path, options),
        partial(write_location, folder.path, find_location(folder.path)),
    ]
    control = ControlServer(ControlHandlers(supervisor).handlers, FOLLOWING_REQUESTS)

    def lose_owner() -> None:
        if not supervisor.stopping:
            supervisor.stop("`sentrio up` has ended")

    async def handle_signals(signals: AsyncIterator[int]) -> None:
        async for number in signals:
            if number == signal.SIGCHLD:
                supervisor.poll()
            else:
                supervisor.stop(signal.Signals(number).name)

    numbers = (signal.SIGCHLD, signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    with trio.open_signal_receiver(*numbers) as signals:
        async with trio.open_nursery() as nursery:
            supervisor.on_death.append(AutomaticRestarts(supervisor, nursery).schedule)
            nursery.start_soon(handle_signals, signals)
            nursery.start_soon(supervisor.watch_successors)
            control_socket = trio.socket.from_stdlib_socket(listener)
            nursery.start_soon(control.accept, control_socket)
            nursery.start_soon(partial(control.serve, follows=True), wrap(owner), lose_owner)
            # Start the cluster only after `sentrio up` has sent its request, so that `sentrio up`
            # receives every event.
            await control.asked.wait()
            await supervisor.run()
            # Release the control socket and the ports before the final replies, so that a client
            # can start a new `sentrio up` as soon as it learns that this one has stopped.
            remove(folder.path)
            control_socket.close()
            claims.close()
            with trio.move_on_after(DRAIN_TIMEOUT_SECONDS):
                await control.drain()
            nursery.cancel_scope.cancel()
    return get_exit_code(supervisor.failure) if supervisor.failure else EXIT_DONE
