"""Runs scripts: checks whether they may run, executes their commands, and kills them.

EVAL and FCALL share this module. The checks and their texts follow Redis's script.c.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from mypy_extensions import mypyc_attr

from sentrio.node.engine.admission import check_rights
from sentrio.node.engine.command import (
    DENYOOM,
    MAY_REPLICATE,
    NOSCRIPT,
    STALE,
    WRITE,
    Command,
    Group,
)
from sentrio.node.engine.command_log import FILE_ONLY, REPLICAS_ONLY
from sentrio.node.engine.guards import STAGE_REPLICA, STAGE_ROUTE, STAGE_SYNC
from sentrio.node.engine.meter import MAX_HEADER_BYTES, OVERSIZED, estimate_size
from sentrio.node.engine.proxies import (
    CLUSTER_DISABLED,
    DISTRIBUTED,
    EXECUTED,
    adapt_cluster_error,
    serves_router,
)
from sentrio.node.engine.reply_marks import ACCESS_READ, ACCESS_WRITE
from sentrio.node.engine.session import GATE_READS, GATE_RESTRICTED, GATE_SUBSCRIBED, Session
from sentrio.node.lua.conversion import (
    Failure,
    Value,
    make_error,
    make_reply,
    make_request,
    make_value,
)
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Error, Reply, Status
from sentrio.node.scripting.flags import (
    ALLOW_CROSS_SLOT,
    ALLOW_OOM,
    ALLOW_STALE,
    NO_CLUSTER,
    NO_WRITES,
)
from sentrio.node.scripting.shard_view import needs_other_shards

if TYPE_CHECKING:
    from sentrio.node.engine.cluster_view import ClusterView
    from sentrio.node.engine.engine import Engine
    from sentrio.node.lua.interpreter import Interpreter

# How long a script runs before it first yields to the server, and between later yields.
FIRST_SLICE_NS: Final = 10_000_000
SLICE_NS: Final = 5_000_000

# The approximate memory overhead of each argument of a logged request.
WORD_BYTES: Final = 48

# Replication of a script's changes (redis.set_repl).
TO_FILE: Final = 1
TO_REPLICAS: Final = 2
TO_ALL: Final = 3

OOM: Final = b"OOM command not allowed when used memory > 'maxmemory'."
NOT_ALLOWED_OOM: Final = (
    b"OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'"
)
CROSS_SLOT: Final = b"ERR Script attempted to access keys that do not hash to the same slot"
NOT_ON_CLUSTER: Final = b"ERR Can not run script on cluster, 'no-cluster' flag is set."
NOT_LOCAL: Final = b"ERR Script attempted to access a non local key in a cluster node"
# Prefixes of cluster errors, each with the error that a script gets instead.
REROUTED: Final = (
    (
        b"CLUSTERDOWN The cluster is down and only",
        b"ERR Script attempted to execute a write command while the cluster is down and readonly",
    ),
    (
        b"CLUSTERDOWN The cluster is down",
        b"ERR Script attempted to execute a command while the cluster is down",
    ),
    (b"TRYAGAIN The slot is locked", refusals.SCRIPT_KEY_LOCKED),
)

_CHECKS: Final = Group("scripting")


@_CHECKS.command("script", 1, since="", summary="")
def _placeholder(ctx: Session, argv: list[bytes]) -> Reply:
    """Do nothing.

    This is the handler of the placeholder commands that represent scripts in the engine's
    guards. It is never called.
    """


def adapt_flags(command_flags: int, script_flags: int | None) -> int:
    """Return a command's flags, adapted to those of its script (``scriptFlagsToCmdFlags``)."""
    if script_flags is None:
        return command_flags
    flags = command_flags & ~(MAY_REPLICATE | STALE)
    if not script_flags & NO_WRITES:
        flags |= WRITE | (0 if script_flags & ALLOW_OOM else DENYOOM)
    return flags | (STALE if script_flags & ALLOW_STALE else 0)


def _make_check(flags: int | None) -> Command:
    """Return a placeholder command with the command flags that a script's flags imply."""
    return Command(_CHECKS.specs[0], _placeholder, extra_flags=adapt_flags(0, flags))


_PLAIN: Final = _make_check(None)


