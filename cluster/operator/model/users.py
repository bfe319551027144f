"""Compares the users of a managed cluster with its *declaration*, the nodes' configured users.

:mod:`sentrio.catalog.user_changes` has the rules by which a declaration is applied.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, parse_pairs
from sentrio.node.client.errors import ErrorReply, Unreachable

SEEDED: Final = "seeded"
UNSEEDED: Final = "unseeded"
LOADING: Final = "loading"
OLD_PASSWORD: Final = (
    "The old password still works. Once all clients have the new one, run `sentrio cluster "
    "password retire`."
)
OPENING: Final = "ACL SETUSER default on nopass"
"""The command that lets clients in without a password."""


class UserReport(NamedTuple):
    """A node's reply to CLUSTER USERS, which explains the fields."""

    state: str = SEEDED
    obstacle: str = ""
    unsurveyed: tuple[str, ...] = ()
    declaration: str = ""
    file: str = ""
    error: str = ""
    is_new: bool = False
    withheld: tuple[str, ...] = ()
    withholds_nopass: bool = False
    disputed: tuple[str, ...] = ()
    passwords: int = 0

    @property
    def declares_password(self) -> bool:
        """Whether the node's configuration has a `requirepass`."""
        return self.declaration != self.file


UserReports = Mapping[Address, UserReport]


class UserFinding(NamedTuple):
    """Something that an operator should know about the users, with its remedy.

    ``is_fault`` makes the cluster unhealthy. Nothing that a rolling upgrade passes through may do
    that, because an upgrade waits for a healthy cluster. ``is_risk`` is false if the state may be
    deliberate and permanent.
    """

    text: str
    is_fault: bool = False
    is_risk: bool = True


def parse_user_report(reply: Reply) -> UserReport:
    """Return a reply to CLUSTER USERS as a report. Raises ErrorReply."""
    fields = parse_pairs(reply)

    def list_names(field: str) -> tuple[str, ...]:
        return tuple(name.decode(errors="replace") for name in fields[field])

    return UserReport(
        fields["state"],
        fields["obstacle"],
        list_names("unsurveyed"),
        fields["declaration"],
        fields["file"],
        fields["error"],
        bool(fields["is-new"]),
        list_names("withheld"),
        bool(fields.get("nopass")),
        list_names("disputed"),
        fields["passwords"],
    )


async def fetch_user_reports(pool: NodePool, nodes: Iterable[Address]) -> dict[Address, UserReport]:
    """Return the reports of the nodes that answer, and have the command, ordered by address."""
    reports = {}

    async def ask(node: Address) -> None:
        with suppress(ErrorReply, Unreachable):
            (reply,) = await pool.send_repeatable(node, [("CLUSTER", "USERS")])
            reports[node] = parse_user_report(reply)

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(ask, node)
    return dict(sorted(reports.items()))


def is_pending(reports: UserReports) -> bool:
    """Return whether all nodes have the same declaration, and it has not been applied."""
    declarations = {report.declaration for report in reports.values()}
    return len(declarations) == 1 and all(report.is_new for report in reports.values())


def diagnose_users(reports: UserReports) -> list[UserFinding]:
    """Return the findings, the faults first."""
    findings = [
        UserFinding(f"{node} cannot read its ACL file, and would not start: {report.error}", True)
        for node, report in reports.items()
        if report.error
    ]
    seeded = {node: report for node, report in reports.items() if report.state == SEEDED}
    if is_pending(seeded):
        text = (
            "The nodes' configured users or password have changed, but are not applied. Run "
            "`sentrio cluster users --apply`."
        )
        findings.append(UserFinding(text, True))
    findings += map(UserFinding, _explain_differences(seeded))
    if disputed := _join(name for report in seeded.values() for name in report.disputed):
        text = (
            f"The nodes disagreed about these users, who now have only what all nodes allowed: "
            f"{disputed}. Check them, and confirm or correct each with ACL SETUSER."
        )
        findings.append(UserFinding(text))
    if any(report.passwords > 1 for report in seeded.values()):
        findings.append(UserFinding(OLD_PASSWORD))
    if withheld := _join(name for report in seeded.values() for name in report.withheld):
        text = (
            f"The nodes were started with a revoked user or password, which stays revoked: "
            f"{withheld}. Once their configuration lacks it, a restart ends this note. Only if "
            "the revocation was a mistake, run `sentrio cluster users --restore`."
        )
        findings.append(UserFinding(text, is_risk=False))
    if any(report.withholds_nopass for report in seeded.values()):
        text = (
            "The default user is configured with `nopass`, but a configuration never opens a "
            f"cluster. To open it, send {OPENING}."
        )
        findings.append(UserFinding(text, is_risk=False))
    if not seeded and (reason := _explain_unseeded(reports)):
        text = f"Each server still has its own users, because {reason}."
        findings.append(UserFinding(text, is_risk=False))
    return findings


def _join(names: Iterable[object]) -> str:
    return ", ".join(dict.fromkeys(map(str, names)))


def _explain_differences(reports: UserReports) -> Iterator[str]:
    groups: dict[str, list[Address]] = {}
    for node, report in reports.items():
        if not report.error:
            groups.setdefault(report.declaration, []).append(node)
    if len(groups) > 1:
        _, *others = sorted(groups.values(), key=len, reverse=True)
        yield (
            f"The configured users or password of {_join(n for nodes in others for n in nodes)} "
            "differ from the other nodes', so no change to them is applied. Give all nodes the "
            "same ACL file, and restart those that have another `requirepass`."
        )


def _explain_unseeded(reports: UserReports) -> str:
    """Return why the catalog has no users yet, or "" if no node says that it has none."""
    unseeded = {node: report for node, report in reports.items() if report.state == UNSEEDED}
    remedy = "Give all servers the same `cluster-secret`, which must differ from the password"
    if nodes := _join(node for node, report in unseeded.items() if report.obstacle == "node"):
        return f"these nodes lack a secret: {nodes}. {remedy}"
    for kind in ("sentinel", "router"):
        if any(report.obstacle == kind for report in unseeded.values()):
            return f"a {kind} lacks the secret, or is down or outdated. {remedy}"
    if ids := _join(name for report in unseeded.values() for name in report.unsurveyed):
        return f"these nodes are down or outdated: {ids}. Start, upgrade or remove them"
    return ""
