"""The MEMORY command: the memory usage of keys and of the server, and the allocator's statistics.

Sizes come from the accounting in :mod:`sentrio.node.keyspace.database`. They are the bytes that the
data takes in this process, so they differ from Redis's sizes. The reply formats follow
``memoryCommand`` in Redis's object.c.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import SYNTAX_ERROR, help_reply, integer
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.component import SLOW_TICK_SECONDS, Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.information import INFO_CACHE_NS, Section
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.key_table import DEADLINE_MEMORY, ENTRY_MEMORY, entry_memory
from sentrio.node.protocol.numerals import human_size
from sentrio.node.protocol.resp import OK, CachedReply, Map, Reply, ReplyError, Verbatim, encode
from sentrio.node.services.diagnostics.core_stats import MemoryStats, ScriptUsage
from sentrio.node.services.memory.defragmentation import Defragmentation
from sentrio.node.structures.collection import Packable
from sentrio.node.system.heap import release_pages
from sentrio.node.system.usage import (
    allocator_report,
    release_memory,
)

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")
GROUP.container(
    "memory", since="4.0.0", summary="Groups the commands that explain the use of memory."
)

TIPS: Final = (
    "nondeterministic_output",
    "request_policy:all_shards",
    "response_policy:special",
)

# MEMORY DOCTOR makes no diagnosis below this many bytes.
MIN_DOCTOR_BYTES: Final = 5 * 1024 * 1024

HELP: Final = (
    "DOCTOR",
    "    Report problems with memory usage.",
    "MALLOC-STATS",
    "    Return the allocator's statistics.",
    "PURGE",
    "    Return free memory to the operating system, and start defragmenting.",
    "STATS",
    "    Return details about memory usage.",
    "USAGE <key> [SAMPLES <count>]",
    "    Return the size in bytes of <key> and its value. Sizes are accounted exactly, so nothing",
    "    is sampled: <count> has no effect.",
)


class MemoryCommands(Component):
    """The MEMORY command and INFO's section Memory."""

    follows_load = True

    def __init__(
        self,
        server: Server,
        measure_scripts: Callable[[], ScriptUsage],
        defragmentation: Defragmentation,
    ) -> None:
        super().__init__(server.engine)
        self._defragmentation = defragmentation
        self._config = server.config
        self.memory_stats = MemoryStats(server.engine, server.config, measure_scripts)
        self._cached_stats = CachedReply(self._encode_stats)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        return (Section("Memory", self.memory_stats.collect, watch=self.memory_stats.watch),)

    def tick(self, now_ns: int) -> None:
        self.memory_stats.note_peak()

    def idle_time(self) -> float:
        return SLOW_TICK_SECONDS

    @GROUP.command(
        "memory|usage",
        -3,
        "readonly",
        keys=[key("RO", 2)],
        since="4.0.0",
        complexity="O(1)",
        summary="Tells how many bytes a key takes, including its value.",
        syntax="key [SAMPLES count]",
    )
    def usage(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the bytes of a key, its value and its table entry, or null for a missing key."""
        args = ArgumentCursor(argv, 3)
        while args.remaining():
            args.expect(b"samples")
            if integer(args.take()) < 0:
                raise ReplyError(SYNTAX_ERROR)
        name = argv[2]
        if not ctx.db.exists(name):
            return None
        entry = ctx.db.table.get_entry(name)
        assert entry is not None
        if isinstance(entry.value, Packable):
            entry.value.measure()
        return entry_memory(entry) + (0 if ctx.db.deadline(name) is None else DEADLINE_MEMORY)

    @GROUP.command(
        "memory|stats",
        2,
        since="4.0.0",
        complexity="O(1)",
        summary="Breaks the server's memory down by what it is used for.",
        tips=TIPS,
    )
    def stats(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map of statistics, with a nested map for each database with keys."""
        engine = self.engine
        source = engine.ended_ns // INFO_CACHE_NS, engine.keyspace.count, self.memory_stats.watch()
        return self._cached_stats.get(source, ctx.protocol)

    def _encode_stats(self, source: object, protocol: int) -> bytes:
        keyspace = self.engine.keyspace
        stats = self.memory_stats
        stats.measure()
        used, resident = stats.used, stats.resident
        allocated, active, retained = stats.measure_allocator()
        scripts = stats.measure_scripts()
        keys = keyspace.count
        items: list[Reply] = [
            *(b"peak.allocated", stats.peak),
            *(b"total.allocated", used),
            *(b"startup.allocated", 0),
            *(b"replication.backlog", stats.backlog),
            *(b"clients.slaves", stats.replicas),
            *(b"clients.normal", stats.clients),
            *(b"cluster.links", stats.links),
            *(b"aof.buffer", stats.aof_buffer),
            *(b"lua.caches", scripts.texts),
            *(b"functions.caches", scripts.libraries[1]),
        ]
        for db in keyspace.databases:
            if db.count:
                tables = [
                    *(b"overhead.hashtable.main", db.count * ENTRY_MEMORY),
                    *(b"overhead.hashtable.expires", db.volatile * DEADLINE_MEMORY),
                    *(b"overhead.hashtable.slot-to-keys", 0),
                ]
                items += (b"db.%d" % db.index, Map(tables))
        items += (
            *(b"overhead.total", stats.overhead),
            *(b"keys.count", keys),
            *(b"keys.bytes-per-key", used // keys if keys else 0),
            *(b"dataset.bytes", stats.dataset),
            *(b"dataset.percentage", stats.dataset * 100 / max(1, used)),
            *(b"peak.percentage", used * 100 / max(1, stats.peak)),
            *(b"allocator.allocated", allocated),
            *(b"allocator.active", active),
            *(b"allocator.resident", retained),
            *(b"allocator-fragmentation.ratio", active / max(1, allocated)),
            *(b"allocator-fragmentation.bytes", active - allocated),
            *(b"allocator-rss.ratio", retained / max(1, active)),
            *(b"allocator-rss.bytes", retained - active),
            *(b"rss-overhead.ratio", resident / max(1, retained)),
            *(b"rss-overhead.bytes", resident - retained),
            *(b"fragmentation", resident / max(1, used)),
            *(b"fragmentation.bytes", resident - used),
            *(b"lazyfree.pending-bytes", keyspace.trash.memory),
        )
        return encode(Map(items), protocol)

    @GROUP.command(
        "memory|doctor",
        2,
        since="4.0.0",
        complexity="O(1)",
        summary="Reports problems with memory usage.",
        tips=TIPS,
    )
    def doctor(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a diagnosis as text."""
        stats = self.memory_stats
        stats.measure()
        if stats.used < MIN_DOCTOR_BYTES:
            return Verbatim(
                b"This server holds too little data for a diagnosis: less than 5 megabytes.\n"
            )
        found = self._findings(stats)
        if not found:
            return Verbatim(b"No problems with memory usage found.\n")
        return Verbatim("".join(f"- {finding}\n" for finding in found).encode())

    def _findings(self, stats: MemoryStats) -> list[str]:
        found: list[str] = []
        used, peak, resident, clients = stats.used, stats.peak, stats.resident, stats.clients
        limit = self._config.integer("maxmemory")
        sessions = len(self.engine.sessions)
        trash = self.engine.keyspace.trash.memory
        if peak > used * 1.5:
            found.append(
                f"The server used {human_size(peak)} at its peak, more than one and a half times "
                f"the {human_size(used)} that it uses now. With activedefrag, it returns the rest "
                "to the operating system within seconds. Otherwise try MEMORY PURGE."
            )
        if resident - used > 512 * 1024 * 1024 and resident > used * 2:
            found.append(
                f"The process occupies {human_size(resident)}, more than twice the memory it uses: "
                "its memory is fragmented. Enable activedefrag, or try MEMORY PURGE."
            )
        if clients > 100 * 1024 * 1024 and clients > used // 10:
            found.append(
                f"{sessions} clients use {human_size(clients)} for buffers. Look for clients that "
                "do not read their replies (omem in CLIENT LIST), and consider "
                "client-output-buffer-limit and maxmemory-clients."
            )
        if trash > 100 * 1024 * 1024:
            found.append(
                f"{human_size(trash)} of deleted data is still being freed in the background."
            )
        if not limit and used > stats.total * 0.6:
            found.append(
                "The data use more than 60% of the machine's memory and maxmemory is not set. "
                "The system may swap or kill the process. Set maxmemory."
            )
        return found

    @GROUP.command(
        "memory|malloc-stats",
        2,
        since="4.0.0",
        complexity="O(1)",
        summary="Returns the allocator's statistics.",
        tips=TIPS,
    )
    def malloc_stats(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the allocator's statistics as text."""
        return Verbatim(allocator_report().encode())

    @GROUP.command(
        "memory|purge",
        2,
        across_shards="all_copies",
        since="4.0.0",
        complexity="O(N), N being the size of the heap",
        summary="Returns free memory to the operating system.",
        tips=["request_policy:all_shards", "response_policy:all_succeeded"],
    )
    def purge(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Release free pages, and start a pass of defragmentation. The reply is always OK."""
        while release_pages():
            pass
        release_memory()
        self._defragmentation.request()
        return OK

    @GROUP.command(
        "memory|help",
        2,
        "loading stale",
        since="4.0.0",
        complexity="O(1)",
        summary="Lists the subcommands of MEMORY.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("memory", HELP)