class Script:
    """A compiled script or function."""

    __slots__ = ("interpreter", "machine", "number", "name", "flags", "is_function", "check")

    def __init__(
        self,
        interpreter: Interpreter,
        number: int,
        name: bytes,
        flags: int | None,
        is_function: bool = False,
    ) -> None:
        self.interpreter = interpreter
        self.machine = interpreter.machine  # cached to avoid a slow attribute lookup
        self.number = number  # the interpreter's handle for the script
        self.name = name  # the name in errors: a script's SHA1, or a function's name
        self.flags = flags  # None if the script has no shebang, in which case fewer checks apply
        self.is_function = is_function
        self.check = _make_check(flags)  # stands in for the script in the engine's command checks


@mypyc_attr(free_list_len=1)
class ScriptRun:
    """The state of a running script."""

    __slots__ = (
        "script",
        "argv",
        "key_count",
        "caller",
        "read_only",
        "asking",
        "written",
        "full",
        "used_before",
        "logged",
        "targets",
        "first_key",
        "stop",
    )

    def __init__(
        self, script: Script, argv: list[bytes], caller: Session, read_only: bool, full: bool
    ) -> None:
        self.script = script
        self.argv = argv  # the request that runs the script
        self.key_count = 0  # the number of keys, which begin at argv[3] and precede the arguments
        self.caller = caller
        self.read_only = read_only
        self.asking = caller.asking  # the caller's ASKING applies to all of the script's commands
        self.written = False  # a command that writes has been called
        self.full = full  # memory was exhausted when the script began
        self.used_before = -1  # used memory before the script first added data; -1 until measured
        self.logged = 0  # bytes of the script's writes and messages that are buffered until it ends
        self.targets = TO_ALL  # where the script's changes are propagated (redis.set_repl)
        # The first key that the script declared or accessed. It determines the script's slot.
        self.first_key: bytes | None = None
        self.stop = b""  # if set, the script must end with this error


