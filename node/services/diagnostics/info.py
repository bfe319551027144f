"""The INFO command, and its general sections, such as Server, Clients and Stats.

Fields, names and formats are those of Redis 7.2 (``genRedisInfoString`` in server.c). A field about
a feature that this server lacks has the value that Redis reports when the feature is unused.
Components add the fields that belong to them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import INFO_CACHE_NS, InfoFormatter, Section
from sentrio.node.engine.proxies import serves_router
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply, Verbatim
from sentrio.node.server.limits import NetworkStatistics
from sentrio.node.services.diagnostics.core_stats import CoreStats

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")


class CachedInfo:
    """A cached reply of INFO for all clients that ask for the same sections at the same moment.

    After a failover all clients reconnect at once, and client libraries send INFO first. The cached
    text is invalidated by any other command, even a rejected or blocked one, and by any client that
    connects, disconnects or is refused. Only the text's counts of INFO calls can be stale.
    """

    __slots__ = ("wanted", "text", "executed", "state", "until_ns")

    def __init__(
        self, wanted: list[bytes], text: bytes, executed: int, state: object, until_ns: int
    ) -> None:
        self.wanted = wanted
        self.text = text
        # The server's count of executed commands, including the last INFO served from this cache.
        self.executed = executed
        self.state = state  # the result of `Information._state` when the text was cached
        self.until_ns = until_ns


class Information(Component):
    """The INFO command, and its general sections (:class:`CoreStats`)."""

    follows_load = True

    def __init__(
        self,
        server: Server,
        mode: str,
        *,
        offered: frozenset[str] | None = None,
        count_replicated: Callable[[], tuple[int, int]] | None = None,
    ) -> None:
        super().__init__(server.engine)
        self._loop = server.loop
        self._run_id = server.run_id.encode()
        self._resets = 0
        self.stats = CoreStats(server, mode, count_replicated)
        # On a sentinel, the lower-case names of the only sections that INFO shows. None on other
        # servers, which show the sections of all components.
        self.offered = offered
        self._formatter: InfoFormatter | None = None
        self._cached: CachedInfo | None = None
        self.engine.on_modules_changed.append(self._reset_sections)

    def _reset_sections(self) -> None:
        self._formatter = None

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        stats = self.stats
        return (
            Section("Server", stats.collect_server, watch=stats.watch_server),
            Section("Clients", stats.collect_clients, watch=stats.watch_clients),
            Section("Stats", stats.collect_counts),
            Section("Stats", stats.collect_rates, watch=stats.watch_rates),
            Section("CPU", stats.collect_processor, watch=int),
            Section("Commandstats", stats.collect_commands, default=False),
            Section("Errorstats", stats.collect_errors),
            Section("Latencystats", stats.collect_latencies, default=False),
            Section("Cluster", stats.collect_cluster),
            Section("Keyspace", stats.collect_keyspace),
        )

    def tick(self, now_ns: int) -> None:
        self.stats.sample(now_ns)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def reset_statistics(self) -> None:
        self._loop.statistics = NetworkStatistics()
        self.stats.begin_rates()
        self._resets += 1

    @GROUP.command(
        "info",
        -1,
        "loading stale",
        categories="dangerous",
        across_shards="live_masters",
        traits="all_keys statistics",
        intercepted_by="coverage_check",
        since="1.0.0",
        complexity="O(1)",
        summary="Reports the server's state and counters, in sections.",
        syntax="[section [section ...]]",
        history=[("7.0.0", "Accepts several sections.")],
        tips=[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
    )
    def info(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the text of the requested sections; unknown sections are ignored."""
        engine = self.engine
        cached = self._cached
        executed = engine.statistics.executed
        is_routed = serves_router(ctx)
        state = self._state(), is_routed
        if (
            cached is not None
            and executed == cached.executed
            and argv == cached.wanted
            and engine.ended_ns < cached.until_ns
            and state == cached.state
        ):
            text = cached.text
            cached.executed += 1
        else:
            wanted = [name.lower().decode("latin-1") for name in argv[1:]]
            if "module_list" in wanted:
                wanted.append("modules")
            self.stats.counts_listed_keys = is_routed
            text = self.print(wanted)
            self.stats.counts_listed_keys = False
            until_ns = engine.ended_ns + INFO_CACHE_NS
            self._cached = CachedInfo(argv, text, executed + 1, state, until_ns)
        if is_routed and ctx.caller is not None:
            # The router never sees the reply to a script's call, so it cannot hide the cluster.
            text = text.replace(b"\nredis_mode:cluster", b"\nredis_mode:standalone")
            text = text.replace(b"\ncluster_enabled:1", b"\ncluster_enabled:0")
        elif is_routed:
            # This tells the router when the counters have started over.
            head = b"# Stats\r\n"
            text = text.replace(head, b"%bstats_id:%b-%d\r\n" % (head, self._run_id, self._resets))
        # Redis's sentinel replies with a plain bulk string.
        return Verbatim(text) if self.offered is None else text

    def _state(self) -> object:
        """Return a value that changes when something other than a command call affects INFO.

        Examples are a client that connects, blocks or is refused.
        """
        engine = self.engine
        return (
            engine.statistics,  # CONFIG RESETSTAT replaces this object
            engine.statistics.errors,
            len(engine.sessions),
            engine.blocking.blocked_count,
            self._loop.statistics.refused,
        )

    def print(self, wanted: Sequence[str]) -> bytes:
        """Return the text of INFO for the named sections (lower case)."""
        if self._formatter is None:
            sections = [
                section for component in self.engine.components for section in component.sections()
            ]
            if self.offered is not None:
                sections = [each for each in sections if each.name.lower() in self.offered]
            self._formatter = InfoFormatter(sections)
        return self._formatter.print(wanted, self.engine.ended_ns // INFO_CACHE_NS)
