"""HAProxy in front of two routers, with the config of `sentrio deploy --address`."""

from __future__ import annotations

import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from sentrio.cluster.operator.deploy.balancer import format_balancer_config
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.testing import Cluster, RouterProcess, free_port, wait_until
from tests.conftest import require_program
from tests.support.clients.wire import OK, PONG, QUEUED, Client
from tests.support.deployments.router_restarts import NO_DEADLINE


@pytest.mark.long
def test_connections_are_spread_drained_and_cut(tmp_path: Path) -> None:
    require_program("haproxy")
    address, probe = (Address(LOOPBACK, free_port()) for _ in range(2))
    config, log = tmp_path / "haproxy.cfg", tmp_path / "log"

    def read_status() -> int:
        with suppress(httpx.TransportError):
            return httpx.get(f"http://{probe}/readyz").status_code
        return 0

    with Cluster(shards=1, replicas=0, sentinels=1) as cluster, ExitStack() as stack:
        enter = stack.enter_context
        ports = {
            enter(RouterProcess(cluster.nodes, *NO_DEADLINE, "--metrics-port", str(port))): port
            for port in (free_port(), free_port())
        }
        assert [router.call("DBSIZE") for router in ports] == [0, 0]
        routers = {Address(*router.address): port for router, port in ports.items()}
        config.write_text(format_balancer_config(address, probe, routers))
        command = ["haproxy", "-db", "-dW", "-n", "100", "-f", str(config)]
        stack.callback(enter(subprocess.Popen(command, stderr=enter(log.open("w")))).kill)
        wait_until(lambda: read_status() == 200, "the balancer")

        stopping, hanging = ports
        clients = {repr((each := enter(Client(address)))("CLIENT", "INFO")): each for _ in ports}
        writer, subscriber = (
            next(clients[info] for info in clients if f"laddr={router} " in info)
            for router in routers
        )
        assert [writer("MULTI"), writer("INCR", "a")] == [OK, QUEUED]
        assert subscriber("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]

        stopping.send_signal(signal.SIGTERM)
        wait_until(lambda: "is stopping" in log.read_text(), "the balancer to notice")
        for _ in range(3):
            assert enter(Client(address))("PING") == PONG

        hanging.send_signal(signal.SIGSTOP)
        stack.callback(hanging.kill)
        wait_until(lambda: read_status() == 503, "the failed checks", 60)
        assert subscriber.read_rest() == b""
        assert writer("EXEC") == [1]
