"""`password add` and `password retire`: change the default user's password in a managed cluster.

Each is one change of the catalog, which needs most sentinels, but no particular server.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sentrio.cluster.operator.admin.old_logins import show_old_logins
from sentrio.cluster.operator.admin.password_files import (
    NEW_VARIABLE,
    CredentialFiles,
    PasswordRequest,
    choose_value,
    find_files,
)
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import fetch_routers
from sentrio.cluster.operator.model.users import OLD_PASSWORD, SEEDED, fetch_user_reports
from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.errors import ErrorReply
from sentrio.node.config.credentials import hash_value


async def change_password(
    pool: NodePool, request: PasswordRequest, display: Display
) -> dict[str, Any]:
    """Add a password, or retire all but the last. Return the result for `--json`.

    Raises Declined, ErrorReply, Failed, Refused, Unreachable.
    """
    if not (await pool.survey()).is_managed:
        raise Refused(
            "In a plain cluster, each node has its own password. Send every node `ACL SETUSER "
            "default >NEW`, then `CONFIG SET masterauth NEW`, and once all clients have the new "
            "one, `CONFIG SET requirepass NEW` and CONFIG REWRITE."
        )
    user = parse_pairs(await pool.call_when_loaded(pool.entry, "ACL", "GETUSER", "default"))
    if b"nopass" in user["flags"]:
        raise Refused(
            "The cluster has no password to change. Give its nodes one, or send `CONFIG SET "
            "requirepass PASSWORD`. Clients without it are refused from then on."
        )
    reports = await fetch_user_reports(pool, [pool.entry])
    if any(report.state != SEEDED for report in reports.values()):
        raise Refused(
            "The servers still log in to each other with the password, so it cannot be changed. "
            "Give them all a `cluster-secret` first. `sentrio status` says which ones lack it."
        )
    hashes = [digest.decode() for digest in user["passwords"]]  # the oldest first
    files = []
    for each in find_files(request.folders):
        is_own = each.secret in (pool.credentials.secret, pool.credentials.password)
        if is_own or hash_value(each.password) in hashes:
            files.append(each)
        else:
            display.warn(f"{each.folder} stays as it is, since it belongs to another cluster.")
    if not request.is_retiring:
        return {"kind": "password", "changed": await _add(pool, request, hashes, files, display)}
    _check_files(hashes, files)
    clients = await show_old_logins(
        pool, await _list_servers(pool), "password", hashes[-1], display
    )
    is_changed = await _retire(pool, hashes, bool(clients), display)
    return {"kind": "password", "changed": is_changed, "clients": clients}


async def _list_servers(pool: NodePool) -> list[Address]:
    """Return the nodes, routers and sentinels. Raises Refused, Unreachable."""
    topology = await pool.survey()
    nodes = [member.address for member in topology.in_order()]
    absent = [line.address for line in topology.absent.values() if line.is_usable]
    routers = [router.address for router in await fetch_routers(pool, nodes)]
    settings = parse_pairs(await pool.call(pool.entry, "CONFIG", "GET", "sync-sentinels"))
    return [
        *nodes,
        *absent,
        *routers,
        *map(parse_address, settings.get("sync-sentinels", "").split()),
    ]


async def _add(
    pool: NodePool,
    request: PasswordRequest,
    hashes: Sequence[str],
    files: Sequence[CredentialFiles],
    display: Display,
) -> bool:
    stored = [each for each in files if each.has_hosts]
    # A repeated command keeps the password that the first one has generated.
    added = [each.password for each in stored if hashes[1:][-1:] == [hash_value(each.password)]]
    new = choose_value(request.new or next(iter(added), ""), bool(stored), "password")
    digest = hash_value(new)
    # `retire` keeps the last password, so one that is already valid moves to the end.
    rules = [] if digest in hashes[-1:] else [*[f"!{digest}"] * (digest in hashes), f"#{digest}"]
    outdated = [each for each in files if each.password != new]
    if rules:
        display.say("All servers will accept the new password")
    for each in outdated:
        display.say(f"The files in {each.folder} will get the new password")
    if display.dry_run:
        return False
    if rules or outdated:
        display.confirm("Change the password?")
    await _change_users(pool, "ACL", "SETUSER", "default", *rules)
    for each in outdated:
        each.replace_password(new)
    for each in stored:
        display.say(f"The new password is in {each.readable}")
    display.good("All servers accept the new password")
    if set(hashes) - {digest}:
        display.step(OLD_PASSWORD)
    return bool(rules or outdated)


def _check_files(hashes: Sequence[str], files: Sequence[CredentialFiles]) -> None:
    for each in files if len(hashes) > 1 else ():
        # An interrupted `add` may have generated a password that nobody knows.
        if each.has_hosts and hash_value(each.password) != hashes[-1]:
            raise Refused(
                f"{each.folder} lacks the password that was added last. Run `sentrio cluster "
                f"password add` again, with that password in {NEW_VARIABLE} if you know it."
            )


async def _retire(
    pool: NodePool, hashes: Sequence[str], has_clients: bool, display: Display
) -> bool:
    if len(hashes) > 1:
        display.say("All servers will refuse every password but the one that was added last")
    if display.dry_run:
        return False
    is_changing = len(hashes) > 1 or has_clients
    if is_changing:
        display.confirm("Retire the old password?")
    await _change_users(pool, "CLUSTER", "RETIRE-PASSWORDS", hashes[-1])
    if is_changing:
        display.good(
            "Only the last password is valid. All servers that answer have closed the other logins."
        )
    else:
        display.warn(
            "Nothing was changed, because the cluster has only one password, which stays valid. "
            "To replace it, first run `sentrio cluster password add`."
        )
    return is_changing


async def _change_users(pool: NodePool, *words: str) -> None:
    """Send a change. Even if it changes nothing, this waits until all servers have the users."""
    try:
        await pool.call(pool.entry, *words)
    except ErrorReply as error:
        if error.code == "REFUSED":
            raise Refused(error.text.partition(" ")[2]) from None
        raise
