"""The plans of scripts and functions: the router runs the Lua, and each call is a further plan.

Keys that a script has not declared are locked when it first uses them. If it has to start again,
nothing that it has done was visible. An error of the script keeps its earlier writes, as in Redis.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, Final

import greenlet

from sentrio.cluster.machine.transactions.coordinator import AttemptFailed
from sentrio.cluster.machine.transactions.messages import CHECK, StepRefused
from sentrio.cluster.machine.transactions.steps import (
    Execution,
    Plan,
    Round,
    StepContext,
    pause,
    reply_with,
)
from sentrio.cluster.router.encoded import read_items, read_number, read_text
from sentrio.cluster.router.planning.broadcasts import Broadcasts
from sentrio.cluster.router.planning.planner import (
    FLUSHES,
    Planner,
    find_positions,
    is_setting,
    lock_keys,
)
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.node.engine.arguments import script_key_count
from sentrio.node.engine.command import MAY_REPLICATE, NOSCRIPT, PUBSUB, READONLY, WRITE, Command
from sentrio.node.lua.conversion import CompileError, Value, make_error, make_value
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import Encoded, Error, ReplyError, Status, encode, encode_error
from sentrio.node.protocol.slots import key_slot
from sentrio.node.scripting.api import TARGETS, Api
from sentrio.node.scripting.flags import ALLOW_OOM, NO_WRITES, parse_script_shebang
from sentrio.node.scripting.libraries import LibraryCompiler
from sentrio.node.scripting.runner import Runner, Script, ScriptRun, explain_failure
from sentrio.node.scripting.scripts import MIN_MEMORY_LIMIT_BYTES
from sentrio.node.scripting.shard_view import ALL_KEYS_COMMANDS

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session
    from sentrio.node.lua.interpreter import Interpreter

TIME_SLICE_NS: Final = 5_000_000  # for which Lua runs before the router does other work
MAX_RUNNING: Final = 64  # scripts at once, each with an interpreter
MAX_IDLE_RUNNERS: Final = 16
MAX_COMPILED: Final = 1_000  # scripts and libraries in one runner
# Limits of the texts for EVALSHA. The nodes have them, too.
MAX_CACHED_SCRIPTS: Final = 1_000
MAX_CACHED_SCRIPT_BYTES: Final = 32 * 1024 * 1024
# After a script has used another shard, it must stay on its own for this many runs before a node
# gets it again. A wrong choice costs time, but changes no result.
LOCAL_RUNS: Final = 8
MAX_REMEMBERED: Final = 10_000  # scripts for which that is counted
STATUS: Final = 43  # +
DENIED: Final = b"-NOPERM "
OUT_OF_MEMORY: Final = b"-OOM "
NOT_READ_ONLY: Final = b"ERR Can not execute a script with write flag using *_ro command."

Call = tuple[Command, list[bytes], bool]
"""A command of a script, and whether to execute it instead of only checking the user's rights."""


