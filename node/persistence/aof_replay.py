"""Executes the commands of an append-only file.

Commands go straight to their handlers: they pass no guards, are not counted, logged or propagated,
and never block. The commands of a transaction are executed once its EXEC has been read.

A log has only commands that succeeded, so one that fails here would give other data than were
acknowledged. It ends the replay, unless `propagation-error-behavior` says to skip it.
"""

# Compiled by mypyc.
from __future__ import annotations

import traceback
from typing import Final

from sentrio.node.engine.arguments import arity_error
from sentrio.node.engine.command import MODULE, WRITE, Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.engine.undo import keep_written_keys
from sentrio.node.keyspace.key_table import PREFETCH_BATCH
from sentrio.node.persistence.dataset import advise_databases
from sentrio.node.persistence.dump import BAD_DATA
from sentrio.node.persistence.unsupported import (
    UNSUPPORTED,
    describe_foreign_write,
    describe_omission,
    explain_foreign_write,
)
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.resp import Error, ReplyError
from sentrio.node.rdb.array import ARRAY_NAME
from sentrio.node.rdb.format import ARRAY
from sentrio.node.rdb.module import peek_module_format
from sentrio.node.rdb.omissions import Omissions

MULTI: Final = b"multi"
EXEC: Final = b"exec"
SELECT: Final = b"select"
# These requests are logged only because they are part of the replication stream.
MESSAGES: Final = frozenset((b"ping", b"replconf", b"publish", b"spublish", b"cluster|failover"))
LOAD_MODULE: Final = "If a module has written this, start the node with its --loadmodule."
SKIP_FAILURES: Final = (
    "Start the node with the settings and modules with which the file was written. To skip such "
    "commands instead, and so accept other data, set `propagation-error-behavior ignore`."
)
SKIPPING_BEHAVIORS: Final = ("ignore", "panic-on-replicas")


