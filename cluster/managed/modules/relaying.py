"""Runs a module's command that needs all shards as steps of a router's transaction.

The transaction has locked all shards, and each shard has the transaction's earlier writes in place.
One shard runs the command's coroutine. Whenever the coroutine needs the other shards, the step ends
and tells the router what to send to all of them. The next step brings their replies.

A change of the metadata is committed with the transaction's writes, without the compare-and-set of
:mod:`.agreement`. It loses no concurrent change, for two reasons. The new revision begins an epoch,
so it beats every change in flight. And a locked shard does not tell its revision, so such a change
cannot be acknowledged, and is derived again after the commit.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.modules.answering import answer_call
from sentrio.cluster.managed.modules.catalog import CatalogedMetadata
from sentrio.cluster.managed.modules.messages import (
    CALL,
    READING,
    ShardRequest,
    parse_answer,
    parse_request,
)
from sentrio.cluster.transactions.protocol.messages import (
    MODULE_CALL,
    MODULE_RESUME,
    MODULE_START,
    MODULE_STORE,
    REPLIED,
)
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.in_place import METADATA, add_change
from sentrio.node.engine.command import Command
from sentrio.node.engine.session import Session
from sentrio.node.module_api.component import Modules
from sentrio.node.module_api.execution import AsyncExecution, RelayedCall, RelayedUpdate
from sentrio.node.module_api.metadata import parse_revision
from sentrio.node.protocol.packing import unpack_words
from sentrio.node.protocol.resp import Error, Reply, ReplyError, encode_error
from sentrio.node.protocol.retries import TRANSIENT
from sentrio.node.protocol.slots import ALL_SLOTS

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster

# The first byte of a shard's reply to MODULE_CALL. A ShardAnswer or an error's text follows.
ANSWERED: Final = b"+"
FAILED: Final = b"-"

NOT_COVERED: Final = Error(b"TRYAGAIN The command needs all shards, but a slot is not served")


class Relaying:
    """Executes the steps MODULE_START, MODULE_RESUME, MODULE_CALL and MODULE_STORE.

    The handlers raise ValueError for a malformed step.
    """

    def __init__(
        self, cluster: ManagedCluster, modules: Modules, catalog: CatalogedMetadata
    ) -> None:
        self._cluster = cluster
        self._engine = cluster.engine
        self._modules = modules
        self._catalog = catalog
        workspace = cluster.transactions.workspace
        self._in_place = workspace.in_place
        self._waiting: dict[bytes, AsyncExecution] = {}  # by transaction ID
        workspace.handlers |= {
            MODULE_START: self._start,
            MODULE_RESUME: self._resume,
            MODULE_CALL: self._call,
            MODULE_STORE: self._store,
        }
        self._in_place.on_metadata.append(lambda data: modules.metadata.adopt(parse_revision(data)))

    def close_abandoned(self) -> None:
        """Abort the waiting commands of transactions that have ended."""
        for txid in list(self._waiting):
            if txid not in self._cluster.transactions.participant.parts:
                self._waiting.pop(txid).close()

    # The shard that runs the command.

    def _start(self, part: TransactionPart, session: Session, argv: list[bytes]) -> Reply:
        command = self._engine.table.find(argv)
        if not isinstance(command, Command):
            raise ValueError("rename-command has hidden the command of a step")

        def start() -> Reply:
            call = partial(self._engine.call, session, command, argv)
            outcome = self._modules.coroutines.start_relayed(call)
            if isinstance(outcome, AsyncExecution):
                return self._relay(part, outcome)
            return [REPLIED, outcome]

        return self._run(part, start)

    def _resume(self, part: TransactionPart, session: Session, words: list[bytes]) -> Reply:
        replies = unpack_words(b"".join(words))
        execution = self._waiting.get(part.txid)
        if execution is None:
            raise ValueError("no command of a module is waiting")
        outcome: object = None
        if isinstance(execution.job, RelayedCall):
            if failures := [each[1:] for each in replies if each.startswith(FAILED)]:
                outcome = ReplyError(failures[0])
            elif (outcome := _list_results(replies)) is None:
                return NOT_COVERED
        del self._waiting[part.txid]
        return self._run(part, partial(self._continue, part, execution, outcome))

    def _continue(self, part: TransactionPart, execution: AsyncExecution, outcome: object) -> Reply:
        execution.conclude(outcome)
        step = partial(self._modules.coroutines.step, execution)
        reply = self._catch(execution.session, execution.invocation.command, step)
        return [REPLIED, reply] if execution.job is None else self._relay(part, execution)

    def _relay(self, part: TransactionPart, execution: AsyncExecution) -> Reply:
        """Keep a command until its next step, and return what the router must send all shards."""
        job, client, metadata = execution.job, execution.session, self._modules.metadata
        if isinstance(job, RelayedUpdate):
            try:
                revision = metadata.derive(metadata.revision, job.changes, begins_epoch=True)
                self._catalog.check_room(revision)
            except ReplyError as error:
                return self._continue(part, execution, error)
            self._waiting[part.txid] = execution
            return [MODULE_STORE, revision.encode()]
        assert isinstance(job, RelayedCall), "a command in a transaction cannot wait for a task"
        request = ShardRequest(
            job.module.encode(),
            job.function.encode(),
            job.request,
            execution.invocation.requested,
            client.engine.users.name_for_peers(client.user),
            client.db.index,
            client.protocol,
            metadata.revision.version,
            ALL_SLOTS,
        )
        self._waiting[part.txid] = execution
        return [MODULE_CALL, request.encode()]

    # Every shard.

    def _call(self, part: TransactionPart, session: Session, words: list[bytes]) -> Reply:
        for slot in self._cluster.state.migrating:
            return slot
        request, argv = parse_request(b"".join(words)), [*READING, CALL]
        command = self._engine.table.find_logged(argv)
        assert isinstance(command, Command)
        call = partial(answer_call, self._cluster, self._modules, session, argv, request)
        reply = self._run(part, partial(self._catch, session, command, call))
        if isinstance(reply, Error):
            return reply if encode_error(reply.text).startswith(TRANSIENT) else FAILED + reply.text
        assert isinstance(reply, bytes)
        return ANSWERED + reply

    def _store(self, part: TransactionPart, session: Session, words: list[bytes]) -> Reply:
        parse_revision(b"".join(words))  # a malformed revision must not fail the commit
        add_change(part, METADATA, 0, 2, words)
        return b""

    def _run(self, part: TransactionPart, function: Callable[[], Reply]) -> Reply:
        reply = self._in_place.run(part, function)
        self._engine.keyspace.now = part.time
        return reply

    def _catch(self, session: Session, command: Command, function: Callable[[], Reply]) -> Reply:
        """Call a function for a command. Return its reply, or its exception as an Error."""
        session.running = command
        try:
            return function()
        except ReplyError as error:
            self._engine.statistics.count_error(error.text)
            return Error(error.text)
        except Exception as bug:
            return self._engine.report_bug(command, bug)
        finally:
            session.running = None


def _list_results(replies: list[bytes]) -> list[bytes] | None:
    """Return the shards' results in the order of their slots, if they cover each slot once."""
    answers = [parse_answer(each.removeprefix(ANSWERED)) for each in replies]
    covered = 0
    for answer in answers:
        if covered & answer.slots:
            return None
        covered |= answer.slots
    answers.sort(key=lambda answer: answer.slots & -answer.slots)
    return [each.result for each in answers if each.slots] if covered == ALL_SLOTS else None
