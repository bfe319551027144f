"""The servers: `sentrio node` and `sentrio sentinel`, from their arguments to the exit code.

They accept the arguments of redis-server and redis-sentinel.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from sentrio.cluster.composition import install_cluster
from sentrio.node.composition import compose
from sentrio.node.config import (
    Config,
    ConfigError,
    ConfigFileError,
    Statement,
    UnreadableFile,
    make_config,
)
from sentrio.node.config.durability import REDIS_DEFAULTS
from sentrio.node.config.syntax import SENTINEL_FLAG
from sentrio.node.disk.files import Files, choose_files, watch_fsyncs
from sentrio.node.engine.component import find_component
from sentrio.node.persistence.aof_lock import lock_log
from sentrio.node.persistence.privacy import protect_data
from sentrio.node.replication.replication import Replication
from sentrio.node.server import process
from sentrio.node.server.oom_score import MASTER, REPLICA, OomScore
from sentrio.node.server.server import CannotListen, LoadFailed, Server, watch_signals
from sentrio.node.server.title import Title
from sentrio.node.services.memory.page_release import PageRelease
from sentrio.node.system.assertions import on_fatal
from sentrio.node.system.cgroup import find_memory_limit
from sentrio.node.system.clock import Clock, choose_clock
from sentrio.node.system.collector import (
    FULL_PASS_INTERVAL_SECONDS,
    MAX_IDLE_INTERVALS,
    MIN_WORK_SECONDS,
    tune_collector,
)
from sentrio.node.system.compilation import BUILD
from sentrio.node.system.heap import install_allocator
from sentrio.node.system.log import ROLE_MASTER, ROLE_REPLICA, ROLE_SENTINEL, Log
from sentrio.node.system.network import Network, SystemNetwork
from sentrio.node.system.privacy import open_private
from sentrio.node.system.scheduling import take_short_slices
from sentrio.node.system.usage import (
    keep_free_memory,
)
from sentrio.node.system.version import REDIS_VERSION, SENTRIO_VERSION

if TYPE_CHECKING:
    from sentrio.node.server.succession import Succession


def read_plain_file(config: Config) -> None:
    """Read ``config.file`` without a sentinel's checksum checks. Raises ConfigFileError."""
    config.read_file(config.file)


class Program:
    """A program that runs a server: `sentrio node` or `sentrio sentinel`.

    ``name`` is its subcommand and ``title`` its name in --version. ``role`` is its initial role in
    the log. ``adjust`` sets defaults that differ from a node's. ``examine`` checks configuration
    statements (see `Config.statement_checks`). ``compose`` builds the server. ``mode`` returns the
    mode for the banner and the process title. ``read_file`` reads ``Config.file``.
    """

    def __init__(
        self,
        name: str,
        title: str,
        role: str,
        adjust: Callable[[Config], None],
        examine: Callable[[Statement], None],
        compose: Callable[[Config, Log, Clock, Network, Files], Server],
        mode: Callable[[Config], str],
        read_file: Callable[[Config], None] = read_plain_file,
    ) -> None:
        self.name = name
        self.title = title
        self.role = role
        self.adjust = adjust
        self.examine = examine
        self.compose = compose
        self.mode = mode
        self.read_file = read_file


def run_node(arguments: Sequence[str], *, as_redis: bool = False) -> int:
    """Run `sentrio node` and return its exit code. With `--sentinel` it is a sentinel.

    With ``as_redis``, the node has Redis's defaults for persistence.
    """
    if SENTINEL_FLAG in map(os.fsencode, arguments):
        return run_sentinel(arguments)
    program = describe_node()
    if as_redis:
        program.adjust = use_redis_defaults
    return run_program(program, arguments)


def use_redis_defaults(config: Config) -> None:
    """Turn the append-only file off by default, as in Redis."""
    config.change_defaults(REDIS_DEFAULTS)


def _compose_node(config: Config, log: Log, clock: Clock, network: Network, files: Files) -> Server:
    server = compose(config, log, clock, network, install_cluster, files)
    protect_data(config)  # only now, because a folder with a newer format must stay as it is
    lock_log(config, files, log)
    return server


