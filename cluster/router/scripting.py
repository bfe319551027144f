"""Executes scripts whose keys are in several slots (EVAL, EVALSHA and their read-only forms).

No node can run such a script. So the router runs it, and sends each command that it calls to the
owner of the key. Only one of these scripts runs at a time, but other clients see the data between
its commands. Scripts whose keys are in one slot run in its owner, and are atomic.

The script runs in a greenlet, which is left while a node executes a command.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import greenlet
import trio

from sentrio.cluster.mode.routing import CROSS_SLOT
from sentrio.cluster.router.blocking import may_block
from sentrio.cluster.router.broadcasting import Broadcasting
from sentrio.cluster.router.cursors import SCANS, ScanStep
from sentrio.cluster.router.guard import MULTI_SLOT, NO_SLOT, Client, RouterGuard
from sentrio.cluster.router.merging import Merge, Parts, take_first
from sentrio.cluster.router.splitting import Splitting
from sentrio.cluster.router.transactions import is_connection_command
from sentrio.cluster.router.upstream import Callback, Identity
from sentrio.node.engine.command import MAY_REPLICATE, NOSCRIPT, READONLY, WRITE, Command
from sentrio.node.lua.conversion import CompileError, Value, make_error, make_value
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import (
    NO_REPLY,
    OK,
    Encoded,
    Error,
    Reply,
    ReplyError,
    Status,
    encode,
)
from sentrio.node.scripting.api import TARGETS, Api
from sentrio.node.scripting.flags import NO_WRITES, parse_script_shebang
from sentrio.node.scripting.runner import Runner, Script, ScriptRun, explain_failure
from sentrio.node.scripting.scripts import MIN_MEMORY_LIMIT_BYTES, NO_SCRIPT

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.lua.interpreter import Interpreter

# How long Lua runs before the router does other work.
TIME_SLICE_NS: Final = 5_000_000
# Limits of the script cache for EVALSHA. Evicted scripts may be fetched from a node.
MAX_CACHED_SCRIPTS: Final = 1000
MAX_CACHED_SCRIPT_BYTES: Final = 32 * 1024 * 1024
KILLED: Final = b"ERR Script killed by user with SCRIPT KILL."
STATUS: Final = 43  # +
BY_DIGEST: Final = (b"evalsha", b"evalsha_ro")
ABANDONED: Final = b"ERR The client does not wait for the script any more."


class RemoteRunner(Runner):
    """Runs scripts whose commands are executed by nodes."""

    def __init__(
        self,
        guard: RouterGuard,
        splitting: Splitting,
        broadcasting: Broadcasting,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        """``start`` begins a task."""
        super().__init__(guard.dispatcher.engine)
        self.memory_limit = MIN_MEMORY_LIMIT_BYTES
        self._guard = guard
        self._splitting = splitting
        self._broadcasting = broadcasting
        self._start = start
        self._interpreter: Interpreter | None = None  # created with the first script
        self._scripts: dict[bytes, Script] = {}  # by digest
        self._texts: dict[bytes, bytes] = {}
        self._text_size = 0  # of all texts
        self._waiting: deque[tuple[Client, Wait]] = deque()  # the first one is running
        # Greenlets: the one that runs scripts, and the one that runs the server.
        self._worker: Any = None
        self._main: Any = None
        for name in (b"eval", b"eval_ro", *BY_DIGEST):
            splitting.cross_slot_handlers[name] = self.accept
        broadcasting.reply_filters |= {
            b"script|load": self.load,
            b"script|flush": self.flush,
            b"script|kill": self.interrupt,
        }

    # Reply filters. A successful reply from the nodes shows that the user is permitted.

    def load(self, argv: list[bytes], wire: bytes) -> bytes:
        """Remember a script that all nodes have got (SCRIPT LOAD)."""
        if wire[0] != ERROR:
            self._cache_text(argv[2])
        return wire

    def flush(self, argv: list[bytes], wire: bytes) -> bytes:
        """Forget all texts, as the nodes have (SCRIPT FLUSH)."""
        if wire[0] != ERROR:
            self._texts = {}
            self._text_size = 0
        return wire

    def interrupt(self, argv: list[bytes], wire: bytes) -> bytes:
        """End the router's script if no node runs one (SCRIPT KILL).

        Unlike on a node, this is allowed after writes, since the script is not atomic anyway.
        """
        if self.run is None or not wire.startswith(b"-NOTBUSY"):
            return wire
        client, wait = self._waiting[0]
        if self._is_wanted(client, wait):
            self.engine.blocking.end(wait, Error(KILLED))
        return OK.wire

    def accept(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Run a script as soon as all others have ended."""
        if client.count:
            return self._guard.wait_for_replies(client, command, argv)
        self._waiting.append((client, self._guard.block(client, command, argv)))
        if len(self._waiting) == 1:
            self._run_next()
        return NO_REPLY

    # Running.

    def _run_next(self) -> None:
        self._worker = greenlet.greenlet(self._work)
        self._switch(None)

    def _switch(self, reply: bytes | None) -> None:
        """Go on with the script until it waits or ends."""
        self._main = greenlet.getcurrent()
        self._worker.switch(reply)

    def _work(self, _: None) -> None:
        """Run all scripts that wait."""
        while self._waiting:
            client, wait = self._waiting[0]
            if self._is_wanted(client, wait):
                try:
                    reply = self._run_script(client, wait)
                except ReplyError as error:
                    reply = Error(error.text)
                except Exception as bug:
                    reply = self.engine.report_bug(wait.command, bug)
                if client.session.blocked is wait:
                    self.engine.blocking.end(wait, reply)
            self._waiting.popleft()

    def _is_wanted(self, client: Client, wait: Wait) -> bool:
        return client.session.blocked is wait

    def _run_script(self, client: Client, wait: Wait) -> Reply:
        argv = wait.argv
        self.client.protocol = 2
        # The nodes know whether the user may run scripts.
        by_digest = wait.command.name in BY_DIGEST
        question = [argv[0], b"" if by_digest else b"return 1", b"0"]
        refusal = self._ask(question, NO_SLOT, True)
        if refusal[0] == ERROR and not refusal.startswith(b"-NOSCRIPT"):
            return Encoded(refusal)
        text = self._find_text(argv[1].lower()) if by_digest else self._cache_text(argv[1])
        if text is None:
            return Error(NO_SCRIPT)
        try:
            script = self._compile(text)
        except CompileError as error:
            return Error(b"ERR Error compiling script (new function): " + error.text)
        count = int(argv[2])
        read_only = bool(wait.command.flags & READONLY or (script.flags or 0) & NO_WRITES)
        self.run = ScriptRun(script, argv, client.session, read_only, False)
        machine = script.interpreter.machine
        machine.limit = self.memory_limit
        machine.pause_at = self.engine.clock.monotonic_ns() + TIME_SLICE_NS
        try:
            result = machine.run(script.number, argv[3 : 3 + count], argv[3 + count :], False)
        finally:
            self.run = None
        if machine.used > self.memory_limit // 2:
            script.interpreter.collect()
        return Error(explain_failure(script, result)) if type(result) is tuple else result

    def pause(self) -> bytes | None:
        """Yield to the server after a time slice. Return an error if the script must stop."""
        client, wait = self._waiting[0]
        self._start(self._continue)
        self._main.switch()
        if self.run is not None:
            pause_at = self.engine.clock.monotonic_ns() + TIME_SLICE_NS
            self.run.script.interpreter.machine.pause_at = pause_at
        return None if self._is_wanted(client, wait) else ABANDONED

    async def _continue(self) -> None:
        await trio.lowlevel.checkpoint()
        self._switch(None)
        self._guard.dispatcher.flush()  # no batch of the hub is running, which would do it

    # The scripts.

    def _cache_text(self, text: bytes) -> bytes:
        """Keep a text for EVALSHA, and return it."""
        digest = hashlib.sha1(text).hexdigest().encode()
        if digest not in self._texts:
            self._texts[digest] = text
            self._text_size += len(text)
        while len(self._texts) > MAX_CACHED_SCRIPTS or self._text_size > MAX_CACHED_SCRIPT_BYTES:
            self._text_size -= len(self._texts.pop(next(iter(self._texts))))
        return text

    def _find_text(self, digest: bytes) -> bytes | None:
        """Return a script's source from the cache, or from a node by SCRIPT SHOW."""
        text = self._texts.get(digest)
        if text is None:
            wire = self._ask([b"SCRIPT", b"SHOW", digest], NO_SLOT, True)
            found = make_value(Encoded(wire), 2)
            if wire[0] != ERROR and type(found) is bytes:
                text = self._cache_text(found)
        return text

    def _compile(self, text: bytes) -> Script:
        """Return the compiled script. Raises CompileError."""
        digest = hashlib.sha1(text).hexdigest().encode()
        script = self._scripts.get(digest)
        if script is not None:
            return script
        flags, body = parse_script_shebang(text)
        if self._interpreter is None or len(self._scripts) > MAX_CACHED_SCRIPTS:
            api = Api(self)
            functions = api.script_functions | api.eval_functions
            self._interpreter = api.make_interpreter(functions, dict(TARGETS))
            self._scripts = {}
        number = self._interpreter.compile(body, b"@user_script")
        script = self._scripts[digest] = Script(self._interpreter, number, digest, flags)
        return script

    # Commands that scripts call.

    def call(self, argv: list[Any]) -> Value:
        """Let the owner of the keys execute a command of the running script."""
        run = self.run
        assert run is not None
        if not argv or None in argv:
            return {b"err": b"ERR Lua redis lib command arguments must be strings or integers"}
        command = self.engine.table.find(argv)
        if type(command) is not Command:
            return make_error(b"ERR Unknown Redis command called from script")
        if not command.accepts(len(argv)):
            return make_error(b"ERR Wrong number of args calling Redis command from script")
        if command.flags & NOSCRIPT or is_connection_command(command) or may_block(command, argv):
            return make_error(b"ERR This Redis command is not allowed from script")
        if run.read_only and command.flags & (WRITE | MAY_REPLICATE):
            return make_error(b"ERR Write commands are not allowed from read-only scripts.")
        client, wait = self._waiting[0]
        if not self._is_wanted(client, wait):
            run.script.interpreter.machine.pause_at = 0  # not one more command
            return make_error(ABANDONED)
        wire = self._execute_remotely(command, argv)
        run.script.interpreter.machine.pause_at = self.engine.clock.monotonic_ns() + TIME_SLICE_NS
        reply = Status(wire[1:-2]) if wire[0] == STATUS else Encoded(wire)
        return make_value(reply, self.client.protocol)

    def _execute_remotely(self, command: Command, argv: list[bytes]) -> bytes:
        if command.name in SCANS:
            step = ScanStep(self._guard.dispatcher, command, argv)
            wire = step.rewrite_reply(self._ask(step.argv, step.slot, True))
            if step.needs_refresh:
                self._refresh()
            return step.confirm(wire)
        is_retryable = bool(command.flags & READONLY)
        slot = self._guard.find_slot(command, argv)
        parts: Parts = []
        merge: Merge = take_first
        if slot == MULTI_SLOT:
            divided = self._splitting.split_by_slot(command, argv)
            if divided is None:
                return encode(CROSS_SLOT, 2)
            parts, merge = divided
        elif self._broadcasting.is_broadcast(command):
            if not self._guard.dispatcher.is_topology_fresh:
                self._refresh()
            parts, merge = self._broadcasting.fan_out(command, argv)
        if not parts:
            return self._ask(argv, slot, is_retryable)
        replies = [self._ask(words, where, is_retryable) for where, words in parts]
        return next((reply for reply in replies if reply[0] == ERROR), None) or merge(replies)

    def _ask(self, argv: list[bytes], slot: int, is_retryable: bool) -> bytes:
        """Return the encoded reply of a slot's owner, or with NO_SLOT of any node.

        The server does other work meanwhile.
        """
        client = self._waiting[0][0]
        dispatcher = self._guard.dispatcher
        database = client.session.db.index
        identity = Identity(client.user, client.password, self.client.protocol, database)
        request = dispatcher.make(argv, client.home_slot if slot == NO_SLOT else slot, is_retryable)
        request.any_node = slot == NO_SLOT
        replies: list[bytes] = []
        request.receiver = Callback(partial(self._take, replies))
        dispatcher.send(dispatcher.find_pool(identity), request)
        while not replies:
            self._main.switch()
        return replies[0]

    def _refresh(self) -> None:
        """Wait until the nodes have been asked who owns the slots."""
        ends: list[bytes] = []
        self._guard.dispatcher.refresh(partial(self._take, ends, b""))
        while not ends:
            self._main.switch()

    def _take(self, replies: list[bytes], wire: bytes) -> None:
        replies.append(wire)
        # A request that fails at once is answered before the script waits.
        if greenlet.getcurrent() is not self._worker:
            self._switch(None)
