"""Plans for scripts and functions. The router runs the Lua, and plans each command it calls.

Keys that a script has not declared are locked when it first uses them. If a script has to be
restarted, none of its effects have become visible. As in Redis, a script that fails keeps its
earlier writes.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.encoded import read_items, read_number, read_text
from sentrio.cluster.router.planning.broadcasts import Broadcasts
from sentrio.cluster.router.planning.planner import (
    Planner,
    find_accesses,
    find_positions,
    lock_keys,
)
from sentrio.cluster.router.planning.script_runner import (
    CHECK_RIGHTS,
    DENIED,
    EXECUTE,
    ScriptCall,
    ScriptRunner,
    make_digest,
)
from sentrio.cluster.router.planning.script_watch import ScriptWatch
from sentrio.cluster.router.planning.speculation import CallSite, SiteKey, Speculation
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.transactions.protocol.coordinator import AttemptFailed
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.protocol.messages import ADMIT, CHECK, PERMIT, SCRIPT, StepRefused
from sentrio.cluster.transactions.protocol.shortcuts import DELEGATION, SPECULATION, ShortcutFailed
from sentrio.cluster.transactions.protocol.steps import (
    GRACE_FACTOR,
    Execution,
    Plan,
    Round,
    ScriptState,
    Step,
    pause,
    reply_with,
)
from sentrio.node.engine.arguments import script_key_count
from sentrio.node.engine.command import MODULE, PUBSUB, READONLY, WRITE, Command
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import traits
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import ReplyError, encode_error
from sentrio.node.protocol.slots import key_slot
from sentrio.node.scripting.flags import ALLOW_OOM, NO_WRITES
from sentrio.node.scripting.runner import ScriptRun, describe_kill

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

DIGEST_BYTES: Final = 40
MAX_RUNNING: Final = 64  # the limit for concurrent scripts; each needs an interpreter
MAX_IDLE_RUNNERS: Final = 16
# Once a script has this many commands that were not sent to the nodes yet, it waits for the real
# replies instead of continuing with predicted ones.
MAX_UNSENT_STEPS: Final = 256
# The limit for the keys that a sampled script adds to the statistics of key patterns.
MAX_SAMPLED_BYTES: Final = 1024 * 1024
# The difference between the random seeds of consecutive scripts in one MULTI. Seeds that are close
# together would produce similar numbers.
SEED_STEP: Final = 0x1E37_79B9
# The limits of the router's cache of script texts, which serves EVALSHA when a master lacks a
# script.
MAX_CACHED_SCRIPTS: Final = 1_000
MAX_CACHED_SCRIPT_BYTES: Final = 32 * 1024 * 1024
# Once a script has used a shard other than that of its declared keys, the router runs the script
# itself. After this many runs in a row that stay on one shard, the script is sent to a node again.
# A wrong choice costs time, but changes no result.
LOCAL_RUNS: Final = 8
MAX_REMEMBERED: Final = 10_000  # the limit for the scripts in each table about earlier runs
# One of Lua's own functions, such as table.sort, cannot be paused, and the router sends no
# heartbeats meanwhile. After a stall of this length, the script's next run asks the shards for a
# grace period.
MIN_STALL_MS: Final = 500
# The default COUNT for a script's SCAN after its first page. Each page takes a round trip, during
# which the shard is locked.
SCAN_COUNT: Final = b"500"
LUA: Final = b"lua"  # the context of a script's denials in ACL LOG
OUT_OF_MEMORY: Final = b"-OOM "
# Errors with which a node refuses a script's first write.
WRITE_REFUSALS: Final = (OUT_OF_MEMORY, b"-MISCONF ", b"-NOREPLICAS ")
NOT_READ_ONLY: Final = b"ERR Can not execute a script with write flag using *_ro command."


class ScriptPlans:
    """Makes the plans for scripts, and owns the ``planner`` for all commands.

    ``on_call`` has the listeners for MONITOR. For each command that a script calls, they get the
    script's session, the database and the arguments.
    """

    def __init__(self, dispatcher: Dispatcher, broadcasts: Broadcasts) -> None:
        self.planner = Planner(dispatcher, broadcasts, self.plan)
        self.on_call: list[Callable[[Session, int, list[bytes]], None]] = []
        self._dispatcher = dispatcher
        self._engine = dispatcher.engine
        # For each script (`identify_script`), how many more runs in a row must stay on one shard
        # before the router lets a node run the script again.
        self._missing_runs: dict[int, int] = {}
        self._stalls_ms: dict[int, int] = {}  # for the scripts whose last run stalled the router
        # Lua's memory limit, for the requests that a node has accepted: by node, user and script.
        self._accepted: dict[tuple[object, bytes, int], int] = {}
        self._idle: list[ScriptRunner] = []
        self._running: dict[ScriptRunner, ScriptState] = {}  # oldest first
        self._sites: dict[SiteKey, CallSite] = {}
        self._texts: dict[bytes, bytes] = {}  # script texts by their SHA1 digest
        self._known_texts: set[bytes] = set()
        self._text_bytes = 0

    # The cache of script texts.

    def remember(self, text: bytes) -> None:
        """Cache a script for EVALSHA. A node must have allowed the client to run or load it."""
        if self.knows(text):
            return
        self._texts[make_digest(text)] = text
        self._known_texts.add(text)
        self._text_bytes += len(text)
        while len(self._texts) > MAX_CACHED_SCRIPTS or self._text_bytes > MAX_CACHED_SCRIPT_BYTES:
            oldest = self._texts.pop(next(iter(self._texts)))
            self._known_texts.remove(oldest)
            self._text_bytes -= len(oldest)

    def knows(self, text: bytes) -> bool:
        """Return whether a script's text is in the cache."""
        return text in self._known_texts

    def recall(self, digest: bytes) -> bytes:
        """Return the cached script with this SHA1 digest, or b""."""
        return self._texts.get(digest.lower(), b"")

    def forget_all(self) -> None:
        """Empty the cache of scripts (SCRIPT FLUSH)."""
        self._texts = {}
        self._known_texts = set()
        self._text_bytes = 0
        self._accepted = {}

    def reset_libraries(self) -> None:
        """Discard the variables of function libraries, as a node does when it reloads them."""
        self._idle = []

    def kill(self, is_function: bool) -> bool:
        """Kill the script or function that has run longest. Return whether one was running.

        Other running scripts are spared, as they are most likely ordinary requests about to finish.
        """
        for runner, state in self._running.items():
            run = runner.run
            if run is not None and run.script.is_function == is_function and not state.stop:
                state.stop = describe_kill(is_function)
                runner.end(state.stop)
                return True
        return False

    # Choosing whether a node or the router runs a script.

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

    def _note_stall(self, argv: list[bytes], stall_ms: int) -> None:
        if stall_ms >= MIN_STALL_MS:
            if len(self._stalls_ms) >= MAX_REMEMBERED:
                self._stalls_ms = {}
            self._stalls_ms[hash(argv[1])] = stall_ms

    # Planning and running scripts.

    def plan(self, execution: Execution, command: Command, argv: list[bytes]) -> Plan:
        """Return the plan of EVAL, FCALL or one of their relatives."""
        state = execution.script_state
        if state.stop:
            # The script was killed during an earlier attempt, in a batch with other requests. The
            # batch is being retried, but this script must not run again.
            raise StepRefused(encode_error(state.stop))
        positions = lock_keys(execution, command, argv)
        slot = key_slot(argv[positions[0]]) if positions else execution.find_any_slot()
        if execution.used_keys is not None:
            # The declared keys count as used, because they decide which node gets the script.
            execution.used_keys += [argv[at] for at in positions]
        if state.is_local and execution.shortcuts & DELEGATION:
            step = execution.make(SCRIPT, argv, slot)
            step.is_write = True  # even EVAL_RO may delete an expired key
            step.only_expires = command.flags & READONLY != 0
            for at in positions:
                execution.lock(key_lock(argv[at]), True)
            execution.defer(step)
            return lambda: step.reply
        is_function = command.traits & traits.RUNS_FUNCTION != 0
        # Functions do not speculate, because a replay would change their library's variables twice.
        # Nor does any script during MONITOR, which must show only real calls.
        speculates = execution.shortcuts & SPECULATION and not is_function and not self.on_call
        try:
            if not is_function and (
                len(argv[1]) == DIGEST_BYTES or command.traits & traits.RUNS_TEXT
            ):
                script_key_count(argv)  # a bad numkeys is reported before errors about the script
            head = argv[: 3 + len(positions)]
            confirm = self._check_later(execution, command, head, slot) if speculates else None
            source = yield from self._find_source(execution, command, head, slot)
            count = script_key_count(argv, b"ERR Bad number of keys provided")
        except ReplyError as error:
            return reply_with(encode_error(error.text))
        if not execution.is_shared:
            # Run the earlier commands of the MULTI first. Otherwise the script would mistake an ACL
            # denial of one of them for a denial of its own call.
            yield from execution.run_awaited()
        if len(self._running) >= MAX_RUNNING:
            raise AttemptFailed(False)
        runner = self._idle.pop() if self._idle else ScriptRunner(self._engine)
        self._running[runner] = state
        runner.seed = (state.seed + state.begun * SEED_STEP) & 0x7FFF_FFFF
        runner.longest_ns = 0
        state.begun += 1
        state.keys = head[3:]
        stall_ms = self._stalls_ms.get(hash(argv[1]), 0)
        execution.grace_ms = max(execution.grace_ms, GRACE_FACTOR * stall_ms)
        context = execution.context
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
            run.key_count = count
            speculation = None
            if speculates:
                speculation = Speculation(
                    self._sites, script.name, context.user, source[1], confirm
                )
                runner.hold_lines(True)
            slots = yield from self._serve(execution, runner, run, speculation)
            self._stalls_ms.pop(hash(argv[1]), 0)
            owners = self._dispatcher.slots.owners
            home = owners[slot if positions else execution.home_slot]
            if all(owners[key_slot(argv[at])] is home for at in positions):
                is_local = all(each >= 0 and owners[each] is home for each in slots)
                self._note_run(argv, is_local or self._dispatcher.slots.has_one_shard)
            return reply_with(runner.result)
        except ReplyError as error:
            return reply_with(encode_error(error.text))
        finally:
            execution.context = context
            runner.abandon()
            runner.hold_lines(False)
            self._note_stall(argv, runner.longest_ns // 1_000_000)
            del self._running[runner]
            if len(self._idle) < MAX_IDLE_RUNNERS:
                self._idle.append(runner)

    def _check_later(
        self, execution: Execution, command: Command, argv: list[bytes], slot: int
    ) -> Callable[[], bool] | None:
        """Defer the check of a request that the node has accepted before, to save a round trip.

        Return a function that tells whether the node has accepted it again, or None if no check
        was deferred.
        """
        if (command.name, argv[1]) in execution.sources:
            return None
        limit = self._accepted.get(self._identify_check(execution, argv, slot))
        text = argv[1] if command.traits & traits.RUNS_TEXT else self.recall(argv[1])
        if limit is None or not self.knows(text):
            return None
        execution.sources[command.name, argv[1]] = text, limit
        check = execution.make(CHECK, argv, slot)
        execution.defer(check, False)
        return lambda: check.reply.endswith(b"\n:%d\r\n" % limit)

    def _identify_check(
        self, execution: Execution, argv: list[bytes], slot: int
    ) -> tuple[object, bytes, int]:
        return self._dispatcher.slots.owners[slot], execution.context.user, hash(argv[1])

    def _find_source(
        self, execution: Execution, command: Command, argv: list[bytes], slot: int
    ) -> Generator[Round, None, tuple[bytes, int]]:
        """Return a script's text and memory limit, asking a node once per script and batch.

        Raises ReplyError if the node refuses the script.
        """
        name, sources = (command.name, argv[1]), execution.sources
        if name in sources and sources[name] is None:
            yield from execution.run([])  # another plan has asked, so await its reply
        source = sources.setdefault(name, None)
        if source is None:
            request = self._identify_check(execution, argv, slot)
            self._accepted.pop(request, 0)
            source = sources[name] = yield from self._check(execution, command, argv, slot)
            if len(self._accepted) >= MAX_REMEMBERED:
                self._accepted = {}
            self._accepted[request] = source[1]
        return source

    def _check(
        self, execution: Execution, command: Command, argv: list[bytes], slot: int
    ) -> Generator[Round, None, tuple[bytes, int]]:
        """Have a node check a script request, and return the text and its memory limit.

        Raises ReplyError if the node refuses the request.
        """
        check = execution.make(CHECK, argv, slot)
        yield from execution.run([check])
        if check.reply.startswith(b"-NOSCRIPT "):
            text = execution.script_state.loaded.get(argv[1].lower()) or self.recall(argv[1])
            text = text or (yield from self._ask_masters(execution, argv))
            if text:
                check = execution.make(CHECK, [b"EVAL", text, b"0"], slot, False)
                yield from execution.run([check])
        if check.reply[0] == ERROR:
            raise ReplyError(check.reply[1:-2])
        text, limit = read_items(check.reply)
        text = read_text(text)
        if not command.traits & traits.RUNS_FUNCTION:
            self.remember(text)
        return text, read_number(limit)

    def _ask_masters(
        self, execution: Execution, argv: list[bytes]
    ) -> Generator[Round, None, bytes]:
        """Ask all live masters for the script that EVALSHA names. Return its text, or b""."""
        checks = [
            execution.make(CHECK, [argv[0], argv[1], b"0"], slot)
            for slot, master in self._dispatcher.slots.masters()
            if not (master.is_failed or master.is_lost or master.silent_since_ns)
        ]
        yield from execution.run(checks)
        found = [check.reply for check in checks if check.reply[0] != ERROR]
        return read_text(read_items(found[0])[0]) if found else b""

    def _serve(
        self,
        execution: Execution,
        runner: ScriptRunner,
        run: ScriptRun,
        speculation: Speculation | None,
    ) -> Generator[Round, None, set[int]]:
        """Execute a script's calls until it ends, and return the slots that they used.

        The result contains -1 if a call concerned all keys.
        """
        slots: set[int] = set()
        sampled_bytes = 0
        protocol = execution.context.protocol
        watch = ScriptWatch(execution, runner, run, hash(run.argv[1]) in self._stalls_ms)
        if watch.is_due():
            yield from watch.check()
        runner.begin(run, protocol)
        call = runner.resume(b"")
        while True:
            if speculation is not None:
                # Stop speculating if the script has used up a time slice, since a wrong prediction
                # may have sent it into a loop, or if it has paused for its log lines.
                is_last = call is None and runner.run is not None
                if is_last or not _may_run_ahead(call) or speculation.is_due():
                    call = yield from _verify(
                        execution, runner, run, call, speculation, watch, protocol
                    )
                    if is_last or call is None or speculation.is_exhausted():
                        speculation = None
                        runner.release_lines()
            if runner.run is None:
                yield from watch.end()
                return slots
            reply = b""
            if call is None:
                yield pause()
            else:
                positions = self._begin_call(execution, runner, call, slots)
                if execution.used_keys is not None:
                    for at in positions:
                        sampled_bytes += len(call[1][at]) + 1
                    if sampled_bytes > MAX_SAMPLED_BYTES:
                        execution.used_keys = None
                if speculation is None:
                    reply = yield from self._call(execution, call, positions)
                else:
                    reply = yield from self._call_ahead(execution, call, positions, speculation)
                    if runner.end_slice():
                        yield pause()
            if watch.is_due():
                yield from watch.check()
            call = runner.resume(reply)

    def _begin_call(
        self, execution: Execution, runner: ScriptRunner, call: ScriptCall, slots: set[int]
    ) -> list[int]:
        """Prepare a call, add its slots to ``slots``, and return the positions of its keys."""
        command, argv, action = call
        old = execution.context
        if action == EXECUTE:
            for notify in self.on_call:
                notify(runner.client, old.db, argv)
        protocol = runner.client.protocol
        if old.protocol != protocol or old.origin != LUA:
            execution.context = old.replace(old.db, protocol, LUA)
        positions = find_positions(command, argv)
        for at in positions:
            slots.add(key_slot(argv[at]))
        if command.traits & traits.ALL_KEYS:
            slots.add(-1)
        return positions

    def _call_ahead(
        self, execution: Execution, call: ScriptCall, positions: list[int], speculation: Speculation
    ) -> Generator[Round, None, bytes]:
        """Plan a script's call, and return its predicted reply, or else wait for the real one.

        Raises ShortcutFailed if a node refuses a step while predictions are in use.
        """
        command, argv, action = call
        recorded = speculation.begin_call(
            command.name, argv, action == EXECUTE, execution.context.protocol
        )
        reply = recorded.site.predict()
        if not _may_run_ahead(call) or not (reply or speculation.has_predictions()):
            reply = yield from self._call(execution, call, positions)
            speculation.end_call(recorded, reply, None)
            return reply
        if len(positions) != 1 and _is_first_write(execution, command):
            # A script's first write must be refused if a shard accepts no writes (OOM, MISCONF).
            # Ask the shards explicitly, since the command's plan may find nothing to write, and
            # would then get no refusal.
            for step in _make_admissions(execution, command, argv):
                execution.defer(step)
        try:
            finish = yield from self.planner.plan(execution, command, argv)
            if reply and len(execution.deferred) < MAX_UNSENT_STEPS and speculation.may_defer():
                execution.stop_awaiting()
                speculation.end_call(recorded, reply, finish)
            else:
                yield from execution.run_awaited()
                reply = finish()
                speculation.end_call(recorded, reply, None)
        except StepRefused:
            # Only a run without predictions shows which call has failed.
            raise ShortcutFailed(SPECULATION) from None
        if command.flags & WRITE:
            execution.context = execution.context.allow_oom()
        return reply

    def _call(
        self, execution: Execution, call: ScriptCall, positions: list[int]
    ) -> Generator[Round, None, bytes]:
        """Execute a script's call, and return the real reply.

        If a node refuses the call (an ACL denial or OOM, for example), that error is returned as
        the reply, provided that the script can continue after it. Otherwise StepRefused is raised.
        """
        command, argv, action = call
        if action != EXECUTE:
            context = LUA if action == CHECK_RIGHTS else b""
            permit = execution.make(PERMIT, [context, *argv], execution.find_any_slot())
            yield from execution.run([permit])
            return permit.reply
        if execution.deferred and _is_first_write(execution, command) and not execution.is_shared:
            # Run the deferred steps of earlier calls first, so that a later refusal can only
            # concern this call.
            yield from execution.run_deferred()
        is_alone = len(positions) == 1 and not execution.deferred
        try:
            reply = yield from self._execute(execution, command, argv, positions)
        except StepRefused as refusal:
            reply = refusal.wire
            if _is_first_write(execution, command):
                is_clean = reply.startswith(WRITE_REFUSALS)
            else:
                # The refusal may concern only a part of this command, or an earlier command.
                is_clean = is_alone and reply.startswith(OUT_OF_MEMORY)
            if execution.is_shared or not (is_clean or reply.startswith(DENIED)):
                raise
            return reply
        if command.flags & WRITE:
            execution.context = execution.context.allow_oom()
        return reply

    def _execute(
        self, execution: Execution, command: Command, argv: list[bytes], positions: list[int]
    ) -> Generator[Round, None, bytes]:
        """Return the reply to a script's command, whose keys are at ``positions``."""
        foreseen = b""
        if command.strategy is Strategy.SCAN and argv[1] != b"0":
            argv = [*argv[:2], b"COUNT", SCAN_COUNT, *argv[2:]]  # a later COUNT overrides this one
        if _may_take_several_steps(command, argv, positions):
            foreseen = yield from _check_call(execution, command, argv, positions)
            if command.strategy is Strategy.FLUSH and foreseen[0] == ERROR:
                return foreseen
        first = len(execution.deferred)
        finish = yield from self.planner.plan(execution, command, argv)
        if command.strategy is Strategy.FLUSH:
            for step in execution.deferred[first:]:
                # FLUSHALL and FLUSHDB run only at the commit, so give the script the reply that
                # `_check_call` has returned.
                step.is_awaited = False
                step.reply = foreseen
        yield from execution.run_awaited()
        return finish()


def _may_take_several_steps(command: Command, argv: list[bytes], positions: list[int]) -> bool:
    """Return whether a node may refuse a part of a call after another part has been executed."""
    if len(positions) == 1 or command.flags & PUBSUB or command.traits & traits.READS_CLOCK:
        return False
    if command.strategy is Strategy.SCAN:
        return False
    if command.flags & MODULE or command.strategy in (Strategy.SORT, Strategy.MIGRATE):
        return True
    return len({key_slot(argv[at]) for at in positions}) != 1


def _is_first_write(execution: Execution, command: Command) -> bool:
    """Return whether a call is the script's first write, which OOM or disk errors may refuse."""
    return command.flags & WRITE != 0 and not execution.context.allows_oom


def _make_admissions(execution: Execution, command: Command, argv: list[bytes]) -> list[Step]:
    """Return steps that ask each shard of a script's first write whether it accepts writes."""
    slots = [key_slot(argv[at]) for at, is_changed in find_accesses(command, argv) if is_changed]
    shards = {execution.group(slot): slot for slot in slots or [execution.find_any_slot()]}
    name = command.name.split(b"|")
    return [execution.make(ADMIT, name, slot, False) for slot in shards.values()]


def _check_call(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Generator[Round, None, bytes]:
    """Check a script's call that may take several steps at the shards.

    Raises StepRefused if a node refuses the call. Return the reply that the call would get if there
    were no data. The script may continue after a refusal, so the refusal must come before any of
    the call's steps has run.
    """
    slot = key_slot(argv[positions[0]]) if positions else execution.find_any_slot()
    check = execution.make(CHECK, argv, slot)
    if not _is_first_write(execution, command):
        yield from execution.run([check])
        return check.reply
    wire = b""
    try:
        yield from execution.run([check, *_make_admissions(execution, command, argv)])
    except StepRefused as refusal:
        wire = refusal.wire
    if wire.startswith(WRITE_REFUSALS):
        yield from execution.run([check])  # an ACL denial at another shard takes priority
    if wire:
        raise StepRefused(wire)
    execution.context = execution.context.allow_oom()
    return check.reply


def _may_run_ahead(call: ScriptCall | None) -> bool:
    """Return whether a call may be made while earlier predictions are still unverified.

    The predictions are the replies that the script was given for its earlier calls. Commands with
    keys and PUBLISH may run ahead, because they affect only their keys or their message.
    """
    if call is None:
        return False
    command, _, action = call
    return action == EXECUTE and (
        len(command.spec.keys) > 0 or command.traits & traits.PUBLISHES != 0
    )


def _verify(
    execution: Execution,
    runner: ScriptRunner,
    run: ScriptRun,
    call: ScriptCall | None,
    speculation: Speculation,
    watch: ScriptWatch,
    protocol: int,
) -> Generator[Round, None, ScriptCall | None]:
    """Compare a script's predicted replies with the real ones, and rerun it if any differs.

    Raises ShortcutFailed if the second run makes different calls. ``call`` is the call that the
    script is waiting on, or None. Return the call that it is waiting on after the verification.
    """
    if not speculation.has_predictions():
        return call
    execution.is_ending = runner.run is None
    try:
        yield from execution.run_deferred()
    except StepRefused:
        raise ShortcutFailed(SPECULATION) from None
    finally:
        execution.is_ending = False
    if watch.is_due():
        yield from watch.check()
    if not speculation.compare():
        return call
    had_ended = runner.run is None
    runner.abandon()
    run.stop = b""
    runner.hold_lines(True)
    runner.begin(run, protocol)
    call = runner.resume(b"")
    for at, recorded in enumerate(speculation.calls):
        if call is not None and runner.end_slice():
            yield pause()
            if watch.is_due():
                yield from watch.check()
        while call is None and runner.run is not None and not runner.holds_too_much():
            yield pause()
            if watch.is_due():
                yield from watch.check()
            call = runner.resume(b"")
        if call is None or not recorded.matches(
            call[1], call[2] == EXECUTE, runner.client.protocol
        ):
            speculation.blame(at)
            raise ShortcutFailed(SPECULATION)
        call = runner.resume(recorded.reply)
    if had_ended and call is not None:
        # The first run had ended here, but the replay makes further calls. The attempt remains
        # valid, but penalize the mispredicted call site to avoid such replays.
        speculation.blame(len(speculation.calls))
    return call


def identify_script(argv: list[bytes]) -> int:
    """Return a hash of the script and of whether the request's first key has a hash tag.

    The same script may stay on one shard with hash tags, and need several shards without them.
    """
    return hash(argv[1]) ^ (len(argv) > 3 and b"{" in argv[3])