class ScriptRunner(Runner):
    """Runs one script at a time in a greenlet, which it leaves whenever it needs a reply."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        self.memory_limit = MIN_MEMORY_LIMIT_BYTES
        self.result = b""  # the encoded reply of the last script
        self._interpreter: Interpreter | None = None
        self._libraries = LibraryCompiler(self)
        self._compiled: dict[tuple[bytes, bytes], Script] = {}  # by text and function, if any
        self._worker: Any = None

    def compile(self, text: bytes, function: bytes) -> Script:
        """Return a script, or the ``function`` of a library. Raises ReplyError."""
        script = self._compiled.get((text, function.lower()))
        if script is not None:
            return script
        if len(self._compiled) > MAX_COMPILED:
            self._interpreter = self._libraries.interpreter = None
            self._compiled = {}
        if function:
            for name, each in self._libraries.compile(text, is_replayed=False).functions.items():
                self._compiled[text, name.lower()] = each
            return self._compiled[text, function.lower()]
        flags, body = parse_script_shebang(text)
        if self._interpreter is None:
            api = Api(self)
            functions = api.script_functions | api.eval_functions
            self._interpreter = api.make_interpreter(functions, dict(TARGETS))
        try:
            number = self._interpreter.compile(body, b"@user_script")
        except CompileError as error:
            raise ReplyError(b"ERR Error compiling script (new function): " + error.text) from None
        script = self._compiled[text, b""] = Script(self._interpreter, number, _digest(text), flags)
        return script

    def begin(self, run: ScriptRun, count: int, protocol: int) -> None:
        """Get ready to run a script with ``count`` keys, which :meth:`resume` starts."""

        def work(_: bytes) -> None:
            script, argv = run.script, run.argv
            machine = script.machine
            machine.limit = self.memory_limit
            try:
                keys, arguments = argv[3 : 3 + count], argv[3 + count :]
                reply = machine.run(script.number, keys, arguments, script.is_function)
            finally:
                self.run = None
            if machine.used > self.memory_limit // 2:
                script.interpreter.collect()
            if type(reply) is tuple:
                reply = Error(explain_failure(script, reply))
            self.result = encode(reply, protocol)

        self.run = run
        self.client.protocol = 2
        self._worker = greenlet.greenlet(work)

    def resume(self, reply: bytes) -> Call | None:
        """Continue with the reply to the last call. Return the next call, or None after a pause.

        The script has ended when ``run`` is None.
        """
        run = self.run
        assert run is not None
        if not run.stop:
            pause_at = self.engine.clock.monotonic_ns() + TIME_SLICE_NS
            run.script.machine.pause_at = pause_at
        self._worker.parent = greenlet.getcurrent()
        call: Call | None = self._worker.switch(reply)
        return call

    def abandon(self) -> None:
        """End the script, if it is still running."""
        while self.run is not None:
            self.end(refusals.SCRIPT_ABORTED)
            self.resume(encode_error(refusals.SCRIPT_ABORTED))

    # In the greenlet.

    def pause(self) -> bytes | None:
        run = self.run
        if run is None:
            return super().pause()
        if not run.stop:
            self._worker.parent.switch(None)
        return run.stop or None

    def may_call(self, command: Command, argv: list[bytes]) -> bool:
        return not self._worker.parent.switch((command, argv, False)).startswith(DENIED)

    def call(self, argv: list[Any]) -> Value:
        run = self.run
        command = self.find_command(argv)
        if type(command) is not Command:
            return command
        assert run is not None
        if run.stop:
            return make_error(run.stop)
        if command.flags & NOSCRIPT:
            return make_error(b"ERR This Redis command is not allowed from script")
        if command.name == b"swapdb":
            return make_error(refusals.NO_SWAPDB)
        if is_setting(command):
            return make_error(refusals.SETTING_IN_SCRIPT % command.name)
        if run.read_only and command.flags & (WRITE | MAY_REPLICATE):
            return make_error(b"ERR Write commands are not allowed from read-only scripts.")
        wire: bytes = self._worker.parent.switch((command, argv, True))
        if wire.startswith(DENIED):
            return make_error(b"ERR ACL failure in script: " + wire[len(DENIED) : -2])
        reply = Status(wire[1:-2]) if wire[0] == STATUS else Encoded(wire)
        return make_value(reply, self.client.protocol)


class ScriptPlans:
    """Makes the plans of scripts, and has the ``planner`` for all commands.

    ``on_call`` gets a script's client, the database and the request of each call (MONITOR).
    """

    def __init__(self, dispatcher: Dispatcher, broadcasts: Broadcasts) -> None:
        self.planner = Planner(dispatcher, broadcasts, self.plan)
        self.on_call: Callable[[Session, int, list[bytes]], None] | None = None
        self._dispatcher = dispatcher
        self._engine = dispatcher.engine
        self._missing_runs: dict[int, int] = {}  # of LOCAL_RUNS, by `identify_script`
        self._idle: list[ScriptRunner] = []
        self._running: dict[ScriptRunner, None] = {}
        self._texts: dict[bytes, bytes] = {}  # by digest
        self._text_bytes = 0

    # The texts of scripts.

    def remember(self, text: bytes) -> None:
        """Keep a text for EVALSHA."""
        digest = _digest(text)
        if digest not in self._texts:
            self._texts[digest] = text
            self._text_bytes += len(text)
        while len(self._texts) > MAX_CACHED_SCRIPTS or self._text_bytes > MAX_CACHED_SCRIPT_BYTES:
            self._text_bytes -= len(self._texts.pop(next(iter(self._texts))))

    def recall(self, digest: bytes) -> bytes:
        """Return the text with this digest, or b""."""
        return self._texts.get(digest.lower(), b"")

    def forget_all(self) -> None:
        """Forget all texts (SCRIPT FLUSH)."""
        self._texts = {}
        self._text_bytes = 0

    def reset_libraries(self) -> None:
        """Discard the variables of libraries, as a node does when it loads them again."""
        self._idle = []

    def kill(self, is_function: bool) -> bool:
        """End all running scripts or functions. Return whether there were any."""
        kind = b"FUNCTION" if is_function else b"SCRIPT"
        found = False
        for runner in self._running:
            if runner.run is not None and runner.run.script.is_function == is_function:
                runner.end(b"ERR Script killed by user with %b KILL." % kind)
                found = True
        return found

    # Where scripts run.

    def has_used_other_shards(self, argv: list[bytes]) -> bool:
        """Return whether a script has recently needed more than the shard of its declared keys."""
        return len(self._missing_runs) > 0 and identify_script(argv) in self._missing_runs

    def _note_run(self, argv: list[bytes], is_local: bool) -> None:
        script = identify_script(argv)
        missing = self._missing_runs.pop(script, 0) - 1 if is_local else LOCAL_RUNS
        if len(self._missing_runs) >= MAX_REMEMBERED:
            self._missing_runs = {}
        if missing > 0:
            self._missing_runs[script] = missing

    # Plans.

    def plan(self, execution: Execution, command: Command, argv: list[bytes]) -> Plan:
        """Return the plan of EVAL, FCALL or one of their relatives."""
        positions = lock_keys(execution, command, argv)
        slot = key_slot(argv[positions[0]]) if positions else execution.find_any_slot()
        is_function = command.name.startswith(b"fcall")
        try:
            source = execution.sources.get((command.name, argv[1]))
            if source is None:
                source = yield from self._check(
                    execution, command, argv[: 3 + len(positions)], slot
                )
                execution.sources[command.name, argv[1]] = source
            if is_function:
                count = script_key_count(argv, b"ERR Bad number of keys provided")
            else:
                count = script_key_count(argv)
        except ReplyError as error:
            return reply_with(encode_error(error.text))
        if not execution.is_shared:
            # The script would take a denial of an earlier command in MULTI for one of its own.
            yield from execution.run_awaited()
        if len(self._running) >= MAX_RUNNING:
            raise AttemptFailed(False)
        runner = self._idle.pop() if self._idle else ScriptRunner(self._engine)
        self._running[runner] = None
        context = execution.context
        execution.is_in_script = True
        try:
            runner.memory_limit = source[1]
            script = runner.compile(source[0], argv[1] if is_function else b"")
            if (script.flags or 0) & ALLOW_OOM:
                execution.context = context.allow_oom()
            is_read_only = bool((script.flags or 0) & NO_WRITES)
            if command.flags & READONLY and script.flags is not None and not is_read_only:
                raise ReplyError(NOT_READ_ONLY)
            is_read_only = is_read_only or bool(command.flags & READONLY)
            run = ScriptRun(script, argv, runner.client, is_read_only, False)
            runner.begin(run, count, context.protocol)
            slots = yield from self._serve(execution, runner, run)
            owners = self._dispatcher.owners
            home = owners[slot if positions else execution.home_slot]
            if all(owners[key_slot(argv[at])] is home for at in positions):
                is_local = all(each >= 0 and owners[each] is home for each in slots)
                self._note_run(argv, is_local or self._dispatcher.has_one_shard)
            return reply_with(runner.result)
        except ReplyError as error:
            return reply_with(encode_error(error.text))
        finally:
            execution.context = context
            execution.is_in_script = False
            runner.abandon()
            del self._running[runner]
            if len(self._idle) < MAX_IDLE_RUNNERS:
                self._idle.append(runner)

    def _check(
        self, execution: Execution, command: Command, argv: list[bytes], slot: int
    ) -> Generator[Round, None, tuple[bytes, int]]:
        """Return the text to run and its memory limit, if a node accepts it. Raises ReplyError."""
        check = execution.make(CHECK, argv, slot)
        yield from execution.run([check])
        if check.reply.startswith(b"-NOSCRIPT ") and self.recall(argv[1]):
            check = execution.make(CHECK, [b"EVAL", self.recall(argv[1]), b"0"], slot, False)
            yield from execution.run([check])
        if check.reply[0] == ERROR:
            raise ReplyError(check.reply[1:-2])
        text, limit = read_items(check.reply)
        text = read_text(text)
        if command.name in (b"eval", b"eval_ro"):
            self.remember(text)
        return text, read_number(limit)

    def _serve(
        self, execution: Execution, runner: ScriptRunner, run: ScriptRun
    ) -> Generator[Round, None, set[int]]:
        """Execute the calls of a script until it ends. Return their slots, with -1 for all."""
        slots: set[int] = set()
        call = runner.resume(b"")
        while runner.run is not None:
            reply = b""
            if call is None:
                yield pause()
            else:
                command, argv, is_executed = call
                old = execution.context
                if self.on_call is not None and is_executed:
                    self.on_call(runner.client, old.db, argv)
                protocol = runner.client.protocol
                if old.protocol != protocol:
                    execution.context = StepContext(
                        old.db, protocol, old.user, old.password, old.allows_oom
                    )
                positions = find_positions(command, argv)
                for at in positions:
                    slots.add(key_slot(argv[at]))
                if command.name in ALL_KEYS_COMMANDS:
                    slots.add(-1)
                # Otherwise a part of this command, or of an earlier one, may be what is refused.
                is_alone = len(positions) == 1 and not execution.deferred
                try:
                    reply = yield from self._call(execution, command, argv, positions, is_executed)
                    if is_executed and command.flags & WRITE:
                        execution.context = execution.context.allow_oom()
                except StepRefused as refusal:
                    reply = refusal.wire
                    is_clean = is_alone and reply.startswith(OUT_OF_MEMORY)
                    if execution.is_shared or not (is_clean or reply.startswith(DENIED)):
                        raise
            if execution.is_abandoned():
                runner.end(refusals.SCRIPT_ABORTED)
            if run.stop:
                raise StepRefused(encode_error(run.stop))
            call = runner.resume(reply)
        return slots

    def _call(
        self,
        execution: Execution,
        command: Command,
        argv: list[bytes],
        positions: list[int],
        is_executed: bool,
    ) -> Generator[Round, None, bytes]:
        """Return the reply to a script's command, whose keys are at ``positions``."""
        foreseen = b""
        if not is_executed or (len(positions) != 1 and not command.flags & PUBSUB):
            # The script may go on after a denial, so no part of the command may have run then.
            slot = key_slot(argv[positions[0]]) if positions else execution.find_any_slot()
            check = execution.make(CHECK, argv, slot)
            yield from execution.run([check])
            foreseen = check.reply
            if not is_executed or (command.name in FLUSHES and foreseen[0] == ERROR):
                return foreseen
        first = len(execution.deferred)
        finish = yield from self.planner.plan(execution, command, argv)
        if command.name in FLUSHES:
            for step in execution.deferred[first:]:
                step.is_awaited = False  # it cannot run before the commit
                step.reply = foreseen
        yield from execution.run_awaited()
        return finish()


def identify_script(argv: list[bytes]) -> int:
    """Tell scripts apart. One script may be local with hash tags, and distributed without."""
    return hash(argv[1]) ^ (len(argv) > 3 and b"{" in argv[3])


def _digest(text: bytes) -> bytes:
    return hashlib.sha1(text).hexdigest().encode()