class Confinement(Protocol):
    """The limits of a script that runs as a step of a transaction, and can be undone."""

    def admit(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether the script may make a call. If not, the script is ended."""

    def has_time(self) -> bool:
        """Return whether the script may keep running. It cannot be suspended."""


class Runner:
    """Runs one script at a time, for EVAL and FCALL.

    A script is atomic. After ``FIRST_SLICE_NS`` it is suspended periodically, so that the server
    can answer with BUSY or accept SCRIPT KILL, but no other client's command touches the data in
    between. Its commands run as ``client``, with the caller's user and database, and its writes are
    propagated as one unit.
    """

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.run: ScriptRun | None = None  # the running or suspended script
        # The internal client that executes the commands that scripts call.
        self.client = Session(engine, 0, engine.keyspace.databases[0])
        self.client.socket.address = b"?:0"
        self.client.in_exec = True
        # Each kills a script (False) or function (True) that runs elsewhere on this node's keys,
        # and returns whether there was one.
        self.remote_kills: list[Callable[[bool], bool]] = []
        self.confinement: Confinement | None = None
        self.memory_limit = 0  # the bytes that Lua may use while a script runs
        self.growth_limit = 0  # the bytes that a script may add to the data or the log; 0: no limit
        self._pause_ns = 0  # when the running script must next yield to the server
        # The method is bound once here, rather than for each script.
        self._handler: Callable[[], Reply] = self._execute

    # Running a script.

    def announce(self, caller: Session, argv: list[bytes]) -> None:
        """Show a request to MONITOR before the commands that its script calls."""
        self.engine.observers.announce(caller, _PLAIN, argv)

    def start(
        self,
        caller: Session,
        argv: list[bytes],
        script: Script,
        key_count: int,
        read_only: bool,
    ) -> Reply:
        """Run a script for the request ``argv`` of ``caller``, and return the script's reply.

        If the script runs long enough to be suspended, the result is NO_REPLY, and the client gets
        the reply later.
        """
        refusal = self._check_script(caller, argv, script, read_only)
        if refusal is not None:
            return self._fail(caller, refusal, False)
        read_only = read_only or bool(script.flags and script.flags & NO_WRITES)
        run = self.run = ScriptRun(script, argv, caller, read_only, self.engine.is_full)
        run.key_count = key_count
        if not caller.in_exec:
            caller.asking = False
            # A router takes a `no-writes` script for a write, and relies on its recorded reply.
            if read_only and caller.stream is None and caller.marks.next == ACCESS_WRITE:
                caller.marks.next = ACCESS_READ
        return self.engine.suspension.run(caller, argv, self._handler)

    def _execute(self) -> Reply:
        engine = self.engine
        run = self.run
        assert run is not None
        keys, arguments = run.argv[3 : 3 + run.key_count], run.argv[3 + run.key_count :]
        caller = run.caller
        client = self.client
        client.db = caller.db
        client.protocol = 2
        client.user = caller.user
        client.modes.read_only = caller.modes.read_only
        client.from_master = caller.from_master
        client.caller = caller
        client.gate = caller.gate & (GATE_READS | GATE_RESTRICTED)
        script = run.script
        machine = script.machine
        began = engine.ended_ns
        self._pause_ns = machine.pause_at = began + FIRST_SLICE_NS
        machine.limit = self.memory_limit
        opens_unit = not engine.propagation.in_unit
        if opens_unit:
            engine.propagation.begin_unit()
            engine.tentative.begin(caller)
        if keys:
            run.first_key = keys[0]
        result: Reply = None
        try:
            result = machine.run(script.number, keys, arguments, script.is_function)
        finally:
            self.run = None
            client.caller = None
            if engine.tentative.has_failed:
                result = DISTRIBUTED
            if opens_unit:
                engine.tentative.end(caller, None)
                engine.propagation.end_unit()
        if machine.used > self.memory_limit // 2:
            script.interpreter.collect()
        # The script's commands have advanced `ended_ns`, from which the engine measures this
        # request. Restore it, so that the script's duration includes the time of its commands.
        engine.ended_ns = began
        reply = result
        if type(result) is tuple:
            reply = self._fail(caller, explain_failure(script, result), result[1])
        if type(reply) is Error and caller.is_proxy and not caller.in_exec:
            if reply is not DISTRIBUTED and (run.written or reply.text.startswith(EXECUTED)):
                return Error(EXECUTED + reply.text)
        return reply

    def _fail(self, caller: Session, text: bytes, is_counted: bool) -> Error:
        """Count a failed script, and return its error."""
        if not is_counted:
            self.engine.statistics.count_error(text)
        assert caller.running is not None
        caller.running.failed += 1
        return Error(text)

    def make_reply(self, kind: bytes, content: Any) -> Reply:
        """Convert a script's typed table, such as ``{err = ...}``, to a reply, and count errors."""
        if kind == b"err":
            self.engine.statistics.count_error(content)
        return make_reply(kind, content)

    def log(self, write: Callable[[str], None], text: str) -> None:
        """Log a ``redis.log`` message by calling ``write``, the log method for its level."""
        write(text)

    def pause(self) -> bytes | None:
        """Suspend the script while the server does other work. Return an error if it must end."""
        run = self.run
        if run is None:
            return b"ERR FUNCTION LOAD timeout"
        engine = self.engine
        machine = run.script.machine
        confinement = self.confinement
        if confinement is not None and not confinement.has_time():
            self.end(DISTRIBUTED.text)
        if not run.stop:
            engine.suspension.pause()
            engine.ended_ns = engine.clock.monotonic_ns()
            self._pause_ns = machine.pause_at = engine.ended_ns + SLICE_NS
        if run.stop:
            machine.pause_at = 0  # stop before the next command
        return run.stop or None

    # Checks before a script.

    def _check_script(
        self, caller: Session, argv: list[bytes], script: Script, read_only: bool
    ) -> bytes | None:
        """Return the error for a script that cannot run now, or None.

        The engine's guards have already considered the script's flags. But in a transaction, the
        script may have been loaded or replaced since then.
        """
        engine = self.engine
        check = script.check
        if engine.guards.is_active and not caller.from_master:
            if engine.is_full and check.flags & DENYOOM:
                return NOT_ALLOWED_OOM
            refusal = engine.guards.ask(STAGE_SYNC, STAGE_REPLICA, caller, check, argv)
            if refusal is not None:
                return _text(refusal)
        flags = script.flags
        if flags is None:
            return None
        if flags & NO_CLUSTER and self.engine.cluster is not None and not serves_router(caller):
            return NOT_ON_CLUSTER
        if read_only and not flags & NO_WRITES:
            return b"ERR Can not execute a script with write flag using *_ro command."
        return None

    # Commands that scripts call.

    def find_command(self, argv: list[Any]) -> Command | Value:
        """Return the command that a script calls, or an error table for the script.

        The Lua values in ``argv`` are converted to strings in place.
        """
        if self.run is None:
            return {b"err": b"ERR redis.call/pcall can only be called inside a script invocation"}
        if not argv:
            return {b"err": b"ERR Please specify at least one argument for this redis lib call"}
        if not make_request(argv):
            return {b"err": b"ERR Lua redis lib command arguments must be strings or integers"}
        table = self.engine.table
        command: Command | Error | None = table.lookup.get(argv[0])
        if type(command) is not Command or command.subcommands is not None:
            command = table.find(argv)
        if type(command) is not Command:
            return self._reject(None, b"ERR Unknown Redis command called from script")
        if not command.accepts(len(argv)):
            return self._reject(
                command, b"ERR Wrong number of args calling Redis command from script"
            )
        return command

    def may_call(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether the user of the running script may execute a request."""
        client = self.client
        return not client.gate or client.user.check(command, argv, client.db.index) is None

    def call(self, argv: list[Any]) -> Value:
        """Execute a command for ``redis.call`` and ``redis.pcall``."""
        engine = self.engine
        run = self.run
        command = self.find_command(argv)
        if type(command) is not Command:
            return command
        assert run is not None
        flags = command.flags
        client = self.client
        if flags & NOSCRIPT:
            return self._reject(command, b"ERR This Redis command is not allowed from script")
        if engine.guards.is_active and not flags & STALE and self._is_stale(argv):
            return self._reject(command, b"ERR Can not execute the command on a stale replica")
        if client.gate & GATE_RESTRICTED:
            denial = check_rights(client, command, argv, b"lua")
            if denial is not None:
                text = denial.explain(client.user.name)
                return self._reject(command, b"ERR ACL failure in script: " + text)
        if run.read_only and flags & (WRITE | MAY_REPLICATE):
            return self._reject(
                command, b"ERR Write commands are not allowed from read-only scripts."
            )
        if engine.guards.is_active:
            problem = self._check_command(run, command, argv)
            if problem is not None:
                return make_error(problem) if run.stop else self._reject(command, problem)
        if flags & WRITE:
            run.written = True
        if run.targets == TO_ALL:
            reply = engine.call(client, command, argv)
        else:
            since = engine.propagation.unit_size
            reply = engine.call(client, command, argv)
            targets = (0 if run.targets & TO_FILE else REPLICAS_ONLY) | (
                0 if run.targets & TO_REPLICAS else FILE_ONLY
            )
            engine.propagation.redirect_unit(since, targets)
        if engine.ended_ns > self._pause_ns:
            self.pause()
        kind = type(reply)
        if kind is int:
            return reply
        if kind is bytes:
            if len(reply) > engine.meter.large_reply - MAX_HEADER_BYTES:
                engine.meter.report_nested(client, command, argv, reply)
            return reply
        if kind is not Status and reply is not None:
            size = estimate_size(reply)
            if size > self.memory_limit or reply is OVERSIZED:
                return self._reject(None, refusals.REPLY_TOO_LARGE_FOR_SCRIPT)
            if size > engine.meter.large_reply:
                engine.meter.report_nested(client, command, argv, reply)
        return make_value(reply, client.protocol)

    def _is_stale(self, argv: list[bytes]) -> bool:
        """Return whether this is a stale replica, which runs only commands flagged STALE."""
        guards = self.engine.guards
        return guards.ask(STAGE_REPLICA, STAGE_REPLICA, self.client, _PLAIN, argv) is not None

    def _reject(self, command: Command | None, text: bytes) -> Value:
        if command is not None:
            command.rejected += 1
        self.engine.statistics.count_error(text)
        return make_error(text)

    def _check_command(self, run: ScriptRun, command: Command, argv: list[bytes]) -> bytes | None:
        """Return why a command cannot run now, or None.

        A script that has written must not be stopped halfway by conditions such as a full disk. So
        after its first write, only cluster routing and ``growth_limit`` can reject its commands.
        """
        engine = self.engine
        client = self.client
        if not run.written:
            first = STAGE_SYNC if command.flags & WRITE else STAGE_REPLICA
            refusal = engine.guards.ask(first, STAGE_REPLICA, client, command, argv)
            if refusal is not None:
                return _text(refusal)
            if run.full and command.flags & DENYOOM and not client.from_master:
                if not run.script.flags or not run.script.flags & ALLOW_OOM:
                    return OOM
        if self.growth_limit and command.flags & (DENYOOM | MAY_REPLICATE):
            if self._exceeds_growth_limit(run, command, argv):
                return OOM
        cluster = engine.cluster
        if cluster is None:
            return None
        if command.spec.group == "cluster" and serves_router(run.caller):
            return CLUSTER_DISABLED
        return self._check_keys(run, cluster, command, argv)

    def _check_keys(
        self, run: ScriptRun, cluster: ClusterView, command: Command, argv: list[bytes]
    ) -> bytes | None:
        """Return why this node of a cluster cannot serve a command's keys, or None."""
        engine = self.engine
        client = self.client
        client.asking = run.asking
        if run.asking and engine.tentative.is_open:
            # The source node of a migrating slot has redirected the script here because the
            # script's declared keys have moved. Undeclared keys may still be on the source, so
            # ASKING applies only to the declared keys.
            client.asking = client.db is run.caller.db and _uses_declared_keys(run, command, argv)
        refusal = engine.guards.ask(STAGE_ROUTE, STAGE_ROUTE, client, command, argv)
        if engine.tentative.is_open:
            is_served = refusal is None and not engine.tentative.has_failed
            if is_served and self.confinement is not None:
                is_served = self.confinement.admit(command, argv)
            if is_served and not needs_other_shards(cluster, command, argv):
                return None
            engine.tentative.has_failed = True
            self.end(DISTRIBUTED.text)
            return DISTRIBUTED.text
        if refusal is not None:
            text = _text(refusal)
            for beginning, replacement in REROUTED:
                if text.startswith(beginning):
                    return adapt_cluster_error(run.caller, replacement)
            return adapt_cluster_error(run.caller, NOT_LOCAL)
        flags = run.script.flags
        if flags is not None and not flags & ALLOW_CROSS_SLOT and not run.caller.is_proxy:
            try:
                positions = command.key_positions(argv)
            except ValueError:
                return None  # the handler reports the error
            for position in positions:
                key, first_key = argv[position], run.first_key
                if first_key is None:
                    run.first_key = key
                elif key != first_key and cluster.find_slot(key) != cluster.find_slot(first_key):
                    return CROSS_SLOT
        return None

    def _exceeds_growth_limit(self, run: ScriptRun, command: Command, argv: list[bytes]) -> bool:
        """Account for a request that may allocate. Return whether the script is over its limit.

        The limit is needed because nothing is evicted while a script runs, and the script's changes
        are buffered for the command log until its end. Messages that it publishes to its own client
        are buffered until then, too.
        """
        engine = self.engine
        if self.client.is_replaying or (run.script.flags or 0) & ALLOW_OOM:
            return False
        used = engine.keyspace.used_memory
        if run.used_before < 0:
            run.used_before = used
        if max(used - run.used_before, run.logged) > self.growth_limit:
            return True
        is_message = command.flags & MAY_REPLICATE and run.caller.gate & GATE_SUBSCRIBED
        if is_message or engine.command_log.readers:
            for word in argv:
                run.logged += WORD_BYTES + len(word)
        return False

    # Ending a script.

    def kill(self, is_function: bool) -> Reply:
        """End the running script for SCRIPT KILL or FUNCTION KILL. Return an error, or None."""
        run = self.run
        if run is None:
            if any(kill(is_function) for kill in self.remote_kills):
                return None
            return Error(b"NOTBUSY No scripts in execution right now.")
        if run.written:
            return Error(
                b"UNKILLABLE Sorry the script already executed write commands against the dataset. "
                b"You can either wait the script termination or kill the server in a hard way "
                b"using the SHUTDOWN NOSAVE command."
            )
        if run.script.is_function != is_function:
            return describe_busy(run.script.is_function)
        self.end(describe_kill(is_function))
        return None

    def end(self, text: bytes) -> None:
        """End the running or suspended script with an error."""
        run = self.run
        assert run is not None
        run.stop = text
        run.script.machine.pause_at = 0


def _uses_declared_keys(run: ScriptRun, command: Command, argv: list[bytes]) -> bool:
    """Return whether a script has declared all keys of a request."""
    declared = run.argv[3 : 3 + run.key_count]
    try:
        return all(argv[at] in declared for at in command.key_positions(argv))
    except ValueError:
        return True  # the command's handler will reject the malformed request


def explain_failure(script: Script, failure: Failure) -> bytes:
    """Return the text of a failed script's error."""
    text, _, source, line = failure
    text += b" script: " + script.name
    return text if source is None else text + b", on %b:%d." % (source, line)


def describe_kill(is_function: bool) -> bytes:
    """Return the text of a killed script's error."""
    return b"ERR Script killed by user with %b KILL." % (b"FUNCTION" if is_function else b"SCRIPT")


def describe_busy(is_function: bool) -> Error:
    """Return the reply to other clients while a script is busy."""
    kind = b"FUNCTION" if is_function else b"SCRIPT"
    return Error(
        b"BUSY Redis is busy running a script. You can only call %b KILL or SHUTDOWN NOSAVE." % kind
    )


def _text(refusal: Reply) -> bytes:
    assert type(refusal) is Error, refusal
    return refusal.text
