"""Takes the clients' requests that need a transaction, and keeps their order in a pipeline."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.transactions.steps import Execution, Plan
from sentrio.cluster.router.call import MULTI_SLOT, NO_SLOT, Call
from sentrio.cluster.router.client import Client, Handlers, PostponedCall
from sentrio.cluster.router.encoded import read_text
from sentrio.cluster.router.execution.coordination import Coordination
from sentrio.cluster.router.planning.keys import find_sort_patterns
from sentrio.cluster.router.planning.planner import FLUSHES, is_script
from sentrio.cluster.router.planning.script_keys import has_hash_tag, may_use_other_keys
from sentrio.cluster.router.planning.scripts import ScriptPlans
from sentrio.cluster.router.sessions.broadcasting import Broadcasting
from sentrio.cluster.router.upstream.request import SCRIPTS
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply

if TYPE_CHECKING:
    from sentrio.node.engine.promises import ReplyBatch

MAX_PIPELINED: Final = 16  # transactions of one client at once. More would meet each other's locks
MAX_VERDICTS: Final = 1_000
MAX_VERDICT_TEXT_BYTES: Final = 64 * 1024  # longer scripts are examined at each EVAL
LIBRARY_CHANGES: Final = (b"function|load", b"function|restore", b"function|flush")


class CrossSlotRequests:
    """Routes commands with keys in several slots, scripts, and commands that need all shards."""

    def __init__(
        self,
        handlers: Handlers,
        coordination: Coordination,
        scripts: ScriptPlans,
        broadcasting: Broadcasting,
    ) -> None:
        self.coordination = coordination
        self.scripts = scripts
        self.planner = scripts.planner
        # Whether a script may use undeclared keys, by its text or its digest.
        self._verdicts: dict[bytes, bool] = {}
        handlers |= dict.fromkeys(SCRIPTS, self.route_script)
        handlers |= dict.fromkeys((b"sort", b"sort_ro"), self.route_sort)
        handlers |= dict.fromkeys((*FLUSHES, b"bgsave"), self.route_barrier)
        broadcasting.reply_filters |= {
            b"script|load": self._note_load,
            b"script|flush": self._note_flush,
            **dict.fromkeys(LIBRARY_CHANGES, self._note_libraries),
            b"script|kill": partial(self._kill, False),
            b"function|kill": partial(self._kill, True),
        }

    def route(self, client: Client, call: Call) -> Reply:
        """Route a command whose keys are in several slots."""
        command = call.command
        if self.must_wait(client, call, is_script(command)):
            return NO_REPLY
        is_read = command.flags & READONLY != 0 and not is_script(command)
        self.submit(client, self.bind(command, call.argv), None, is_read)
        return NO_REPLY

    def route_barrier(self, client: Client, call: Call) -> Reply:
        """Route a command that all masters execute at one instant."""
        if client.try_fence(call):
            self.submit(client, self.bind(call.command, call.argv))
        return NO_REPLY

    def route_sort(self, client: Client, call: Call) -> Reply:
        """Route SORT, whose patterns may name keys of any slot."""
        slot = call.slot
        if not self.needs_transaction(call.command, call.argv, slot):
            client.forward(call, slot)
        elif not self.must_wait(client, call, True):
            self.submit(client, self.bind(call.command, call.argv))
        return NO_REPLY

    def route_script(self, client: Client, call: Call) -> Reply:
        """Route a script or a function: to a node, if that has all the keys that it will use."""
        command, argv = call.command, call.argv
        slot = call.slot
        if slot == MULTI_SLOT:
            return self.route(client, call)
        if self._is_unknown(command, argv, slot) and not call.has_looked_up_script:
            call.has_looked_up_script = True
            where = client.home_slot if slot < 0 else slot
            take = partial(self._note_text, client.postpone(call))
            show = [b"SCRIPT", b"SHOW", argv[1]]
            client.dispatcher.ask(self.coordination.pool, show, where, take, True, client)
            return NO_REPLY
        if not self.needs_transaction(command, argv, slot):
            client.forward(call, slot)
        elif not self.must_wait(client, call, True):
            self.submit(client, self.bind(command, argv))
        return NO_REPLY

    # Transactions.

    def bind(self, command: Command, argv: list[bytes]) -> Callable[[Execution], Plan]:
        """Return the function that makes a command's plan."""
        return lambda execution: self.planner.plan(execution, command, argv)

    def needs_transaction(self, command: Command, argv: list[bytes], slot: int) -> bool:
        """Return whether a command may use keys of other slots than ``slot``, that of its keys."""
        if slot == MULTI_SLOT:
            return True
        if command.name.startswith(b"fcall"):
            return slot == NO_SLOT
        if command.name in SCRIPTS:
            return not self._is_tagged(argv, slot) and self._may_use_other_keys(command, argv[1])
        return any(not has_hash_tag(each.prefix) for each in find_sort_patterns(command, argv))

    def must_wait(self, client: Client, call: Call, has_any_keys: bool) -> bool:
        """Return whether a transaction must wait for earlier requests. It is then routed again.

        It may overlap with other transactions, since its keys are claimed (:mod:`.ordering`). If
        it ``has_any_keys``, which are not known yet, later requests wait for it, too.
        """
        if has_any_keys:
            return not client.try_fence(call, False)
        if client.count > client.transactions or client.transactions >= MAX_PIPELINED:
            client.wait_for_replies(call)
            return True
        return False

    def submit(
        self,
        client: Client,
        make_plan: Callable[[Execution], Plan],
        rewrite: Callable[[bytes], bytes] | None = None,
        may_offload: bool = False,
    ) -> None:
        """Execute a plan, and promise its reply to the client, after ``rewrite`` if given.

        ``may_offload``: it is that of a single read, which the nodes may leave to children.
        """
        batch, index = client.add()
        client.transactions += 1
        on_end = partial(_fulfill, client, batch, index, rewrite)
        on_chunks = partial(_fulfill_chunks, client, batch, index) if may_offload else None
        self.coordination.submit(client, make_plan, on_end, on_chunks)

    # The texts of scripts.

    def _is_tagged(self, argv: list[bytes], slot: int) -> bool:
        return slot >= 0 and has_hash_tag(argv[3])

    def _is_unknown(self, command: Command, argv: list[bytes], slot: int) -> bool:
        if argv[1] in self._verdicts or not command.name.startswith(b"evalsha"):
            return False
        return not self._is_tagged(argv, slot) and not self.scripts.recall(argv[1])

    def _may_use_other_keys(self, command: Command, word: bytes) -> bool:
        verdict = self._verdicts.get(word)
        if verdict is None:
            text = self.scripts.recall(word) if command.name.startswith(b"evalsha") else word
            verdict = may_use_other_keys(text, self.coordination.dispatcher.engine.table)
            if text:
                self._keep_verdict(word, verdict)
        return verdict

    def _keep_verdict(self, word: bytes, verdict: bool) -> None:
        if len(self._verdicts) >= MAX_VERDICTS:
            self._verdicts = {}
        if len(word) <= MAX_VERDICT_TEXT_BYTES:
            self._verdicts[word] = verdict

    def _note_text(self, postponed: PostponedCall, wire: bytes) -> None:
        if wire[0] != ERROR:
            self.scripts.remember(read_text(wire))
        elif wire.startswith(b"-NOPERM"):
            self._keep_verdict(postponed.call.argv[1], False)  # the text will never be known
        postponed.resume()

    # Filters of the nodes' replies. A successful one shows that the user is permitted.

    def _note_load(self, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] != ERROR:
            self.scripts.remember(argv[2])
        return wire

    def _note_flush(self, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] != ERROR:
            self.scripts.forget_all()
        return wire

    def _note_libraries(self, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] != ERROR:
            self.scripts.reset_libraries()
        return wire

    def _kill(self, is_function: bool, argv: list[bytes], wire: bytes) -> bytes:
        """End the router's scripts if no node runs one. Unlike there, that undoes their writes."""
        return OK.wire if wire.startswith(b"-NOTBUSY") and self.scripts.kill(is_function) else wire


def _fulfill(
    client: Client,
    batch: ReplyBatch,
    index: int,
    rewrite: Callable[[bytes], bytes] | None,
    wire: bytes,
) -> None:
    client.transactions -= 1
    if rewrite is not None:
        wire = rewrite(wire)
    batch.fulfill(index, wire if client.admit(len(wire)) else b"")


def _fulfill_chunks(client: Client, batch: ReplyBatch, index: int, chunks: list[bytes]) -> None:
    client.transactions -= 1
    batch.fulfill_chunks(index, chunks)
