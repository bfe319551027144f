"""A run of the workload with search indexes.

- No query or cursor ever counts a document twice.
- A query in a router's transaction sees the transaction's earlier writes.
- In a cluster, each query agrees with all acknowledged writes.
- After a round, all nodes have the same indexes, and a query to any node or router finds what a
  scan of the masters does. One index has all hashes, whatever the other clients do to them.
- After a round, all nodes have the same synonyms and the same dictionary.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.node.client.codec import Word
from tests.workload.clients import Client
from tests.workload.deployment import Cluster, NotYet, extend_config
from tests.workload.faults import Round
from tests.workload.platform import Broken, Process
from tests.workload.rounds import CLIENTS, Workload
from tests.workload.search_clients import (
    ALL_NAMES,
    DICTIONARY,
    FIRST_WORDS,
    KINDS,
    MAX_PRICE,
    SearchClient,
    make_definition,
    make_query,
    read_hits,
)
from tests.workload.shop import Shop
from tests.workload.sync_rounds import SyncWorkload

ALL_HASHES: Final = b"hashes"
DEFINITIONS: Final[dict[bytes, list[Word]]] = {
    ALL_HASHES: ["FT.CREATE", ALL_HASHES, "SCHEMA", "a", "TAG", "b", "TEXT", "price", "TEXT"],
    **{kind: make_definition(kind, kind) for kind in KINDS},
}
MIN_PRICE: Final = MAX_PRICE // 2
# This query finds the same hashes as that of the index HASH, but through a text index, which a
# restart or a full resynchronization restores from the snapshot.
PRICE_WORDS: Final = f"@price:({'|'.join(map(str, range(MIN_PRICE, MAX_PRICE + 1)))})"


class SearchWorkload(Workload):
    """One run, with asynchronous replication."""

    def _is_linearizable(self) -> bool:
        """Return whether all queries of the next round are answered by up-to-date masters."""
        return False

    async def _run_round(self, round: Round, clients: Sequence[Client]) -> None:
        deployment = self._deployment
        searchers = [self._make_searcher(number, *each) for number, each in enumerate(CLIENTS)]
        is_linearizable, losses = self._is_linearizable(), self.counts["losses reported"]
        try:
            await super()._run_round(round, [*clients, *searchers])
        finally:
            for searcher in searchers:
                await searcher.close()
        if self.counts["losses reported"] > losses:
            await deployment.insist(self._create_indexes)
        elif is_linearizable:
            for surprise in (each for searcher in searchers for each in searcher.surprises):
                raise Broken(surprise)
        self.counts["queries"] += sum(searcher.queries for searcher in searchers)
        await deployment.insist(self._compare_indexes)
        await deployment.insist(self._compare_words)

    def _make_searcher(self, number: int, is_routed: bool, timeouts: float) -> SearchClient:
        name = f"search{self.counts['rounds']}-{number}"
        common = (self._deployment, self._ledger, self._requests)
        timeout = timeouts * self._platform.timeout
        return SearchClient(name, *common, is_routed=is_routed, timeout=timeout)

    async def _check(self) -> None:
        if not self.counts["rounds"]:
            if isinstance(cluster := self._deployment, Cluster):
                # Otherwise a restart would lose the log that `_let_voter_write` turns on.
                extend_config(cluster.voter, ["appendonly yes"])
            await self._deployment.insist(self._create_indexes)
        await super()._check()

    async def _let_voter_write(self) -> None:
        """Let the master without replicas store definitions. A fault may undo this."""
        if isinstance(cluster := self._deployment, Cluster):
            await cluster.let_voter_write()

    async def _create_indexes(self) -> None:
        await self._let_voter_write()
        call, master = self._deployment.call, self._deployment.masters[0]
        for name in sorted(DEFINITIONS.keys() - await call(master, "FT._LIST")):
            await call(master, *DEFINITIONS[name])
        await call(master, "FT.DICTADD", DICTIONARY, *(f"word{n}" for n in range(FIRST_WORDS)))

    async def _compare_words(self) -> None:
        """Raise NotYet unless all servers have the synonyms and the dictionary of one master."""
        deployment = self._deployment
        for request in (("FT.DICTDUMP", DICTIONARY), *(("FT.SYNDUMP", kind) for kind in KINDS)):
            expected = await deployment.call(deployment.masters[0], *request)
            for server in (*deployment.nodes, *deployment.routers):
                if await deployment.call(server, *request) != expected:
                    raise NotYet(f"{server.name} has another reply to {request}")

    async def _compare_indexes(self) -> None:
        """Raise NotYet unless all indexes agree with the data. Keys may still be expiring."""
        deployment = self._deployment
        await deployment.check_health()
        await self._let_voter_write()
        expected: dict[bytes, set[bytes]] = {name: set() for name in DEFINITIONS}
        for master in deployment.masters:
            await self._scan(master, expected)
        names = {*DEFINITIONS, *await deployment.call(deployment.masters[0], "FT._LIST")}
        for server in (*deployment.nodes, *deployment.routers):
            if (listed := set(await deployment.call(server, "FT._LIST"))) != names:
                raise NotYet(f"{server.name} has the indexes {listed}, not {names}")
            for name in sorted(names):
                query = make_query(name, MIN_PRICE)
                if name == ALL_HASHES:
                    query = ["FT.SEARCH", name, "*", *ALL_NAMES]
                hits = read_hits(await deployment.call(server, *query))
                if wrong := hits ^ expected[name.partition(b":")[0]]:
                    raise NotYet(f"at {server.name}, {name!r} and the data differ in {wrong}")
                self.counts["indexes compared"] += 1
            reply = await deployment.call(server, "FT.SEARCH", ALL_HASHES, PRICE_WORDS, *ALL_NAMES)
            if wrong := read_hits(reply) ^ expected[b"HASH"]:
                raise NotYet(f"at {server.name}, the text index and the data differ in {wrong}")

    async def _scan(self, master: Process, found: dict[bytes, set[bytes]]) -> None:
        """Add the master's keys that the query of each index should find."""
        deployment = self._deployment
        _, hashes = await deployment.call(master, "SCAN", 0, "TYPE", "hash", "COUNT", 1_000_000)
        found[ALL_HASHES].update(hashes)
        for kind, command in zip(KINDS, ("HGET", "JSON.GET"), strict=True):
            keys = await deployment.call(master, "KEYS", b"{?}%b:*" % kind)
            # One by one: each may wait for a slow child, so a pipeline could time out.
            prices = [await deployment.call(master, command, key, "price") for key in keys]
            pairs = zip(keys, prices, strict=True)
            found[kind].update(key for key, price in pairs if int(price or 0) >= MIN_PRICE)


class SyncSearchWorkload(SearchWorkload, SyncWorkload):
    """One run, with synchronous replication."""

    def _is_linearizable(self) -> bool:
        return self._deployment.router is not None

    async def _read_shop(self, shop: Shop) -> tuple[dict[bytes, list[bytes]], dict[bytes, int]]:
        # No shard forgets a transaction while one of its participants refuses writes.
        await self._let_voter_write()
        return await super()._read_shop(shop)
