"""Runs Lua in the router, as a coroutine that stops at each call of a command."""

# Compiled by mypyc with -O2.
from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import greenlet

from sentrio.cluster.router.planning.planner import is_setting
from sentrio.node.engine.command import (
    MAY_REPLICATE,
    NOSCRIPT,
    TOUCHES_ARBITRARY_KEYS,
    WRITE,
    Command,
)
from sentrio.node.engine.meter import OVERSIZED, is_oversized
from sentrio.node.engine.proxies import CLUSTER_DISABLED
from sentrio.node.engine.strategy import Strategy
from sentrio.node.lua.conversion import CompileError, Value, make_error, make_value
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.resp import Encoded, Error, ReplyError, Status, encode, encode_error
from sentrio.node.scripting.api import TARGETS, Api
from sentrio.node.scripting.flags import parse_script_shebang
from sentrio.node.scripting.libraries import LibraryCompiler
from sentrio.node.scripting.runner import Runner, Script, ScriptRun, explain_failure
from sentrio.node.scripting.scripts import MIN_MEMORY_LIMIT_BYTES

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.lua.interpreter import Interpreter

TIME_SLICE_NS: Final = 5_000_000  # how long Lua runs before the router does other work
MAX_COMPILED: Final = 1_000  # the limit for the compiled scripts and functions in one runner
# The limit for the log lines that are buffered while a script runs on predicted replies, and so may
# have to run again. Beyond the limit, its replies are no longer predicted.
MAX_HELD_BYTES: Final = 64 * 1024
HELD_LINE_BYTES: Final = 200  # what a buffered line takes besides its text
STATUS: Final = 43  # "+", the first byte of a status reply
INTEGER: Final = 58  # ":", the first byte of an integer reply
BULK: Final = 36  # "$", the first byte of a bulk string
MINUS: Final = 45
DENIED: Final = b"-NOPERM "

# The actions that a script can request for a command.
EXECUTE: Final = 0
# The command will fail anyway. Only check the ACL, because a denial takes priority and is logged.
CHECK_RIGHTS: Final = 1
QUERY_RIGHTS: Final = 2  # only ask whether the ACL allows it, for `redis.acl_check_cmd`

ScriptCall = tuple[Command, list[bytes], int]
"""A script's call: the command, its arguments, and the action (EXECUTE, CHECK_RIGHTS or
QUERY_RIGHTS).
"""