def describe_node() -> Program:
    """Return the :class:`Program` for `sentrio node`."""
    return Program(
        "node",
        "server",
        ROLE_MASTER,
        lambda config: None,
        refuse_statement,
        _compose_node,
        lambda config: "cluster" if config.boolean("cluster-enabled") else "standalone",
    )


def run_sentinel(arguments: Sequence[str]) -> int:
    """Run `sentrio sentinel` and return its exit code."""
    return run_program(describe_sentinel(), arguments)


def describe_sentinel() -> Program:
    """Return the :class:`Program` for `sentrio sentinel`."""
    from sentrio.sentinel import composition, config_file  # imported late, to save memory in nodes

    return Program(
        "sentinel",
        "sentinel",
        ROLE_SENTINEL,
        composition.set_defaults,
        refuse_modules,
        composition.compose,
        lambda config: "sentinel",
        config_file.read_config,
    )


def run_router(arguments: Sequence[str]) -> int:
    """Run `sentrio router` and return its exit code."""
    # These are imported late, to save memory in nodes.
    from sentrio.cluster.router import composition
    from sentrio.cluster.router.processes import compose_router
    from sentrio.node.server.succession import Succession

    succession = Succession(arguments, composition.await_cluster)
    program = Program(
        "router",
        "router",
        ROLE_MASTER,
        use_redis_defaults,  # a router has no log, and refuses directives that ask for one
        refuse_statement,
        partial(compose_router, succession, run_worker),
        lambda config: "router",
    )
    return run_program(program, arguments, succession)


def run_worker(server: Server) -> None:
    """Run a worker of a router until its main process stops it."""
    OomScore(server.config, server.log, lambda: MASTER)
    server.config.on_change("maxclients", lambda: allow_more_clients(server.config, server.log))
    tune_collector()
    trio.run(run_server, server, None, None, [collect_garbage])


def run_program(
    program: Program, arguments: Sequence[str], succession: Succession | None = None
) -> int:
    """Run a server with its command-line arguments, and return its exit code.

    With ``succession``, SIGUSR2 makes the server hand over to a new process.
    """
    first = arguments[0] if arguments else ""
    if first in ("-v", "--version"):
        print(
            f"Sentrio {program.title} v={SENTRIO_VERSION} redis_version={REDIS_VERSION} "
            f"bits={64 if sys.maxsize > 2**32 else 32} "
            f"python={'.'.join(map(str, sys.version_info[:3]))} {BUILD}"
        )
        return 0
    if first in ("--test-memory", "--check-system"):
        print(
            f"{first} is not available in Sentrio. Run `redis-server {first}` instead.",
            file=sys.stderr,
        )
        return 1
    clock = choose_clock(os.environ)
    early = Log(clock)
    config = make_config()
    program.adjust(config)
    try:
        read_configuration(config, arguments, early, program.examine, program.read_file)
        log = open_log(config, clock)
        restarts = process.Restarter(log)
        os.chdir(config.text("dir"))
    except UnreadableFile as error:
        early.warning(error.message)
        return 1
    except ConfigFileError as error:
        print(str(error), file=sys.stderr)
        return 1
    except OSError as error:
        early.warning(f"Fatal error, can't change to dir '{config.text('dir')}': {error.strerror}")
        return 1
    config.log_warnings(log.warning)
    crashes = process.CrashReports(log)
    supervisor = process.ServiceManager(config.text("supervised"), os.environ, log)
    supervisor.starting()
    background = config.boolean("daemonize") and not supervisor.kind
    started: Callable[[], None] | None = None
    if background:
        # A process started by a SIGUSR2 restart is already detached.
        if succession is None or not succession.is_successor:
            started = process.detach()
        if not config.text("pidfile"):
            config.adopt("pidfile", process.DEFAULT_PID_FILE)
    crashes.enable(config.boolean("crash-log-enabled"))
    config.on_change(
        "crash-log-enabled", lambda: crashes.enable(config.boolean("crash-log-enabled"))
    )
    process.log_startup(log, bool(arguments), f"sentrio {program.name}")
    for name in config.ignored_directives():
        log.warning(f"The directive '{name}' is accepted, but has no effect in Sentrio.")
    on_fatal.append(crashes.abort)
    try:
        return serve(program, config, log, clock, supervisor, succession, restarts, started)
    except process.CannotStart as error:
        log.warning(str(error))
    except ConfigFileError as error:
        print(str(error), file=sys.stderr)
    except Exception as error:
        crashes.report(error)
    finally:
        on_fatal.remove(crashes.abort)
    return 1


