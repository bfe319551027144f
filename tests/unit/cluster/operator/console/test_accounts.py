"""Whether the console asks its visitors to log in."""

from __future__ import annotations

import math

import trio
import trio.testing

from sentrio.cluster.operator.console.accounts import Accounts
from sentrio.cluster.operator.console.settings import ConsoleSettings
from sentrio.cluster.operator.observer.observer import DeploymentObserver
from sentrio.cluster.operator.observer.survey import NodeStatus, ServerRole, Survey
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from tests.unit.cluster.operator.model.stub_nodes import PORTS, B, Network


async def test_an_open_cluster_needs_no_login_as_soon_as_a_node_can_tell(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    network, node, secret = Network(nursery), Address("h", PORTS[B]), Credentials(password="secret")
    observer = DeploymentObserver(network, [node], secret, 1.0)
    settings = ConsoleSettings(network, secret, 1.0, Address("h", 80))
    accounts = Accounts(settings, observer, nursery, lambda: None)

    async def survey() -> None:
        await trio.sleep(1)
        observer.survey = Survey((NodeStatus(node, ServerRole.MASTER),))
        observer.has_surveyed.set()

    nursery.start_soon(survey)
    assert await accounts.find("") is not None

    accounts = Accounts(settings, observer, nursery, lambda: None)
    network.loaded_at = math.inf
    assert await accounts.find("") is None
    network.loaded_at = -math.inf
    assert await accounts.find("") is not None
