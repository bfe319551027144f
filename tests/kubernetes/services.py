"""Stands in for the cluster's DNS with its cache, and for kube-proxy."""

from __future__ import annotations

import subprocess
import time
from collections import defaultdict
from typing import Final

from tests.kubernetes.control_plane import ControlPlane, Object
from tests.support.machines.hosts import Host

DNS_TTL_SECONDS: Final = 30.0
ENDPOINT_SLICES: Final = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
# The file of host names is overwritten in one write of this size, so that it is never incomplete.
HOSTS_FILE_BYTES: Final = 16384


class Services:
    """Writes the pods' ``hosts_file``, and lets ``gateway`` translate the Services' addresses.

    The cache behaves as in the worst case: an answer lasts for the whole TTL after it became wrong.
    """

    def __init__(self, plane: ControlPlane, gateway: Host) -> None:
        self.hosts_file = plane.folder / "hosts"
        self.hosts_file.touch()
        self._plane = plane
        self._gateway = gateway
        self._cache: dict[str, tuple[set[str], float]] = {}  # the addresses and their expiry
        self._rules: list[str] = []
        forward = ["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]
        subprocess.run(gateway.wrap(forward), check=True)

    def update(self) -> None:
        """Follow the endpoints that are ready."""
        names: dict[str, set[str]] = defaultdict(set)
        rules: list[str] = []
        services = self._plane.list("services")
        for part in self._plane.request("GET", ENDPOINT_SLICES)["items"]:
            name = part["metadata"]["labels"]["kubernetes.io/service-name"]
            ready = [each for each in part["endpoints"] or () if each["conditions"].get("ready")]
            if name in services and (spec := services[name]["spec"])["clusterIP"] != "None":
                names[name].add(spec["clusterIP"])
                rules += _list_rules(spec, part, ready)
                continue
            for endpoint in ready:
                names[name].update(endpoint["addresses"])
                if "hostname" in endpoint:
                    names[f"{endpoint['hostname']}.{name}"].update(endpoint["addresses"])
        self._publish(names)
        if rules != self._rules:
            self._rules = rules
            table = "\n".join(["*nat", *rules, "-A POSTROUTING -j MASQUERADE", "COMMIT", ""])
            command = self._gateway.wrap(["iptables-restore", "-w"])
            subprocess.run(command, input=table, text=True, check=True)

    def _publish(self, names: dict[str, set[str]]) -> None:
        now = time.monotonic()
        self._cache = {name: entry for name, entry in self._cache.items() if entry[1] > now}
        for name, addresses in names.items():
            if name not in self._cache or self._cache[name][0] == addresses:
                self._cache[name] = (addresses, now + DNS_TTL_SECONDS)
        lines = ["127.0.0.1 localhost"]
        for name, (addresses, _) in self._cache.items():
            lines += [f"{address} {name}.default.svc {name}" for address in addresses]
        with self.hosts_file.open("r+b", buffering=0) as file:
            file.write("\n".join(lines).encode().ljust(HOSTS_FILE_BYTES, b"\n"))


def _list_rules(spec: Object, part: Object, ready: list[Object]) -> list[str]:
    """Return the rules that spread a Service's new connections evenly over its endpoints."""
    return [
        f"-A PREROUTING -p tcp -d {spec['clusterIP']} --dport {spec['ports'][0]['port']} "
        f"-m statistic --mode random --probability {1 / (len(ready) - at)} "
        f"-j DNAT --to-destination {endpoint['addresses'][0]}:{part['ports'][0]['port']}"
        for at, endpoint in enumerate(ready)
    ]
