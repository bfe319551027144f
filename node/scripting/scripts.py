"""The EVAL family of commands, SCRIPT, and the task that resumes long-running scripts.

Behaviour follows Redis's eval.c. Scripts from SCRIPT LOAD stay cached until SCRIPT FLUSH. Of the
scripts from EVAL, the most recently used :data:`MAX_EVAL_SCRIPTS` are kept, as in Redis 7.4.
"""

# Compiled by mypyc.
from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.arguments import help_reply, script_key_count
from sentrio.node.engine.command import Group, KeySpec
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.proxies import DISTRIBUTED, note_refusal
from sentrio.node.engine.session import Session
from sentrio.node.lua.conversion import CompileError
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.protocol.resp import OK, Error, Reply, ReplyError
from sentrio.node.scripting.api import TARGETS, Api
from sentrio.node.scripting.flags import parse_script_shebang
from sentrio.node.scripting.runner import Runner, Script, describe_busy
from sentrio.node.server.server import ShutdownRequest, ShutdownTooEarly
from sentrio.node.system.usage import total_memory

if TYPE_CHECKING:
    from sentrio.node.lua.interpreter import Interpreter
    from sentrio.node.server.server import Server

GROUP: Final = Group("scripting")
GROUP.container(
    "script",
    traits="setting",
    since="2.6.0",
    summary="Groups the commands that manage Lua scripts.",
)

MAX_EVAL_SCRIPTS: Final = 500
# How long a sentinel's requests wait for a running script. After that, all but PING get BUSY.
MAX_SENTINEL_WAIT_MS: Final = 200

# A script may always use this much memory, in bytes.
MIN_MEMORY_LIMIT_BYTES: Final = 32 * 1024 * 1024

NO_SCRIPT: Final = b"NOSCRIPT No matching script. Please use EVAL."

WRITE_FLAGS: Final = "noscript stale skip_monitor may_replicate no_mandatory_keys"
READ_FLAGS: Final = "noscript stale skip_monitor readonly no_mandatory_keys"
UNKNOWN_USE: Final = "Only the script knows what it does with its keys, so they count as "
CHANGED_KEYS: Final = KeySpec(
    "RW access update", index=2, keynum=0, first=1, notes=UNKNOWN_USE + "RW and UPDATE"
)
READ_KEYS: Final = KeySpec(
    "RO access", index=2, keynum=0, first=1, notes=UNKNOWN_USE + "RO and ACCESS"
)
COMPLEXITY: Final = "That of the script's code and of the commands that it calls"

HELP: Final = (
    "DEBUG NO",
    "    Do nothing: there is no debugger.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return for each digest whether the script is in the cache.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all scripts from the cache.",
    "KILL",
    "    End the running script, if it has not written yet.",
    "LOAD <script>",
    "    Compile a script into the cache, and return its digest.",
    "SHOW <sha1>",
    "    Return the text of a script in the cache.",
)


