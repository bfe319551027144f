"""The identity of a *replication group*: a master outside a cluster, and its replicas.

A restart changes a server's run ID and often its replication ID, so neither tells a former master
from an unrelated server at the same address. The group ID does. A server begins with a new one,
and a replica adopts its master's with the data. It has a file of its own, so that it also survives
in a server without persistence. A server that is not replicated, monitored or archived writes none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Final

from sentrio.node.client.address import Address
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.disk.replacement import read_file, replace_file
from sentrio.node.disk.saver import Saver
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.persistence.lineage import MAX_ANCESTORS, Position, format_lineage, parse_lineage
from sentrio.node.replication.history import ID_LENGTH, History
from sentrio.node.system.log import once_per_text
from sentrio.node.system.privacy import FILE_MODE

if TYPE_CHECKING:
    from sentrio.node.replication.feed import Feed
    from sentrio.node.replication.replica import Replica
    from sentrio.node.replication.supervision import Supervision
    from sentrio.node.server.server import Server, ShutdownRequest

REPLICA_GRACE_NS: Final = 60_000_000_000
"""How long a master still expects its replicas after its start, and after the last one left."""


@dataclass(frozen=True, slots=True)
class SavedGroup:
    """What a server remembers of its replication group.

    - ``master``: the address of the master that it last copied, or "".
    - ``configured``: the address in `replicaof` at its last start, or "".
    - ``expects_replicas``: a crash now may leave a replica with more data than the files have.
    - ``history``: the replication ID that this run has last given to a replica.
    - ``ends``: the same for earlier runs, each with the offset that survived the restart.
    - ``sync_name``, ``sync_sentinels``: the settings with which the sentinels have turned
      synchronous replication on (:mod:`.sync.setup`).
    """

    id: str
    master: str = ""
    configured: str = ""
    expects_replicas: bool = False
    history: str = ""
    ends: str = ""  # in the format of a lineage
    sync_name: str = ""
    sync_sentinels: tuple[str, ...] = ()

    def validate(self) -> None:
        """Raise ValueError if the ID is malformed."""
        if len(self.id) != ID_LENGTH or self.id.strip("0123456789abcdef"):
            raise ValueError("the ID is malformed")


class ReplicationGroup(Component):
    """Keeps this server's group ID, in memory and in the file ``replication-<port>.json``."""

    def __init__(
        self, server: Server, history: History, feed: Feed, supervision: Supervision
    ) -> None:
        super().__init__(server.engine)
        config = server.config
        self.is_cache = config.declares_cache()  # as of the start: CONFIG SET makes no cache
        self._server = server
        self._history = history
        self._feed = feed
        self._supervision = supervision
        self._warn = once_per_text(server.log.warning)
        # The file's name includes the port, because several servers may share a directory.
        self._path = f"replication-{config.integer('port') or config.integer('tls-port')}.json"
        self._is_clustered = config.boolean("cluster-enabled")
        self._written = None if self._is_clustered else self._load()  # or being written
        self.saver = Saver(server.disk, self._write, self._note_error)
        saved = self._written or SavedGroup(server.run_id)
        words = config.values("replicaof")
        configured = str(Address(words[0], int(words[1]))) if words else ""
        # Whether an operator has put another master into the configuration since the last start.
        self.has_new_master = self._written is not None and configured not in (
            "",
            saved.master,
            saved.configured,
        )
        self.saved = replace(saved, configured=configured)
        self._is_member = self._written is not None  # whether the file is needed
        self._is_archived = False
        self._replica_seen_ns = server.clock.monotonic_ns()
        server.loaded_hooks.append(self._begin)
        server.shutdown_hooks.append(self._shut_down)

    @property
    def id(self) -> str:
        """The group ID, or "" in a cluster, whose nodes have IDs of their own."""
        return "" if self._is_clustered else self.saved.id

    def _load(self) -> SavedGroup | None:
        try:
            return decode(SavedGroup, read_file(self._path, self._server.disk.files))
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            fault = explain(error) if isinstance(error, OSError) else str(error)
            self._warn(f"Can't read {self._path}: {fault}. This server takes a new group ID.")
            return None

    def store(self, saved: SavedGroup) -> None:
        """Adopt a new state, and have it saved if a restart needs it."""
        self.saved = saved
        self._is_member = True
        has_no_use = self.is_cache or (
            self._server.config.gives_up_durability() and not saved.expects_replicas
        )
        is_known = self._supervision.is_active or self._is_archived
        is_needless = has_no_use and self._written is None and not is_known
        if self._is_clustered or is_needless or saved == self._written:
            return
        self._written = saved
        self.saver.request()

    def _write(self) -> Procedure[None]:
        content, files = encode(self._written) + b"\n", self._server.disk.files
        return in_thread(replace_file, self._path, content, FILE_MODE, files, self._warn)

    def _note_error(self, error: OSError) -> None:
        self._warn(
            f"Can't write {self._path}, by which this server is recognized after a restart: "
            f"{explain(error)}. It is tried again."
        )

    def join(self, id: str, master: str) -> None:
        """Note that the data are now a copy of this master's. A Redis master has no ``id``."""
        self.store(replace(self.saved, id=id or self.saved.id, master=master, ends=""))

    def expect(self, replica: Replica, serve: Callable[[Replica], None]) -> None:
        """Call ``serve`` to give a replica data, once a restart would know about that."""

        def serve_if_connected() -> None:
            if replica.session.id in self._feed.replicas and not replica.session.killed:
                serve(replica)

        if replica.is_follower:
            self._replica_seen_ns = self._server.clock.monotonic_ns()
            history = self._history.id.decode()
            self.store(replace(self.saved, expects_replicas=True, history=history))
        elif replica.is_archiver:
            self._is_archived = True  # the archive belongs to the server with this ID
            self.store(self.saved)
        self.saver.call_after_attempt(serve_if_connected)

    def has_lost(self, position: Position) -> bool:
        """Return whether a restart of this server has cut a history off before ``position``."""
        return position.offset > dict(parse_lineage(self.saved.ends)).get(position.id, inf)

    def _begin(self) -> None:
        self._replica_seen_ns = self._server.clock.monotonic_ns()
        # The files cannot tell later what they have lost now, once new writes have outgrown it.
        saved, loaded = self.saved, self._history.loaded
        end = 0 if loaded is None else loaded.offset
        ends = parse_lineage(f"{saved.history}:{end},{saved.ends}")[:MAX_ANCESTORS]
        text = format_lineage(Position(each.id, min(each.offset, end)) for each in ends)
        self.saved = replace(saved, history="", ends=text)

    def _shut_down(self, request: ShutdownRequest) -> None:
        config = self._server.config
        is_saved = bool(config.save_points()) if request.save is None else request.save
        is_complete = (is_saved or config.boolean("appendonly")) and not self._server.loading
        if self._is_member:
            is_expecting = self.saved.expects_replicas and not is_complete
            self.store(replace(self.saved, expects_replicas=is_expecting))
        self.saver.flush()

    def tick(self, now_ns: int) -> None:
        if self._is_clustered or not (self._is_member or self._supervision.has_sentinels):
            return
        saved = self.saved
        if any(replica.is_follower for replica in self._feed.replicas.values()):
            self._replica_seen_ns = now_ns
        elif saved.expects_replicas and now_ns - self._replica_seen_ns > REPLICA_GRACE_NS:
            saved = replace(saved, expects_replicas=False)
        self.store(saved)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def sections(self) -> Sequence[Section]:
        return (Section("Replication", self._collect, watch=lambda: self.saved.id),)

    def _collect(self) -> Fields:
        return [("repl_group_id", self.id)] if self.id else []
