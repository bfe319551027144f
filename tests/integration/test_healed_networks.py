"""Nodes on separate hosts, some of which cannot be reached for a while.

The kernel sends lost packets again at growing intervals. Unless these are limited, a connection
needs about as long to recover as the network was cut.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from typing import Final

import pytest

from sentrio.node.system.network import TCP_RTO_MAX_MS
from sentrio.testing import wait_until
from tests.support.clients.wire import OK, Client
from tests.support.machines.hosts import Network, find_obstacle, make_hosted_cluster

CUT_SECONDS: Final = 14.0
# Seconds after the cut. At the default intervals, a lost SYN would be sent again only after 6 s,
# and a replica's lost offset after 11 s.
LIMIT: Final = 5.0
KEY: Final = "c"  # in a slot of the second master


@pytest.fixture
def network() -> Iterator[Network]:
    obstacle = find_obstacle()
    if obstacle:
        pytest.skip(obstacle)
    with Network(6) as network:
        yield network


def resumes_soon() -> bool:
    """Return whether the kernel can limit the interval at which it sends lost packets again."""
    with socket.socket() as sock:
        try:
            return bool(sock.getsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS))
        except OSError:
            return False


@pytest.mark.exclusive
def test_cluster_converges_soon_after_a_partition_heals(network: Network) -> None:
    """During the cut, one master is replaced, and the replica of another one misses a write."""
    with make_hosted_cluster(network.hosts) as cluster:
        cluster.form(3, {3: 0, 4: 1, 5: 2})
        network.cut([network.hosts[0], network.hosts[4]])
        time.sleep(CUT_SECONDS)
        # On a slow machine, the nodes' timeout is longer, and the failover may not have ended yet.
        wait_until(lambda: cluster[3].is_master, "the failover")
        with Client(cluster[1]) as client:
            assert client("SET", KEY, "missed") == OK
            network.heal()
            healed_at = time.monotonic()
            if resumes_soon():
                assert client("WAIT", 1, int(LIMIT * 1000)) == 1
        cluster.wait_for_agreement(healed_at + LIMIT - time.monotonic())
        assert not cluster[0].is_master
