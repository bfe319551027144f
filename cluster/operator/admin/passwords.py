"""`password add` and `password retire`: change the default user's password in a managed cluster.

Each is one ACL SETUSER, so it needs a majority of the sentinels, but no particular server.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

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
from sentrio.cluster.operator.model.users import OLD_PASSWORD, SEEDED, fetch_user_reports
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
        if each.secret == pool.credentials.password or hash_value(each.password) in hashes:
            files.append(each)
        else:
            display.warn(f"{each.folder} stays as it is, since it belongs to another cluster.")
    change = _retire if request.is_retiring else _add
    is_changed = await change(pool, request, hashes, files, display)
    return {"kind": "password", "changed": is_changed}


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
    await _set_rules(pool, rules)
    for each in outdated:
        each.replace_password(new)
    for each in stored:
        display.say(f"The new password is in {each.readable}")
    display.good("All servers accept the new password")
    if set(hashes) - {digest}:
        display.step(OLD_PASSWORD)
    return bool(rules or outdated)


async def _retire(
    pool: NodePool,
    _: PasswordRequest,
    hashes: Sequence[str],
    files: Sequence[CredentialFiles],
    display: Display,
) -> bool:
    rules = [f"!{digest}" for digest in hashes[:-1]]
    for each in files if rules else ():
        # An interrupted `add` may have generated a password that nobody knows.
        if each.has_hosts and hash_value(each.password) != hashes[-1]:
            raise Refused(
                f"{each.folder} lacks the password that was added last. Run `sentrio cluster "
                f"password add` again, with that password in {NEW_VARIABLE} if you know it."
            )
    if rules:
        display.say("All servers will refuse every password but the one that was added last")
    if display.dry_run:
        return False
    if rules:
        display.confirm("Retire the old password?")
    await _set_rules(pool, rules)
    display.good("Only the last password is valid. Logged-in clients keep working.")
    return bool(rules)


async def _set_rules(pool: NodePool, rules: Sequence[str]) -> None:
    """Change the default user. Without ``rules``, this waits until all servers have the user."""
    try:
        await pool.call(pool.entry, "ACL", "SETUSER", "default", *rules)
    except ErrorReply as error:
        if error.code == "REFUSED":
            raise Refused(error.text.partition(" ")[2]) from None
        raise
