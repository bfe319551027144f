"""The commands that are reserved for clients that log in with `cluster-secret`.

These clients are the deployment's own programs and its operators. How much is reserved for them
depends on the deployment, and each level includes the higher ones:

SECRET   With any secret in a managed cluster, even an open one. Nobody else can read or change the
         secret, or make a server send it to another address.
SERVERS  Once all servers of that cluster have the secret. Nobody else can act as a server or
         announce one either, to whose address the others would send the secret.
CONTROL  With `protected-control`. Every other client is an application's user, whatever its ACL
         rules say, and cannot influence a failover.

The administrative commands that stay available under CONTROL are listed explicitly, so a new
administrative command is reserved by default.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command

# The levels. A request needs the secret if its level is at least `Users.reserved_from`.
UNRESERVED: Final = 0
CONTROL: Final = 1
SERVERS: Final = 2
SECRET: Final = 3
NOTHING_RESERVED: Final = 4

NEEDS_CLUSTER_SECRET: Final = (
    b"NOPERM %b is reserved for operators. Log in with the cluster secret as the password."
)

# The administrative commands that do not need the cluster secret, and are subject to the ACL alone.
# A container such as `acl` stands for all its subcommands. The handlers of CONFIG GET, CONFIG SET,
# CLIENT KILL, CLIENT UNBLOCK and CLUSTER ROUTERS restrict their arguments.
APPLICATION_COMMANDS: Final = frozenset(
    (
        *(b"acl", b"config", b"commandlog", b"hotkeys", b"latency", b"slowlog"),
        *(b"bgrewriteaof", b"bgsave", b"lastsave", b"module|list", b"monitor", b"role"),
        *(b"client|kill", b"client|list", b"client|no-evict", b"client|unblock"),
        *(b"cluster|count-failure-reports", b"cluster|getslotmigrations", b"cluster|routers"),
        *(b"cluster|replicas", b"cluster|slaves", b"cluster|suspend_colocation"),
        *(b"cluster|users", b"cluster|retire-passwords"),
        *(b"sentinel|ckquorum", b"sentinel|cluster", b"sentinel|clusters", b"sentinel|info-cache"),
        *(b"sentinel|get-master-addr-by-name", b"sentinel|master", b"sentinel|masters"),
        *(b"sentinel|get-primary-addr-by-name", b"sentinel|primary", b"sentinel|primaries"),
        *(b"sentinel|myid", b"sentinel|replicas", b"sentinel|sentinels", b"sentinel|slaves"),
        b"sentinel|sync-sets",
    )
)
# The commands above the level CONTROL. The handlers of CONFIG, PUBLISH, REPLCONF, SENTINEL CONFIG,
# SENTINEL SET and SENTINEL SYNC-VOTE restrict their arguments.
LEVELS: Final = {
    b"credentials": SECRET,
    b"sentinel|monitor": SECRET,
    b"sentinel|monitor-cluster": SECRET,
    b"cluster|router_announce": SERVERS,
    b"cluster|syncslots": SERVERS,
    b"sentinel|sync-catalog": SERVERS,
}
# Commands for slot migration. They need the cluster secret although Redis does not flag them as
# administrative. MIGRATE also makes the node connect to any address and wait for it.
SLOT_MOVE_COMMANDS: Final = (b"migrate", b"restore-asking", b"trimslots")
# Commands with which a user can cause a failover. Every ACL user that a sentinel logs in as is
# allowed at least one of these commands.
FAILOVER_COMMANDS: Final = (
    *(b"slaveof", b"replicaof", b"cluster|failover"),
    *(b"sentinel|is-master-down-by-addr", b"sentinel|is-primary-down-by-addr"),
)


def find_level(command: Command) -> int:
    """Return the level at which a command needs the cluster secret, or UNRESERVED."""
    if command.name in LEVELS or command.name in SLOT_MOVE_COMMANDS:
        return LEVELS.get(command.name, CONTROL)
    if command.subcommands is not None or "admin" not in command.spec.categories:
        return UNRESERVED
    if command.spec.module:
        return UNRESERVED  # the module API offers no control over a deployment
    names = command.name, command.name.partition(b"|")[0]
    return CONTROL if APPLICATION_COMMANDS.isdisjoint(names) else UNRESERVED