class ReplayError(Exception):
    """A command that cannot be executed; ``offset`` is the position after it."""

    def __init__(self, reason: str, offset: int, remedy: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.offset = offset
        self.remedy = remedy


class AofReplay:
    """Executes the commands of an AOF, in a session that has no connection.

    With ``omissions``, commands that need a missing module or one of its missing features are
    skipped, and added to that list. Otherwise they end the replay.
    """

    __slots__ = ("valid_up_to", "_engine", "_session", "_transaction", "_omissions")

    def __init__(self, engine: Engine, omissions: Omissions | None = None) -> None:
        # The offset in the current file after the last executed command or transaction.
        self.valid_up_to = 0
        self._engine = engine
        self._omissions = omissions
        # The session is not registered with the engine, so CLIENT LIST omits it.
        self._session = Session(engine, 0, engine.keyspace.databases[0])
        # The queued commands of an open transaction; None: there is none.
        self._transaction: list[tuple[Command, list[bytes]]] | None = None

    @property
    def in_transaction(self) -> bool:
        """Return whether a transaction is open."""
        return self._transaction is not None

    @property
    def selected(self) -> int:
        """The database that the log has selected."""
        return self._session.db.index

    @property
    def running(self) -> Command | None:
        """The command that is being executed."""
        return self._session.running

    def begin(self) -> None:
        """Reset the offset and the selected database for the next file."""
        self.valid_up_to = 0
        self._session.db = self._engine.keyspace.databases[0]

    def discard_transaction(self) -> None:
        """Discard the open transaction."""
        self._transaction = None

    def close(self) -> None:
        """End the replay: keep its changes out of the command log, and serve blocked clients.

        The commands of an open transaction are not executed.
        """
        engine = self._engine
        self._session.propagate_nothing()
        engine.propagation.settle(self._session, [])

    def run(self, requests: list[list[bytes]], ends: list[int]) -> None:
        """Execute requests; ``ends`` has the offset after each. Raises ReplayError."""
        engine = self._engine
        transaction = self._transaction
        for at, (argv, end) in enumerate(zip(requests, ends, strict=True)):
            if not at % PREFETCH_BATCH:
                self._session.db.table.prefetch_requests(requests, at)
            command = engine.table.prefer_foreign(argv, engine.table.find_logged(argv))
            if type(command) is Error:
                if self._omit(argv, command.text):
                    if transaction is None:
                        self.valid_up_to = end
                    continue
                name = argv[0].decode(errors="backslashreplace")
                remedy = explain_foreign_write(argv) or LOAD_MODULE
                raise ReplayError(f"Unknown command '{name}'", end, remedy)
            assert isinstance(command, Command)
            command_name = command.name
            if transaction is not None:
                if command_name == EXEC:
                    self._transaction = None
                    for queued, words in transaction:
                        self._execute(queued, words, end)
                    transaction = None
                    self.valid_up_to = end
                else:
                    transaction.append((command, argv))
            elif command_name == MULTI:
                transaction = self._transaction = []
            else:
                self._execute(command, argv, end)
                self.valid_up_to = end

    def _omit(self, argv: list[bytes], error: bytes) -> bool:
        """Add a failed command to the omissions if it belongs there, and return whether it does."""
        omissions = self._omissions
        if omissions is None:
            return False
        if error == BAD_DATA and len(argv) > 3:
            type_name = peek_module_format(argv[3]).partition("#")[0]
            if argv[3][0] == ARRAY:
                type_name = ARRAY_NAME
            if type_name and not self._engine.keyspace.types.codecs.has_module(type_name):
                omissions.add_key(type_name, argv[1])
                return True
        description = describe_omission(argv[0], error)
        if description:
            omissions.add(describe_foreign_write(argv) or description)
        return description != ""

    def _handle_error(self, command: Command, error: bytes, end: int) -> None:
        """Raise ReplayError for a command that has failed, or else log that it is skipped."""
        engine = self._engine
        text = error.decode(errors="replace")
        reason = f"The command '{command.name.decode()}' has failed ({text})"
        is_unsupported = error.startswith((UNSUPPORTED, refusals.UNSUPPORTED_PAYLOAD))
        if is_unsupported or error == BAD_DATA or command.flags & MODULE:
            # A module is probably missing or has changed. If the command were skipped, the next
            # rewrite would drop the module's data for good.
            raise ReplayError(reason, end, LOAD_MODULE if error == BAD_DATA else "")
        if command.name == SELECT:  # the commands that follow would change another database
            raise ReplayError(reason, end, advise_databases(engine.keyspace))
        if engine.config.text("propagation-error-behavior") not in SKIPPING_BEHAVIORS:
            names_database = command.traits & (traits.OTHER_DATABASES | traits.SWAPS_DATABASES)
            remedy = advise_databases(engine.keyspace) if names_database else SKIP_FAILURES
            raise ReplayError(reason, end, remedy)
        engine.statistics.count_error(error)
        engine.log.warning(
            "== CRITICAL == This server is sending an error to its AOF-loading-client: "
            f"'-{text}' after processing the command '{command.name.decode()}'"
        )

    def _execute(self, command: Command, argv: list[bytes], end: int) -> None:
        if not command.flags & WRITE and command.name in MESSAGES:
            return
        engine = self._engine
        session = self._session
        session.running = command
        try:
            if not command.accepts(len(argv)):
                raise arity_error(command.name)
            keep_written_keys(session.db, command, argv)  # a snapshot may still be in progress
            reply = command.handler(session, argv)
            if type(reply) is Error:
                raise ReplyError(reply.text)
        except ReplyError as error:
            if not self._omit(argv, error.text):
                self._handle_error(command, error.text, end)
        except Exception:
            engine.log.unexpected_error(f"'{command.name.decode()}'", traceback.format_exc())
            raise ReplayError(
                f"The command '{command.name.decode()}' cannot be executed", end
            ) from None
        finally:
            session.running = None
        if engine.keyspace.pending:
            # Clients that are blocked on a key are served once loading has finished.
            engine.keyspace.pending = False
            session.effects = None
