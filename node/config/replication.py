"""The directives of replication that have an effect."""

from typing import Final

from sentrio.node.config.directive import (
    INT_MAX,
    Bool,
    ConfigError,
    Directive,
    Enum,
    Integer,
    Memory,
    Scope,
    Text,
)
from sentrio.node.config.special import MasterAddress, ServerAddresses
from sentrio.node.config.syntax import INT64_MAX
from sentrio.node.protocol.ports import MAX_PORT

MASTERS: Final[list[Directive]] = [
    Integer(
        "min-replicas-to-write",
        0,
        0,
        INT_MAX,
        "Refuse writes if fewer replicas than this are connected and up to date; 0 for no minimum.",
        aliases=("min-slaves-to-write",),
    ),
    Integer(
        "min-replicas-max-lag",
        10,
        0,
        INT_MAX,
        "Seconds without an acknowledgement after which a replica does not count for "
        "`min-replicas-to-write`.",
        aliases=("min-slaves-max-lag",),
    ),
    Integer(
        "repl-ping-replica-period",
        10,
        1,
        INT_MAX,
        "Seconds between pings to replicas.",
        aliases=("repl-ping-slave-period",),
    ),
    Integer(
        "repl-timeout",
        60,
        1,
        INT_MAX,
        "Seconds without data after which a replication link is closed.",
    ),
    Bool("repl-disable-tcp-nodelay", False, "Send replicas fewer, larger packets."),
    Memory(
        "repl-backlog-size",
        1024 * 1024,
        1,
        INT64_MAX,
        "Size of the replication backlog, which allows partial resyncs.",
        clamp=(16 * 1024, INT64_MAX),
    ),
    Memory(
        "repl-log-size",
        0,
        0,
        INT64_MAX,
        "Size of all incremental AOF files up to which rewritten ones are kept, so that replicas "
        "can catch up from disk; 0 keeps at least 1 GB plus half the size of the base file.",
    ),
    Integer(
        "repl-backlog-ttl",
        3600,
        0,
        INT64_MAX,
        "Seconds without replicas after which the backlog is freed; 0 for never.",
    ),
    Integer(
        "shutdown-timeout",
        10,
        0,
        INT_MAX,
        "Seconds that a shutdown waits for replicas to catch up, or for one to take over.",
    ),
    Bool(
        "repl-diskless-sync",
        True,
        "Send the snapshot of a full resync directly to the replicas, without a file.",
    ),
    Integer(
        "repl-diskless-sync-delay",
        5,
        0,
        INT_MAX,
        "Seconds to wait for more replicas before a diskless full resync.",
    ),
    Integer(
        "repl-diskless-sync-max-replicas",
        0,
        0,
        INT_MAX,
        "Number of waiting replicas at which a diskless full resync starts at once; 0 for none.",
    ),
]

