"""`users`: reports and applies changes of the nodes' configured users (:mod:`..model.users`)."""

from __future__ import annotations

from typing import Any, Final

import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool, pause_polling
from sentrio.cluster.operator.model.users import (
    LOADING,
    OPENING,
    SEEDED,
    UNSEEDED,
    UserReports,
    diagnose_users,
    fetch_user_reports,
    is_pending,
)
from sentrio.node.client.errors import ErrorReply

RESTORE: Final = "RESTORE"
REPLACE: Final = "REPLACE"
OPEN: Final = "OPEN"
LOADING_TIMEOUT_SECONDS: Final = 60.0
"""How long nodes that have just started may take to get the users from the sentinels."""


async def apply_declaration(pool: NodePool, display: Display, option: str = "") -> None:
    """Apply the nodes' declaration if it has changed, and print what is not applied.

    ``option`` is REPLACE or OPEN of CLUSTER DECLARE-USERS, or "".

    Every deployment calls this once its servers have started. It does nothing in a plain cluster.
    Raises Declined, Failed, Refused, Unreachable.
    """
    reports = await _await_reports(pool)
    if is_pending(reports) or (reports and option == OPEN):
        await _declare(pool, reports, option, display)
        reports = await fetch_user_reports(pool, reports)
    _report(reports, display)
    for report in list(reports.values())[:1]:
        if report.state == SEEDED and report.passwords and not report.declares_password:
            display.say(
                "The default user has a password, although `requirepass` is not set. To open the "
                f"cluster, send {OPENING}."
            )


async def manage_users(
    pool: NodePool, applies: bool, restores: bool, display: Display
) -> dict[str, Any]:
    """Print how the users differ from the declaration, after applying or restoring it if asked.

    Return the result for `--json`. Raises Declined, Failed, Refused, Unreachable.
    """
    if not (await pool.survey()).is_managed:
        raise Refused("In a plain cluster, each node has its own users. Use ACL LOAD on each.")
    reports = await _await_reports(pool)
    if not reports:
        raise Refused("No node answers CLUSTER USERS. Log in with the cluster secret.")
    changed = []
    if applies or restores:
        changed = await _declare(pool, reports, RESTORE * restores, display)
        reports = await fetch_user_reports(pool, reports)
    findings = _report(reports, display)
    if not findings:
        display.good("The nodes' configured users and password are applied")
    return {"changed": changed, "findings": findings}


async def _await_reports(pool: NodePool) -> UserReports:
    """Return the reports once no node waits for the users. Raises Failed, Refused, Unreachable."""
    topology = await pool.survey()
    nodes = [member.address for member in topology.in_order()] if topology.is_managed else []
    deadline = trio.current_time() + LOADING_TIMEOUT_SECONDS
    while True:
        began = trio.current_time()
        reports = await fetch_user_reports(pool, nodes)
        waiting = [str(node) for node, report in reports.items() if report.state == LOADING]
        # The last node to report its users seeds the catalog, which takes only a moment.
        is_seeding = len(reports) == len(topology.lines()) and any(
            report.state == UNSEEDED for report in reports.values()
        )
        is_seeding &= not any(report.obstacle for report in reports.values())
        if waiting and began > deadline:
            raise Failed(
                f"The configured users cannot be applied, because {', '.join(waiting)} cannot get "
                "the current ones. Start the sentinels, and run `sentrio cluster users --apply`."
            )
        if not (waiting or is_seeding) or began > deadline:
            return reports
        await pause_polling(began)


async def _declare(
    pool: NodePool, reports: UserReports, option: str, display: Display
) -> list[str]:
    """Return the names of the changed users. Raises Declined, Failed, Refused, Unreachable."""
    node, report = next(iter(reports.items()))
    if option == RESTORE and report.withheld:
        display.say(f"These users will be restored as configured: {', '.join(report.withheld)}")
    if display.dry_run:
        return []
    display.confirm("Apply the nodes' configured users and password?")
    try:
        names = await pool.call(node, "CLUSTER", "DECLARE-USERS", *option.split())
    except ErrorReply as error:
        kind = Refused if error.code == "REFUSED" else Failed
        raise kind(f"The configured users were not applied: {error.text}") from None
    changed = [name.decode(errors="replace") for name in names]
    if changed:
        display.good(f"Applied the configuration of these users: {', '.join(changed)}")
    return changed


def _report(reports: UserReports, display: Display) -> list[str]:
    findings = diagnose_users(reports)
    for finding in findings:
        (display.warn if finding.is_risk else display.say)(finding.text)
    return [finding.text for finding in findings]
