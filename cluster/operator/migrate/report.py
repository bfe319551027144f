"""Says what a migration will and will not carry over, before anything is written."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.operator.backup.attempts import is_transient
from sentrio.cluster.operator.backup.preflight import check_databases
from sentrio.cluster.operator.backup.servers import ShardMaster, format_slots
from sentrio.cluster.operator.backup.unsupported import admit_omissions
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.migrate.source import Source
from sentrio.cluster.operator.model.clocks import MAX_SKEW_SECONDS
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.resharding.data_types import choose_checks
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import count_keys, parse_info, parse_subfields
from sentrio.node.protocol.slots import ALL_SLOTS, SLOTS

FIRST_VERSION: Final = 7
# The classes in `notify-keyspace-events A` that apply to Sentrio's built-in types.
EVENT_CLASSES: Final = frozenset(b"g$lshzxet")
MODULE_EVENT_CLASS: Final = frozenset(b"d")  # events of module types, such as JSON.SET
# Commands that only replicas, operators and this program send.
INTERNAL_COMMANDS: Final = frozenset(("psync", "sync", "replconf", "ft._list"))
COST_OF_SCANNING: Final = (
    "Without PSYNC, the keys are read by SCAN and DUMP, and again after each keyspace "
    "notification, however large they are. Consumer groups and filters change without "
    "notifications, so they are copied again at the end, which lengthens the pause."
)


def check_pair(sources: Sequence[ShardMaster], targets: Sequence[ShardMaster]) -> None:
    """Raise Refused unless a migration from ``sources`` to ``targets`` is possible."""
    if {master.history for master in sources} & {master.history for master in targets}:
        raise Refused("SOURCE and TARGET have the same data: they are one deployment.")
    if targets[0].is_replica:
        raise Refused(f"{targets[0].name} is a replica. Name its master as TARGET.")
    if missing := ALL_SLOTS & ~sum(master.slots for master in targets):
        raise Refused(
            f"No master of the target owns the slots {format_slots(missing)}. Run `sentrio cluster "
            "create` or `sentrio cluster fix` first."
        )
    for master in sources:
        if int(master.info["redis_version"].partition(".")[0]) < FIRST_VERSION:
            raise Refused(
                f"{master.name} runs {master.product}, and `sentrio migrate` needs 7.0 or later. "
                "Make a Sentrio node its replica instead, as docs/how-to/migrating.md shows."
            )


async def check_types(
    source: Source, sources: Sequence[ShardMaster], pool: NodePool, targets: Sequence[ShardMaster]
) -> None:
    """Raise Refused if the source has keys that the target cannot read. May scan the source."""
    checks = set()
    for master in targets:
        async with pool.connected(master.address) as connection:
            checks.update(await choose_checks(connection))
    for master in sources:
        for database in count_keys(master.info):
            async with source.pool.connected(master.address, database) as connection:
                for check in checks:
                    await check(connection, range(SLOTS))


async def check_notifications(
    source: Source, sources: Sequence[ShardMaster], failure: type[Failed | Refused]
) -> list[ShardMaster]:
    """Raise ``failure`` if a master does not publish all key event notifications.

    Returns the masters whose `notify-keyspace-events` or INFO commandstats cannot be read.
    """
    hidden = []
    for master in sources:
        requests = [["CONFIG", "GET", "notify-keyspace-events"], ["MODULE", "LIST"]]
        requests.append(["INFO", "commandstats"])
        reply, modules, statistics = await source.pool.pipeline(master.address, requests)
        if isinstance(reply, ErrorReply) and is_transient(reply):
            raise reply
        # Also require the events of module types, unless the server reports that it has no modules.
        needed = EVENT_CLASSES if modules == [] else EVENT_CLASSES | MODULE_EVENT_CLASS
        if not isinstance(reply, list) or not reply or not parse_info(statistics):
            hidden.append(master)
        elif b"E" not in reply[1] or not (b"A" in reply[1] or needed.issubset(reply[1])):
            raise failure(
                f"{master.name} does not publish all changes. Set its `notify-keyspace-events` to "
                "EA and run the command again, or copy once with --no-follow."
            )
    return hidden


async def report(
    source: Source,
    sources: Sequence[ShardMaster],
    pool: NodePool,
    targets: Sequence[ShardMaster],
    may_skip: bool,
    display: Display,
) -> list[str]:
    """Print and return what will not be migrated.

    Raises Refused if the target lacks a database in which the source has keys. Without
    ``may_skip``, that is also raised if the target cannot take the source's search indexes.
    """
    last = max((number for master in sources for number in count_keys(master.info)), default=0)
    for master in targets:
        await check_databases(pool, master, last, "source")
    requests = [["ACL", "USERS"], ["FT._LIST"], ["INFO", "commandstats"], ["TIME"]]
    users, indexes, statistics, there = await source.pool.pipeline(sources[0].address, requests)
    called = {
        name.removeprefix("cmdstat_").partition("|")[0]
        for name, line in parse_info(statistics).items()
        if parse_subfields(line).get("calls", "0") != "0"
    }
    used = sorted(called - INTERNAL_COMMANDS)
    here, known = await pool.pipeline(targets[0].address, [["TIME"], ["COMMAND", "INFO", *used]])
    left = ["settings", "scripts of SCRIPT LOAD, which clients load again"]
    if isinstance(users, list) and (names := [each for each in users if each != b"default"]):
        left.append(f"the users {b', '.join(names).decode(errors='replace')}")
    if isinstance(indexes, list) and indexes:
        listed = f"the search indexes {b', '.join(indexes).decode(errors='replace')}"
        if targets[0].takes_definitions:
            display.say(f"The definitions of {listed} are checked before anything is written.")
        else:
            admit_omissions([listed], may_skip, display, Refused)
            left.append(listed)
    display.say(f"Not carried over: {'; '.join(left)}.")
    if used and isinstance(known, list):
        if unknown := [name for name, entry in zip(used, known, strict=True) if entry is None]:
            display.warn(f"Clients use commands that the target lacks: {', '.join(unknown)}.")
    if isinstance(here, list) and isinstance(there, list):
        if (difference := abs(int(here[0]) - int(there[0]))) > MAX_SKEW_SECONDS:
            display.warn(f"The two clocks differ by {difference} s, and so will the keys' TTLs.")
    needed = sum(int(master.info.get("used_memory_dataset", 0)) for master in sources)
    limits = [int(master.info.get("maxmemory", 0)) for master in targets if master.slots]
    if all(limits) and sum(limits) < needed:
        display.warn(
            f"The source's data takes {needed >> 20} MiB, and the target's `maxmemory` adds up to "
            f"{sum(limits) >> 20} MiB."
        )
    return left