LINKS: Final[list[Directive]] = [
    MasterAddress(
        "replicaof",
        (),
        "Host and port of the master to replicate.",
        aliases=("slaveof",),
        mutable=False,
        multiple=True,
        scope=Scope.NODE,
    ),
    Text(
        "masterauth",
        "",
        "Password for authentication with the master.",
        aliases=("primaryauth",),
        sensitive=True,
        absent_if_empty=True,
        router_copy=True,
    ),
    Text(
        "masteruser",
        "",
        "User name for authentication with the master.",
        aliases=("primaryuser",),
        sensitive=True,
        absent_if_empty=True,
        router_copy=True,
    ),
    Bool(
        "replica-serve-stale-data",
        True,
        "Serve clients while the link to the master is down.",
        aliases=("slave-serve-stale-data",),
    ),
    Bool(
        "replica-read-only",
        True,
        "Refuse clients' writes on a replica.",
        aliases=("slave-read-only",),
    ),
    Bool(
        "replica-lazy-flush",
        False,
        "Free the old dataset in the background when a full resync replaces it.",
        aliases=("slave-lazy-flush",),
    ),
    Bool(
        "replica-ignore-maxmemory",
        True,
        "Ignore `maxmemory` on a replica, which then evicts only the keys that the master evicts.",
        aliases=("slave-ignore-maxmemory",),
    ),
    Integer(
        "replica-priority",
        100,
        0,
        INT_MAX,
        "Rank by which sentinels choose a replica to promote, lowest first; 0 for never.",
        aliases=("slave-priority",),
    ),
    Bool("replica-announced", True, "Let sentinels list this replica."),
    Text(
        "replica-announce-ip",
        "",
        "Address to announce to the master.",
        aliases=("slave-announce-ip",),
        absent_if_empty=True,
        scope=Scope.NODE,
    ),
    Integer(
        "replica-announce-port",
        0,
        0,
        MAX_PORT,
        "Port to announce to the master.",
        aliases=("slave-announce-port",),
        scope=Scope.NODE,
    ),
    Enum(
        "repl-diskless-load",
        "disabled",
        ("disabled", "on-empty-db", "swapdb", "flushdb"),
        "When a replica loads a full resync directly, without a file. `flushdb` acts as "
        "`disabled`, so that a failed transfer does not cost the replica its data.",
        deny_loading=True,
    ),
    Bool(
        "replica-ignore-disk-write-errors",
        False,
        "Continue to replicate when the replica cannot write to its disk, instead of exiting. "
        "With `sync-replication`, a replica never exits for this reason.",
    ),
    Enum(
        "propagation-error-behavior",
        "resync",
        ("ignore", "panic", "panic-on-replicas", "resync"),
        "What happens when a command from the master or from the append-only file fails. With "
        "`resync`, which only Sentrio has, the start is refused, and a replica drops the link and "
        "gets all data again, after a pause that doubles from 1 second to 5 minutes. `panic` ends "
        "the server, and `ignore` skips the command. A failed SELECT is never skipped.",
    ),
    Text(
        "bind-source-addr",
        "",
        "Local address for outgoing connections.",
        absent_if_empty=True,
        scope=Scope.NODE,
        needs_secret=True,
    ),
]

NO_SENTINELS: Final = "sync-replication needs the addresses of the sentinels in sync-sentinels"


def _check_name(name: str) -> None:
    if not name or not name.isprintable() or " " in name:
        raise ConfigError("the name must not be empty, and must have no spaces")


SYNCHRONOUS: Final[list[Directive]] = [
    Bool(
        "sync-replication",
        False,
        "Reply to a write only when all in-sync replicas have it, and promote no other replica. "
        "Sentinels turn this on unless `no` is explicit. In a cluster, `sync-sentinels` decides.",
        deny_loading=True,
        scope=Scope.NODE,
    ),
    ServerAddresses(
        "sync-sentinels",
        (),
        "The sentinels that store the in-sync set. It changes only while most of them answer. "
        "They make a cluster a managed one.",
        multiple=True,
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Text(
        "sync-master-name",
        "mymaster",
        "Name under which the sentinels monitor this node's master. Not used in a cluster.",
        check=_check_name,
    ),
    Text(
        "sync-sentinel-user",
        "",
        "User name for authentication with `sync-sentinels`.",
        sensitive=True,
        absent_if_empty=True,
        scope=Scope.NODE,
    ),
    Text(
        "sync-sentinel-pass",
        "",
        "Password for authentication with `sync-sentinels`.",
        sensitive=True,
        absent_if_empty=True,
        scope=Scope.NODE,
    ),
    Integer(
        "min-sync-replicas",
        0,
        0,
        INT_MAX,
        "With `sync-replication`, refuse writes if fewer replicas than this are in sync.",
    ),
    Bool("sync-eligible", True, "Let this replica join the in-sync set, and so be promoted."),
    Integer(
        "sync-replica-timeout",
        1000,
        100,
        INT_MAX,
        "How many milliseconds a replica may delay replies before it leaves the in-sync set.",
    ),
    Integer(
        "sync-busy-timeout",
        15000,
        0,
        INT_MAX,
        "For how many milliseconds one request may keep a master busy before it can be replaced.",
    ),
    Text(
        "sync-state-file",
        "sync-state.json",
        "File in which the node keeps its identity in the in-sync set.",
        mutable=False,
        scope=Scope.NODE,
    ),
]

SECTIONS: Final[list[tuple[str, list[Directive]]]] = [
    ("Replicas", MASTERS),
    ("Being a replica", LINKS),
    ("Synchronous replication", SYNCHRONOUS),
]
