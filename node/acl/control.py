"""The commands that `protected-control` reserves for clients that log in with `cluster-secret`.

These clients are the deployment's own programs and its operators. Every other client is an
application's user, whatever its ACL rules say, and must be unable to influence a failover or to
learn the secret.

The administrative commands that stay available are listed explicitly, so a new administrative
command is reserved by default.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command

NEEDS_CLUSTER_SECRET: Final = (
    b"NOPERM %b is reserved for operators. Log in with the cluster secret as the password."
)

# The administrative commands that do not need the cluster secret, and are subject to the ACL alone.
# A container such as `acl` stands for all its subcommands. The handlers of CONFIG GET, CONFIG SET,
# CLIENT KILL, CLIENT UNBLOCK and CLUSTER ROUTERS restrict their arguments.
UNRESERVED: Final = frozenset(
    (
        *(b"acl", b"config", b"commandlog", b"hotkeys", b"latency", b"slowlog"),
        *(b"bgrewriteaof", b"bgsave", b"lastsave", b"module|list", b"monitor", b"role"),
        *(b"client|kill", b"client|list", b"client|no-evict", b"client|unblock"),
        *(b"cluster|count-failure-reports", b"cluster|getslotmigrations", b"cluster|routers"),
        *(b"cluster|replicas", b"cluster|slaves", b"cluster|suspend_colocation"),
        *(b"sentinel|ckquorum", b"sentinel|cluster", b"sentinel|clusters", b"sentinel|info-cache"),
        *(b"sentinel|get-master-addr-by-name", b"sentinel|master", b"sentinel|masters"),
        *(b"sentinel|get-primary-addr-by-name", b"sentinel|primary", b"sentinel|primaries"),
        *(b"sentinel|myid", b"sentinel|replicas", b"sentinel|sentinels", b"sentinel|slaves"),
        b"sentinel|sync-sets",
    )
)
# Commands for slot migration. They need the cluster secret although Redis does not flag them as
# administrative. MIGRATE also makes the node connect to any address and wait for it.
SLOT_MOVE_COMMANDS: Final = (b"migrate", b"restore-asking", b"trimslots")
# Commands with which a user can cause a failover. Every ACL user that a sentinel logs in as is
# allowed at least one of these commands.
FAILOVER_COMMANDS: Final = (
    *(b"slaveof", b"replicaof", b"cluster|failover"),
    *(b"sentinel|is-master-down-by-addr", b"sentinel|is-primary-down-by-addr"),
)


def is_reserved(command: Command) -> bool:
    """Return whether a command needs the cluster secret, with `protected-control`."""
    if command.name in SLOT_MOVE_COMMANDS:
        return True
    if command.subcommands is not None or "admin" not in command.spec.categories:
        return False
    if command.spec.module:
        return False  # the module API offers no control over a deployment
    return UNRESERVED.isdisjoint((command.name, command.name.partition(b"|")[0]))
