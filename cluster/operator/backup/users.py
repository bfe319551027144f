"""Saves and restores ACL users as the lines of ACL LIST, which contain only password hashes.

A restore creates the users that the target lacks, and never changes an existing user. So it cannot
lock out the operator, or the replicas, sentinels and routers that log in with the target's own
passwords.

Nor does it bring back a user that may have been deleted since the backup, unless the operator names
it. The catalog of a managed cluster remembers such users, though not without limit. Other targets
remember nothing. So every missing user counts as deleted on the deployment that was backed up, and
on one that has keys but no seeded catalog.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple, TypeAlias

from sentrio.cluster.operator.backup.attempts import gather, is_transient
from sentrio.cluster.operator.backup.servers import Servers, ShardMaster
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.cli.replies import format_data
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Request
from sentrio.node.client.errors import ErrorReply, Unreachable

Users: TypeAlias = dict[bytes, list[bytes]]
"""The rules of each user, by name."""


def parse_users(lines: Iterable[bytes]) -> Users:
    """Parse the lines of ACL LIST. Drop Valkey's default rule `alldbs`, which Redis refuses.

    >>> parse_users([b"user shop on ~shop:* alldbs +get"])
    {b'shop': [b'on', b'~shop:*', b'+get']}
    """
    return {
        name: [rule for rule in rules if rule != b"alldbs"]
        for _, name, *rules in (line.split(b" ") for line in lines)
    }


def format_users(users: Users) -> bytes:
    """Return the content of an `aclfile` with these users."""
    return b"".join(b" ".join([b"user", name, *rules]) + b"\n" for name, rules in users.items())


async def list_users(pool: NodePool, address: Address) -> Users:
    """Return a server's users.

    Raises Refused if the server rejects ACL LIST, and ErrorReply or Unreachable for a transient
    failure.
    """
    try:
        return parse_users(await pool.call(address, "ACL", "LIST"))
    except ErrorReply as error:
        if is_transient(error):
            raise
        raise Refused(
            f"{address} does not list its users: {error.text}. Give the user the right +acl|list, "
            "or use --no-users."
        ) from None


async def collect_users(pool: NodePool, masters: Sequence[ShardMaster], display: Display) -> Users:
    """Return the users of all masters. If a user's rules differ, the first master wins."""
    users: Users = {}
    differing = set()
    for own in await gather(lambda master: list_users(pool, master.address), masters):
        differing |= {name for name, rules in own.items() if users.setdefault(name, rules) != rules}
    if differing:
        display.warn(
            f"The masters have different rules for the users {format_names(differing)}. "
            "The backup has those of the first shard that knows the user."
        )
    return users


class TargetHistory(NamedTuple):
    """What was known of a target before a restore wrote anything to it."""

    is_origin: bool = False  # whether it is the deployment that was backed up
    had_keys: bool = False


async def find_withheld(
    pool: NodePool, master: ShardMaster, users: Users, history: TargetHistory
) -> set[bytes]:
    """Return those users that must not be created on any server that lacks them.

    Raises ErrorReply and Unreachable.
    """
    if history.is_origin:
        return set(users)
    remembers_all, deleted = False, []
    if master.is_managed:
        (reply,) = await pool.pipeline(master.address, [["CLUSTER", "USERS", "DELETED"]])
        if not isinstance(reply, ErrorReply):
            remembers_all, deleted = reply
        elif is_transient(reply):
            raise reply
    if history.had_keys and not remembers_all:
        return set(users)
    return users.keys() & deleted


def describe_skipped(names: Iterable[bytes]) -> str:
    """Return the warning about the users that a restore does not bring back."""
    return (
        f"Skipping the users {format_names(names)}, which may have been deleted since the backup. "
        "To bring one back with its old passwords, pass --restore-user NAME."
    )


async def restore_users(
    servers: Servers, master: ShardMaster, users: Users, withheld: set[bytes], display: Display
) -> tuple[int, set[bytes]]:
    """Create the missing users on all servers, except for those in ``withheld``.

    Return how many users were new to ``master``, and those that it still lacks.

    Raises Failed, Refused, ErrorReply and Unreachable.
    """
    pool = servers.pool
    present = await list_users(pool, master.address)
    if kept := [name for name in users if present.get(name, users[name]) != users[name]]:
        display.warn(
            f"These users already exist, and keep their current passwords and rules, which differ "
            f"from the backup's: {format_names(kept)}."
        )
    skipped = withheld - present.keys()
    users = {name: rules for name, rules in users.items() if name not in withheld}
    missing = {name: rules for name, rules in users.items() if name not in present}
    # Include the users that this master already has with the same rules, because an earlier attempt
    # may have created them here but not on the other servers.
    wanted = {name: rules for name, rules in users.items() if name not in kept}
    absent = list(servers.absent)
    for address in servers.reachable if wanted.keys() - {b"default"} else []:
        try:
            await _create(pool, address, wanted)
            # A managed cluster stores its users in the catalog.
            if (fault := await _save(pool, address)) and not master.is_managed:
                display.warn(f"{address} has the users in memory only: {fault}")
        except Unreachable:
            if address == master.address:
                raise
            absent.append(str(address))
    if missing and absent:
        display.warn(f"Check the users on {', '.join(absent)}, which did not answer.")
    return len(missing), skipped


def _make_request(name: bytes, rules: list[bytes]) -> Request:
    return ["ACL", "SETUSER", name, *rules]


async def _create(pool: NodePool, address: Address, users: Users) -> None:
    present = await list_users(pool, address)
    for name in users.keys() - present.keys():
        try:
            await pool.call(address, *_make_request(name, users[name]))
        except ErrorReply as error:
            if is_transient(error):
                raise
            raise Failed(
                f"The keys are restored, but {address} refuses the user {format_names([name])}: "
                f"{error.text}. Create that user yourself and run the command again, or add "
                "--no-users."
            ) from None


async def _save(pool: NodePool, address: Address) -> str:
    """Save a server's users to its `aclfile`, or else its config file. Return any error text."""
    (reply,) = await pool.pipeline(address, [["ACL", "SAVE"]])
    if isinstance(reply, ErrorReply) and "not configured" in reply.text:
        (reply,) = await pool.pipeline(address, [["CONFIG", "REWRITE"]])
    return reply.text if isinstance(reply, ErrorReply) else ""


def format_names(names: Iterable[bytes]) -> str:
    """Return the names of users for a message."""
    return ", ".join(format_data(name, len(name)) for name in sorted(names))