def read_configuration(
    config: Config,
    arguments: Sequence[str],
    log: Log,
    examine: Callable[[Statement], None],
    read_file: Callable[[Config], None] = read_plain_file,
) -> None:
    """Read the config file, then standard input, then the options.

    The rules are redis-server's: a first argument without a leading `-` is the config file, and `-`
    as the first or last option stands for standard input. Raises ConfigFileError.
    """
    config.statement_checks.append(examine)
    rest = list(arguments)
    if rest and not rest[0].startswith("-"):
        config.file = str(Path(rest.pop(0)).absolute())
        read_file(config)
    from_input = False
    for place in (0, -1):
        if rest and rest[place] == "-":
            from_input = True
            rest.pop(place)
    if from_input:
        log.notice("Reading config from stdin")
        config.read_text(sys.stdin.buffer.read(), "standard input")
    config.read_options([os.fsencode(argument) for argument in rest])
    config.check()


def refuse_statement(statement: Statement) -> None:
    """Reject statements that a data node does not support. Raises ConfigError."""
    if statement.name == "sentinel":
        raise ConfigError("sentinel directive while not in sentinel mode")


def refuse_modules(statement: Statement) -> None:
    """Reject statements that a sentinel does not support. Raises ConfigError."""
    if statement.name == "loadmodule":
        raise ConfigError("A sentinel cannot load modules. Load them on the nodes.")


def open_log(config: Config, clock: Clock) -> Log:
    """Open the configured log. Raises ConfigFileError."""
    path = config.text("logfile")
    if path:
        path = config.path("logfile")
        try:
            with open(path, "ab", opener=open_private):
                pass
        except OSError as error:
            raise ConfigFileError(f"Can't open the log file: {error.strerror}") from None
    log = Log(clock, level=config.text("loglevel"), path=path)
    if config.boolean("syslog-enabled"):
        log.open_syslog(config.text("syslog-ident"), config.text("syslog-facility"))
    config.on_change("loglevel", lambda: log.set_level(config.text("loglevel")))
    return log


