"""The HAProxy files that spread the connections to the virtual IP over the routers of all hosts.

Every host runs a balancer, and the one whose host has the address (:mod:`.address`) gets the
clients. TLS passes through it, so it needs no key or password.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sentrio.cluster.operator.deploy.address import ADDRESS_UNIT, BALANCER_PROBE, BALANCER_UNIT
from sentrio.cluster.operator.deploy.plan import ROUTER_PORT, DeploymentPlan
from sentrio.cluster.operator.deploy.services import CONFIG_FOLDER, ROUTER_METRICS_PORT
from sentrio.cluster.operator.deploy.systemd import SANDBOX
from sentrio.node.client.address import Address
from sentrio.node.telemetry.readiness import BALANCER_CHECK

CONFIG_NAME: Final = "haproxy.cfg"
CONFIG: Final = """\
# Spreads the clients of {address} over all routers. The install script replaces this file.
listen routers
    bind {address}
    mode tcp
    balance leastconn
    option redispatch 1
    timeout connect 1s

    # Subscribers and blocked clients are idle for long. HAProxy allows less than 25 days.
    timeout client 24d
    timeout server 24d
    timeout client-fin 1m
    option tcpka
    clitcpka-idle 5m
    # After a reload, the old process keeps its connections, but no longer checks the routers.
    srvtcpka-idle 10s
    srvtcpka-intvl 2s

    # A stopping router gets no new clients, and closes its connections when that is safe. The
    # clients of a router that is dead or cut off are disconnected, so that they try another.
    option httpchk GET {check}
    http-check disable-on-404
    timeout check 2s
    default-server check inter 500ms fall 4 rise 1 on-marked-down shutdown-sessions
{servers}

frontend readiness
    bind {probe}
    mode http
    timeout client 5s
    monitor-uri /readyz
    monitor fail if {{ nbsrv(routers) eq 0 }}
"""
UNIT: Final = f"""\
[Unit]
Description=Sentrio's load balancer
# It stops while its host still has the address, so that clients see their connections close.
PartOf={ADDRESS_UNIT}
After={ADDRESS_UNIT}
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart=/usr/sbin/haproxy -Ws -f {CONFIG_FOLDER}/{CONFIG_NAME}
ExecReload=/bin/kill -USR2 $MAINPID
SyslogIdentifier=sentrio-balancer
DynamicUser=yes
KillMode=mixed
SuccessExitStatus=143
Restart=always
RestartSec=1
# HAProxy derives its limit of connections from this. Each takes two files.
LimitNOFILE=262144
OOMScoreAdjust=-900

{SANDBOX}"""


def list_balancer_files(plan: DeploymentPlan) -> dict[str, str]:
    """Return the HAProxy config and systemd unit, by their paths in a host's folder."""
    routers = {Address(host.ip, ROUTER_PORT): ROUTER_METRICS_PORT for host in plan.hosts}
    config = format_balancer_config(Address(plan.address, ROUTER_PORT), BALANCER_PROBE, routers)
    return {CONFIG_NAME: config, f"systemd/{BALANCER_UNIT}": UNIT}


def format_balancer_config(address: Address, probe: Address, routers: Mapping[Address, int]) -> str:
    """Return a config that serves clients at ``address``, and `/readyz` at ``probe``.

    ``routers`` has the `metrics-port` of each router.
    """
    servers = "\n".join(
        f"    server {router.host}:{router.port} {router} port {metrics_port}"
        for router, metrics_port in routers.items()
    )
    return CONFIG.format(address=address, probe=probe, check=BALANCER_CHECK, servers=servers)