class Scripts(Component):
    """The scripts that EVAL and SCRIPT LOAD have compiled."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._loop = server.loop
        self._config = server.config
        self._log = server.log
        self.runner = Runner(self.engine)
        self.interpreter: Interpreter | None = None  # created with the first script
        # The scripts and their texts, by SHA1 in lower case.
        self.scripts: dict[bytes, Script] = {}
        self.texts: dict[bytes, bytes] = {}
        self._by_text: dict[bytes, Script] = {}  # saves computing the SHA1 for each EVAL
        self._evaluated: dict[bytes, None] = {}  # scripts from EVAL, in LRU order
        self.evicted = 0  # the number of scripts evicted from `_evaluated`
        self._suspended = trio.Event()
        self.engine.suspension.on_suspend.append(self._on_suspend)
        server.shutdown_checks.append(self._check_shutdown)
        server.config.on_change(("maxmemory",), self._configure)
        self._configure()

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    # Long-running scripts.

    async def run(self) -> None:
        """Continue suspended scripts, while the server does other work in between."""
        suspension = self.engine.suspension
        try:
            while True:
                await self._suspended.wait()
                self._suspended = trio.Event()
                self._loop.urgent.add(self)
                while suspension.is_active:
                    await trio.lowlevel.checkpoint()
                    self._check_busy_threshold()
                    suspension.resume()
                self._loop.urgent.discard(self)
        finally:
            self._abandon()

    def _on_suspend(self) -> None:
        """Wake the task that resumes the script that has just been suspended."""
        run = self.runner.run
        if run is not None:
            self.engine.suspension.refusal = describe_busy(run.script.is_function)
        self._suspended.set()

    def _configure(self) -> None:
        """Limit the memory of scripts to `maxmemory`, or else to a quarter of the host's memory."""
        maxmemory = min(self._config.integer("maxmemory"), MAX_INTEGER)
        self.runner.memory_limit = max(maxmemory or total_memory() // 4, MIN_MEMORY_LIMIT_BYTES)
        self.engine.output_limits.script_reply = self.runner.memory_limit
        self.runner.growth_limit = self.runner.memory_limit if maxmemory else 0

    def _check_shutdown(self, request: ShutdownRequest) -> None:
        """Delay a shutdown until the suspended script ends, so as not to save half of its changes.

        A script that has changed nothing is ended at once. SHUTDOWN NOSAVE is not delayed. Raises
        ShutdownTooEarly.
        """
        suspension = self.engine.suspension
        if suspension.is_active and request.save is not False:
            if self.runner.run is not None and not self.runner.run.written:
                self.runner.end(refusals.SERVER_EXITS)
            ended = trio.Event()
            suspension.defer_if_active(ended.set)
            raise ShutdownTooEarly(ended)

    def _check_busy_threshold(self) -> None:
        """Refuse requests, instead of letting them wait, if the script takes too long."""
        engine = self.engine
        suspension = engine.suspension
        run = self.runner.run
        if run is None or suspension.is_refusing:
            return
        elapsed_ms = (engine.clock.monotonic_ns() - suspension.began_ns) // 1_000_000
        if elapsed_ms >= MAX_SENTINEL_WAIT_MS and not suspension.is_refusing_sentinels:
            suspension.is_refusing_sentinels = True
            engine.blocking.resume_postponed()
        threshold = self._config.integer("busy-reply-threshold")
        if threshold == 0 or elapsed_ms < threshold:  # a threshold of 0 disables BUSY replies
            return
        suspension.is_refusing = True
        kind = "FUNCTION" if run.script.is_function else "SCRIPT"
        self._log.warning(
            f"Slow script detected: still in execution after {elapsed_ms} milliseconds. You can "
            f"try killing the script using the {kind} KILL command. Script name is: "
            f"{run.script.name.decode(errors='replace')}."
        )
        engine.blocking.resume_postponed()

    def _abandon(self) -> None:
        """End the suspended script at exit. Its changes reach neither the AOF nor the replicas."""
        suspension = self.engine.suspension
        if suspension.is_active:
            self.engine.command_log.readers = []
            suspension.drop_deferred()
            while suspension.is_active:
                if self.runner.run is not None:
                    self.runner.end(refusals.SERVER_EXITS)
                suspension.resume()

    # The script cache.

    def find(self, text: bytes) -> Script:
        """Return the script with this source, compiling it if it is new. Raises ReplyError."""
        known = self._by_text.get(text)
        digest = hashlib.sha1(text).hexdigest().encode() if known is None else known.name
        script = known or self.scripts.get(digest)
        if script is None:
            script = self._compile(text, digest)
            self._evaluated[digest] = None
            if len(self._evaluated) > MAX_EVAL_SCRIPTS:
                self._remove(next(iter(self._evaluated)))
                self.evicted += 1
        elif digest in self._evaluated:
            del self._evaluated[digest]
            self._evaluated[digest] = None
        return script

    def clear(self) -> None:
        """Remove all scripts."""
        self.interpreter = None
        self.scripts = {}
        self.texts = {}
        self._by_text = {}
        self._evaluated = {}

    def find_source(self, word: bytes, is_digest: bool) -> bytes:
        """Return a script's source, given its source or its SHA1 digest. Raises ReplyError.

        A script that is given as source is added to the cache.
        """
        if not is_digest:
            self.find(word)
            return word
        digest = word.lower()
        if digest not in self.scripts:
            raise ReplyError(NO_SCRIPT)
        return self.texts[digest]

    def _compile(self, text: bytes, digest: bytes) -> Script:
        flags, body = parse_script_shebang(text)
        if self.interpreter is None:
            api = Api(self.runner)
            self.interpreter = api.make_interpreter(
                api.script_functions | api.eval_functions, dict(TARGETS)
            )
        try:
            number = self.interpreter.compile(body, b"@user_script")
        except CompileError as error:
            raise ReplyError(b"ERR Error compiling script (new function): " + error.text) from None
        script = self.scripts[digest] = Script(self.interpreter, number, digest, flags)
        self.texts[digest] = text
        self._by_text[text] = script
        return script

    def _remove(self, digest: bytes) -> None:
        script = self.scripts.pop(digest)
        script.interpreter.forget(script.number)
        del self._by_text[self.texts.pop(digest)]
        del self._evaluated[digest]

    # Commands.

    def _refuse_missing(self, ctx: Session) -> Reply:
        """Raise NOSCRIPT, or tell the requesting router to look for the script on other nodes."""
        if self.engine.tentative.is_open:
            self.engine.tentative.has_failed = True
        elif ctx.is_proxy and not ctx.in_exec and self.engine.cluster is not None:
            note_refusal(ctx, DISTRIBUTED)
            return DISTRIBUTED
        raise ReplyError(NO_SCRIPT)

    def _run(self, ctx: Session, argv: list[bytes], *, by_digest: bool, read_only: bool) -> Reply:
        self.runner.announce(ctx, argv)
        if by_digest and len(argv[1]) != 40:
            raise ReplyError(NO_SCRIPT)
        count = script_key_count(argv)
        if by_digest:
            script = self.scripts.get(argv[1]) or self.scripts.get(argv[1].lower())
            if script is None:
                return self._refuse_missing(ctx)
        else:
            script = self.find(argv[1])
        return self.runner.start(ctx, argv, script, count, read_only)

    @GROUP.command(
        "eval",
        -3,
        WRITE_FLAGS,
        keys=[CHANGED_KEYS],
        traits="runs_text",
        since="2.6.0",
        complexity=COMPLEXITY,
        summary="Runs the Lua script that the request contains.",
        syntax="script numkeys [key [key ...]] [arg [arg ...]]",
    )
    def eval(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Run a script."""
        return self._run(ctx, argv, by_digest=False, read_only=False)

    @GROUP.command(
        "evalsha",
        -3,
        WRITE_FLAGS,
        keys=[CHANGED_KEYS],
        traits="runs_digest",
        since="2.6.0",
        complexity=COMPLEXITY,
        summary="Runs a cached Lua script, given its SHA-1 digest.",
        syntax="sha1 numkeys [key [key ...]] [arg [arg ...]]",
    )
    def evalsha(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Run a script that is in the cache."""
        return self._run(ctx, argv, by_digest=True, read_only=False)

    @GROUP.command(
        "eval_ro",
        -3,
        READ_FLAGS,
        keys=[READ_KEYS],
        traits="runs_text",
        since="7.0.0",
        complexity=COMPLEXITY,
        summary="Like EVAL, but the script may not write.",
        syntax="script numkeys [key [key ...]] [arg [arg ...]]",
    )
    def eval_ro(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Run a script that must not write."""
        return self._run(ctx, argv, by_digest=False, read_only=True)

    @GROUP.command(
        "evalsha_ro",
        -3,
        READ_FLAGS,
        keys=[READ_KEYS],
        traits="runs_digest",
        since="7.0.0",
        complexity=COMPLEXITY,
        summary="Like EVALSHA, but the script may not write.",
        syntax="sha1 numkeys [key [key ...]] [arg [arg ...]]",
    )
    def evalsha_ro(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Run a script that is in the cache and must not write."""
        return self._run(ctx, argv, by_digest=True, read_only=True)

    @GROUP.command(
        "script|load",
        3,
        "noscript stale",
        traits="loads_script harmless",
        since="2.6.0",
        complexity="O(N) for N bytes of code",
        summary="Compiles and caches a Lua script without running it, and returns its digest.",
        syntax="script",
        tips=("request_policy:all_nodes", "response_policy:all_succeeded"),
    )
    def load(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Compile a script, and return its SHA1 digest."""
        digest = self.find(argv[2]).name
        self._evaluated.pop(digest, None)  # never evict the script; it stays until SCRIPT FLUSH
        return digest

    @GROUP.command(
        "script|exists",
        -3,
        "noscript",
        across_shards="live_masters",
        merge="agg_max",  # one master suffices, since a router copies scripts to the others
        since="2.6.0",
        complexity="O(N) for N digests",
        summary="Tells for each digest whether its script is cached.",
        syntax="sha1 [sha1 ...]",
        tips=("request_policy:all_shards", "response_policy:agg_logical_and"),
    )
    def exists(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return 1 for each script that is in the cache, and 0 for others."""
        return [int(digest.lower() in self.scripts) for digest in argv[2:]]

    @GROUP.command(
        "script|flush",
        -2,
        "noscript",
        traits="peer harmless",
        since="2.6.0",
        complexity="O(N) for N cached scripts",
        summary="Forgets every cached script.",
        syntax="[ASYNC | SYNC]@6.2.0",
        history=[("6.2.0", "New options `ASYNC` and `SYNC`.")],
        tips=("request_policy:all_nodes", "response_policy:all_succeeded"),
    )
    def flush(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Remove all scripts."""
        if len(argv) > 3 or (len(argv) == 3 and argv[2].lower() not in (b"sync", b"async")):
            raise ReplyError(b"ERR SCRIPT FLUSH only support SYNC|ASYNC option")
        self.clear()
        return OK

    @GROUP.command(
        "script|kill",
        2,
        "noscript allow_busy",
        across_shards="live_masters",
        traits="urgent",
        since="2.6.0",
        complexity="O(1)",
        summary="Stops the running script, unless it has written.",
        tips=("request_policy:all_shards", "response_policy:one_succeeded"),
    )
    def kill(self, ctx: Session, argv: list[bytes]) -> Reply:
        """End the running script, unless it has written."""
        return self.runner.kill(False) or OK

    @GROUP.command(
        "script|show",
        3,
        "noscript",
        across_shards="live_masters",
        merge="one_succeeded",
        since="8.0.0",
        complexity="O(1).",
        summary="Returns the code of a cached script.",
        syntax="sha1",
    )
    def show(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the text of a script, as Valkey does."""
        return self.find_source(argv[2], True)

    @GROUP.command(
        "script|debug",
        3,
        "noscript",
        traits="single_node",
        since="3.2.0",
        complexity="O(1)",
        summary="Accepts only the mode NO, since Sentrio has no debugger for scripts.",
        syntax="<YES | SYNC | NO>",
    )
    def debug(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Accept SCRIPT DEBUG NO, and refuse the other modes, because there is no debugger."""
        mode = argv[2].lower()
        if mode == b"no":
            return OK
        if mode not in (b"yes", b"sync"):
            raise ReplyError(b"ERR Use SCRIPT DEBUG YES/SYNC/NO")
        return Error(refusals.NO_SCRIPT_DEBUGGER)

    @GROUP.command(
        "script|help",
        2,
        "loading stale",
        since="5.0.0",
        complexity="O(1)",
        summary="Lists the subcommands of SCRIPT.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("script", HELP)
