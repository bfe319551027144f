"""The keepalived files that keep the applications' virtual IP on a host with a working balancer.

The hosts elect the holder of the address by VRRP. They use unicast, since many networks drop
multicast. A host that recovers does not take the address back, because that would disconnect all
clients a second time.
"""

from __future__ import annotations

import ipaddress
from typing import Final

from sentrio.cluster.operator.deploy.plan import DeploymentPlan, Host
from sentrio.cluster.operator.deploy.services import CONFIG_FOLDER
from sentrio.cluster.operator.deploy.systemd import TARGET
from sentrio.cluster.operator.model.local.plan import DOWN_AFTER_MS
from sentrio.node.client.address import LOOPBACK, Address

ADDRESS_UNIT: Final = "sentrio-address.service"
BALANCER_UNIT: Final = "sentrio-balancer.service"
BALANCER_PROBE: Final = Address(LOOPBACK, 9118)
CONFIG_NAME: Final = "keepalived.conf"
ADVERTISEMENT_SECONDS: Final = DOWN_AFTER_MS / 1000 / 4
"""The interval between VRRP advertisements. Another host takes over the address in less than four
intervals, at about the time when the sentinels fail over.
"""
VIRTUAL_ROUTER_IDS: Final = 255

CONFIG: Final = """\
# Moves {address} to a host that reaches a ready router. The install script replaces this file.
global_defs {{
    vrrp_version 3
    enable_script_security
    script_user nobody
    # A client that misses the first announcement would keep sending to the former holder.
    vrrp_garp_master_delay 1
    vrrp_garp_master_refresh 10
}}

vrrp_script balancer {{
    script "/usr/bin/curl --fail --silent --output /dev/null {probe}"
    interval 1
    timeout 2
    fall 3
    rise 1
    init_fail
}}

vrrp_instance sentrio {{
    interface INTERFACE
    virtual_router_id {number}
    state BACKUP
    nopreempt
    priority {priority}
    advert_int {interval}
    unicast_src_ip {ip}
    check_unicast_src
    unicast_peer {{
{peers}
    }}
    virtual_ipaddress {{
        {address}
    }}
    track_script {{
        balancer
    }}
}}
"""
UNIT: Final = f"""\
[Unit]
Description=Sentrio's address for applications
PartOf={TARGET}
Wants=network-online.target {BALANCER_UNIT}
After=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
RuntimeDirectory=sentrio-address
ExecStart=/usr/sbin/keepalived --dont-fork --vrrp --use-file {CONFIG_FOLDER}/{CONFIG_NAME} \\
    --pid /run/sentrio-address/main.pid --vrrp_pid /run/sentrio-address/vrrp.pid
ExecReload=/bin/kill -HUP $MAINPID
SyslogIdentifier=sentrio-address
Restart=always
RestartSec=1

[Install]
WantedBy=multi-user.target {TARGET}
"""


def list_address_files(plan: DeploymentPlan, host: Host) -> dict[str, str]:
    """Return a host's keepalived config and systemd unit, by their paths in the host's folder.

    The config has a placeholder for the network interface, which the installer fills in.
    """
    config = CONFIG.format(
        address=plan.address,
        probe=f"http://{BALANCER_PROBE}/readyz",
        number=int(ipaddress.ip_address(plan.address)) % VIRTUAL_ROUTER_IDS + 1,
        # Different priorities make the hosts wait for different times, so only one takes over.
        priority=max(1, 250 - 10 * plan.hosts.index(host)),
        interval=ADVERTISEMENT_SECONDS,
        ip=host.ip,
        peers="\n".join(f"        {other.ip}" for other in plan.hosts if other != host),
    )
    return {CONFIG_NAME: config, f"systemd/{ADDRESS_UNIT}": UNIT}