def serve(
    program: Program,
    config: Config,
    log: Log,
    clock: Clock,
    supervisor: process.ServiceManager,
    succession: Succession | None,
    restarts: process.Restarter,
    started: Callable[[], None] | None,
) -> int:
    """Run the server until it is shut down, and return the exit code.

    `started` is called once the configuration has proved valid. Raises CannotStart, and
    ConfigFileError for statements that can be checked only now.
    """
    log.role = program.role
    log.notice("monotonic clock: POSIX clock_gettime")
    config.adopt("maxclients", process.adjust_open_files_limit(config.integer("maxclients"), log))
    network = SystemNetwork() if succession is None else succession.network
    server = program.compose(config, log, clock, network, choose_files(os.environ))
    watch_fsyncs(server.engine.times.note_blocking_fsync)
    pid_file = process.PidFile(config.text("pidfile"), log)
    tasks: list[Callable[[], Awaitable[None]]] = [collect_garbage]
    if succession is not None:
        succession.prepare(server)
        tasks.append(partial(succession.run, server, supervisor))
    server.on_crash_request.append(restarts.replace)
    if started is not None:
        started()
    maintain_process_attributes(server, program.mode(config))
    config.on_change("maxclients", lambda: allow_more_clients(config, log))
    config.on_change("dir", lambda: enter_directory(config))
    process.show_banner(
        log,
        program.mode(config),
        config.integer("port") or config.integer("tls-port"),
        config.boolean("always-show-logo"),
    )
    process.warn_about_backlog(log, config.integer("tcp-backlog"))
    if program.mode(config) not in ("sentinel", "router"):
        process.warn_about_memory(log, config.integer("maxmemory"), find_memory_limit())

    def initialized() -> None:
        if succession is None or succession.is_in_charge:
            pid_file.write()
        log.notice("Server initialized")

    def ready() -> None:
        if succession is not None and succession.is_successor:
            pid_file.write()
            succession.take_over(server)
        if server.ports:
            log.notice("Ready to accept connections tcp")
        if server.tls_ports:
            log.notice("Ready to accept connections tls")
        if config.text("unixsocket"):
            log.notice("Ready to accept connections unix")
        server.warmup.call_when_ready(supervisor.ready)

    # Limit numpy, which the search commands import, to one thread. By default it starts a thread
    # per core, and forking a multithreaded process (as for a slow read) is unsafe.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    os.environ.setdefault("VECLIB_MAXIMUM_THREADS", "1")  # On macOS, numpy uses Accelerate.
    tune_collector()
    code = trio.run(run_server, server, initialized, ready, tasks)
    if code == 0:
        if succession is None or succession.is_in_charge:
            supervisor.stopping()
            pid_file.remove()
            process.remove_socket(config.text("unixsocket"), log)
        if server.restart_delay is not None:
            restarts.replace(server.restart_delay)
        log.warning("Sentrio is now ready to exit, bye bye...")
    return code


def maintain_process_attributes(server: Server, mode: str) -> None:
    """Maintain the server's process title and its `oom-score-adj`."""
    config, log = server.config, server.log
    Title(config, mode)
    score = OomScore(config, log, lambda: REPLICA if log.role == ROLE_REPLICA else MASTER)
    if mode in ("sentinel", "router"):
        return
    find_component(server.engine.components, Replication).role.on_change.append(score.update)


async def run_server(
    server: Server,
    initialized: Callable[[], None] | None,
    ready: Callable[[], None] | None,
    tasks: Sequence[Callable[[], Awaitable[None]]],
) -> int:
    """Serve until SHUTDOWN or a signal, running ``tasks`` concurrently. Return the exit code."""
    code = 0
    keep_free_memory()
    if any(isinstance(each, PageRelease) for each in server.engine.components):
        install_allocator()
    take_short_slices()
    server.loop.watch_tasks()
    async with trio.open_nursery() as nursery:
        if server.has_listeners:
            await nursery.start(watch_signals, server)
        for task in tasks:
            nursery.start_soon(task)
        try:
            await server.run(initialized=initialized, ready=ready)
        except CannotListen, LoadFailed:
            code = 1
        nursery.cancel_scope.cancel()
    return code


async def collect_garbage() -> None:
    """Run a full garbage collection periodically. :func:`tune_collector` keeps each one short."""
    while True:
        began = time.process_time()
        for _ in range(MAX_IDLE_INTERVALS):
            await trio.sleep(FULL_PASS_INTERVAL_SECONDS - time.time() % 1)  # wake with the server
            if time.process_time() - began >= MIN_WORK_SECONDS:
                break
        gc.collect()


def allow_more_clients(config: Config, log: Log) -> None:
    """Increase the open-files limit to fit `maxclients`. Raises ConfigError if that fails."""
    wanted = config.integer("maxclients")
    try:
        possible = process.adjust_open_files_limit(wanted, log)
    except process.TooFewFiles as error:
        raise ConfigError(str(error)) from None
    if possible < wanted:
        raise ConfigError(
            "The operating system is not able to handle the specified number of clients, try "
            f"with {possible}"
        )


def enter_directory(config: Config) -> None:
    """Make `dir` the working directory of the process. Raises ConfigError."""
    try:
        os.chdir(config.text("dir"))
    except OSError as error:
        raise ConfigError(error.strerror or str(error)) from None
