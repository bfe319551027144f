"""Saves the cluster state to `nodes.conf`, and holds the packets and replies that depend on it.

- A packet is sent only once the cluster state at the time it was produced is on disk (rule 1 of
  :mod:`sentrio.cluster.protocol.machine`). :class:`.bus.Bus` holds packets while a thread writes
  the file.
- Replies to commands that change the cluster are sent once the change is on disk. The file is
  written once for all clients of a batch.
- Replies to CLUSTER SETSLOT, ADDSLOTS and DELSLOTS mostly wait only until the change is journaled
  (:class:`.config_file.ClusterConfigFile`), and the file is synced a moment later. A reshard sends
  thousands of these commands.
- Once the catalog of a managed cluster lists this node, the file is merely a cache. No packet
  waits for it, and it is written at most once a second.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.config_file import ClusterConfigFile, format_state
from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.disk.saver import Saver
from sentrio.node.engine.session import Session
from sentrio.node.server.saved_replies import hold_all_replies, hold_until_saved

if TYPE_CHECKING:
    from sentrio.cluster.member.bus import Bus
    from sentrio.cluster.protocol.machine import Machine
    from sentrio.node.server.server import Server

# How long further changes are collected before the file is written, once a change is journaled and
# only bus packets still wait for it.
DEBOUNCE_SECONDS: Final = 0.05
CACHE_DELAY_SECONDS: Final = 1.0


class ClusterSaver:
    """Saves the state of the cluster state machine to the cluster configuration file.

    ``settle`` makes the state machine act on recent events, so that their effects are saved too.
    ``await_log`` waits until the append-only file is as durable as replies need it to be.
    """

    def __init__(
        self,
        server: Server,
        file: ClusterConfigFile,
        machine: Machine,
        bus: Bus,
        settle: Callable[[], None],
        await_log: Callable[[], Procedure[None]],
    ) -> None:
        self.file = Saver(server.disk, self._write_file, self._note_error, bus.barrier.open)
        self._journal = Saver(server.disk, self._write_journal, self._note_error)
        self._server = server
        self._config_file = file
        self._machine = machine
        self._bus = bus
        self._settle = settle
        self._await_log = await_log
        self._number = file.latest_version  # orders the writes of both savers
        # The clients of the current batch whose replies wait, each with whether the journal is
        # not enough.
        self._waiting: dict[Session, bool] = {}
        # The version of `file` with the end of a slot import, until which all replies wait.
        self._import_version = 0

    def hold_packets(self) -> None:
        """If the cluster state has changed, schedule a save, and hold later bus packets for it."""
        machine = self._machine
        if not machine.unsaved:
            return
        machine.unsaved = False
        if machine.is_state_cached:
            self.file.request(CACHE_DELAY_SECONDS)
        else:
            self._bus.barrier.close(self.file.request(DEBOUNCE_SECONDS if self._waiting else 0.0))

    def save_before_reply(self, session: Session, flush: bool = True) -> None:
        """Have the state saved before the current command's reply is sent.

        Without ``flush`` the state is only journaled, and synced a moment later. One save covers
        all commands of a batch.
        """
        self._waiting[session] = flush or self._waiting.get(session, False)

    def save_import(self) -> None:
        """Have the log and then the state saved, before anyone hears of the slots' new owner.

        The source deletes the keys when it does. With a catalog, both are durable already.
        """
        if self._machine.is_state_cached:
            return
        self._machine.unsaved = False
        self._import_version = self.file.request()
        self._bus.barrier.close(self._import_version)

    def hold_replies(self) -> None:
        """Hold the replies that depend on a save. Called before a batch's replies are sent."""
        if self.file.attempted < self._import_version:
            hold_all_replies(self._server.engine, self.file)
        if not self._waiting:
            return
        self._machine.save()
        self._settle()
        waiting, self._waiting = self._waiting, {}
        if not all(waiting.values()):
            self._server.loop.urgent.add(self._journal)  # so that the write begins at once
            self._journal.request()
        for session, flush in waiting.items():
            hold_until_saved(session, self.file if flush else self._journal)

    async def check(self) -> OSError | None:
        """Write the state again, to see whether that is possible. Return the error, if any."""
        self.file.request()
        await self.file.wait()
        return self.file.error

    def save_on_shutdown(self) -> None:
        """Write journaled or delayed state to the file, so that the next start needs no journal."""
        self._journal.queue.drain()
        if self._config_file.needs_flush:
            self.file.request()
        self.file.flush()

    def _write_file(self) -> Procedure[None]:
        return self._write(self.file)

    def _write_journal(self) -> Procedure[None]:
        return self._write(self._journal)

    def _write(self, saver: Saver) -> Procedure[None]:
        self._number += 1
        content, number = format_state(self._machine.state), self._number
        # Run ahead of clients. Other nodes may be waiting for the packets that are held, and a
        # reshard waits for five journal records in a row for each slot.
        urgent = self._server.loop.urgent
        urgent.add(saver)
        try:
            if self.file.saved < self._import_version:
                yield from self._await_log()
            yield from in_thread(self._config_file.save, content, number, saver is self.file)
        finally:
            urgent.discard(saver)

    def _note_error(self, error: OSError) -> None:
        """Log a failed write. Bus packets that need the saved state keep waiting."""
        reason = explain(error)
        self._server.log.warning(f"Could not save the cluster's state: {reason}. Trying again.")