class ScriptRunner(Runner):
    """Runs one script at a time in a greenlet, which is suspended whenever it needs a reply.

    After :meth:`hold_lines`, the script's log lines are buffered, so that they are not logged twice
    if the script is run again after a wrong prediction (:mod:`.speculation`). ``seed`` seeds
    ``math.random``. Without a seed, all runners would draw the same numbers.
    """

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        self.memory_limit = MIN_MEMORY_LIMIT_BYTES
        self.seed = 0
        self.longest_ns = 0  # the longest time for which Lua has run without a pause
        self.result = b""  # the encoded reply of the last script
        self._held_lines: list[tuple[Callable[[str], None], str]] | None = None
        self._held_bytes = 0
        self._interpreter: Interpreter | None = None
        self._libraries = LibraryCompiler(self)
        # The key is (source text, function name). The name is empty for an EVAL script.
        self._compiled: dict[tuple[bytes, bytes], Script] = {}
        self._worker: Any = None
        self._busy_ns = 0  # the script's computing time since `end_slice` last returned True

    def compile(self, text: bytes, function: bytes) -> Script:
        """Compile a script, or a library's ``function``, with caching. Raises ReplyError."""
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
        script = self._compiled[text, b""] = Script(
            self._interpreter, number, make_digest(text), flags
        )
        return script

    def begin(self, run: ScriptRun, protocol: int) -> None:
        """Get ready to run a script, which :meth:`resume` starts."""

        def work(_: bytes) -> None:
            script, argv, count = run.script, run.argv, run.key_count
            machine = script.machine
            machine.limit = self.memory_limit
            try:
                script.interpreter.seed(self.seed)
                keys, arguments = argv[3 : 3 + count], argv[3 + count :]
                reply = machine.run(script.number, keys, arguments, script.is_function)
            finally:
                self.run = None
            if machine.used > self.memory_limit // 2:
                script.interpreter.collect()
            if type(reply) is tuple:
                reply = Error(explain_failure(script, reply))
            if is_oversized(reply, protocol, self.engine.output_limits.find_link_limit()):
                reply = OVERSIZED  # as if a node had run the script
            self.result = encode(reply, protocol)

        self.run = run
        self.client.protocol = 2
        self._busy_ns = 0
        self._worker = greenlet.greenlet(work)

    def resume(self, reply: bytes) -> ScriptCall | None:
        """Continue the script with the reply to its last command, and return its next command.

        Return None if the script has paused after its time slice, or has ended. It has ended if
        ``run`` is None.
        """
        run = self.run
        assert run is not None
        clock = self.engine.clock
        began_ns = clock.monotonic_ns()
        if not run.stop:
            run.script.machine.pause_at = began_ns + TIME_SLICE_NS
        self._worker.parent = greenlet.getcurrent()
        call: ScriptCall | None = self._worker.switch(reply)
        spent_ns = clock.monotonic_ns() - began_ns
        self._busy_ns += spent_ns
        self.longest_ns = max(self.longest_ns, spent_ns)
        return call

    def end_slice(self) -> bool:
        """Return True, and start a new time slice, if the script has used up its current one.

        The script's computing time is summed over its calls.
        """
        if self._busy_ns < TIME_SLICE_NS:
            return False
        self._busy_ns = 0
        return True

    def abandon(self) -> None:
        """End the script, if it is still running."""
        while self.run is not None:
            self.end(refusals.SCRIPT_ABORTED)
            self.resume(encode_error(refusals.SCRIPT_ABORTED))

    def hold_lines(self, is_holding: bool) -> None:
        """Discard the buffered log lines, and choose whether to buffer the next ones."""
        self._held_lines = [] if is_holding else None
        self._held_bytes = 0

    def holds_too_much(self) -> bool:
        """Return whether the script has paused because its buffered log lines are too large."""
        return self._held_bytes > MAX_HELD_BYTES

    def release_lines(self) -> None:
        """Write the script's buffered log lines to the log, and stop buffering them."""
        lines = self._held_lines
        self.hold_lines(False)
        for write, text in lines or ():
            write(text)

    # Callbacks from Lua, which run in the greenlet.

    def log(self, write: Callable[[str], None], text: str) -> None:
        if self._held_lines is None:
            write(text)
            return
        self._held_lines.append((write, text))
        self._held_bytes += HELD_LINE_BYTES + len(text)
        if self.holds_too_much():
            self.pause()

    def pause(self) -> bytes | None:
        run = self.run
        if run is None:
            return super().pause()
        if not run.stop:
            self._worker.parent.switch(None)
        return run.stop or None

    def may_call(self, command: Command, argv: list[bytes]) -> bool:
        return not self._worker.parent.switch((command, argv, QUERY_RIGHTS)).startswith(DENIED)

    def call(self, argv: list[Any]) -> Value:
        run = self.run
        command = self.find_command(argv)
        if type(command) is not Command:
            return command
        assert run is not None
        if run.stop:
            return make_error(run.stop)
        if command.traits & traits.CLUSTER_ONLY:
            return make_error(CLUSTER_DISABLED)
        if command.flags & NOSCRIPT:
            return make_error(b"ERR This Redis command is not allowed from script")
        problem = _find_problem(run, command)
        action = CHECK_RIGHTS if problem else EXECUTE
        wire: bytes = self._worker.parent.switch((command, argv, action))
        if wire[0] == INTEGER:
            return int(wire[1:-2])
        if wire[0] == BULK and wire[1] != MINUS:
            return wire[wire.find(b"\n") + 1 : -2]
        if wire.startswith(DENIED):
            return make_error(b"ERR ACL failure in script: " + wire[len(DENIED) : -2])
        if problem:
            return make_error(problem)
        reply = Status(wire[1:-2]) if wire[0] == STATUS else Encoded(wire)
        return make_value(reply, self.client.protocol)


def _find_problem(run: ScriptRun, command: Command) -> bytes:
    """Return the error for a call that is forbidden whatever the ACL says, or b""."""
    if run.read_only and command.flags & (WRITE | MAY_REPLICATE):
        return b"ERR Write commands are not allowed from read-only scripts."
    if command.traits & traits.SWAPS_DATABASES:
        return refusals.NO_SWAPDB
    # A write without keys, such as FT.CREATE, cannot be undone. It could run only at the commit,
    # which is too late for the script to get the reply.
    has_keys = len(command.spec.keys) > 0 or command.flags & TOUCHES_ARBITRARY_KEYS != 0
    is_late = command.flags & WRITE != 0 and not has_keys and command.strategy is not Strategy.FLUSH
    return refusals.SETTING_IN_SCRIPT % command.name if is_late or is_setting(command) else b""


def make_digest(text: bytes) -> bytes:
    """Return the SHA1 digest by which EVALSHA names a script."""
    return hashlib.sha1(text).hexdigest().encode()
