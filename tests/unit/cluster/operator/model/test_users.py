"""What the tools say about a cluster's users and its declaration."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.model.users import (
    LOADING,
    UNSEEDED,
    UserReport,
    diagnose_users,
    is_pending,
)
from sentrio.node.client.address import Address

APPLIED = UserReport(declaration="a", passwords=1)
CHANGED = APPLIED._replace(declaration="b", is_new=True)
WITHOUT_SECRET = UserReport(UNSEEDED, "node")


def number(*reports: UserReport) -> dict[Address, UserReport]:
    return {Address("node", port): report for port, report in enumerate(reports, 1)}


@pytest.mark.parametrize(
    ("reports", "text", "is_fault", "is_risk"),
    [
        ((CHANGED, CHANGED), "`sentrio cluster users --apply`", True, True),
        ((APPLIED, UserReport(error="line 3")), "node:2 cannot read its ACL file", True, True),
        ((APPLIED, CHANGED, APPLIED), "of node:2 differ", False, True),
        ((APPLIED._replace(disputed=("ann", "bob")),) * 2, "allowed: ann, bob.", False, True),
        ((APPLIED._replace(passwords=2),), "The old password still works", False, True),
        ((APPLIED._replace(withheld=("default",)),), "stays revoked: default.", False, False),
        ((APPLIED._replace(withholds_nopass=True),), "never opens a cluster", False, False),
        ((UserReport(UNSEEDED), WITHOUT_SECRET), "lack a secret: node:2.", False, False),
        ((UserReport(UNSEEDED, "router"),), "a router lacks the secret", False, False),
        ((UserReport(UNSEEDED, unsurveyed=("f00d",)),), "outdated: f00d.", False, False),
    ],
)
def test_findings(
    reports: tuple[UserReport, ...], text: str, is_fault: bool, is_risk: bool
) -> None:
    (finding,) = diagnose_users(number(*reports))
    assert text in finding.text
    assert (finding.is_fault, finding.is_risk) == (is_fault, is_risk)


def test_a_node_that_has_just_started_causes_no_finding() -> None:
    assert diagnose_users(number(APPLIED, UserReport(LOADING))) == []


def test_a_change_is_pending_once_all_nodes_have_it() -> None:
    assert is_pending(number(CHANGED, CHANGED))
    assert not is_pending(number(CHANGED, APPLIED))
    assert not is_pending(number(CHANGED, CHANGED._replace(declaration="c")))
    assert not is_pending({})
