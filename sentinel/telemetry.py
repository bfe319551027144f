"""The metrics of a sentinel that are not fields of its INFO."""

from __future__ import annotations

from collections.abc import Iterator

from sentrio.node.telemetry.samples import Sample
from sentrio.sentinel.monitor.machine import SentinelMachine
from sentrio.sentinel.monitor.state import O_DOWN, S_DOWN


def collect_master_samples(machine: SentinelMachine) -> Iterator[Sample]:
    """Yield each master's metrics: usable replicas, usable sentinels, and the CKQUORUM result.

    The metrics are named as in redis_exporter, which takes the same values from SENTINEL MASTERS,
    REPLICAS, SENTINELS and CKQUORUM.
    """
    state = machine.state
    for master in state.masters.values():
        address = f"{state.announced_host(master.address)}:{master.address.port}"
        labels = {"master_name": master.name, "master_address": address}
        ok_replicas = sum(not replica.has(S_DOWN | O_DOWN) for replica in master.replicas.values())
        usable, quorum, majority = machine.check_quorum(master)
        enough = quorum and majority
        yield Sample("sentinel_master_ok_slaves", ok_replicas, labels)
        yield Sample("sentinel_master_ok_sentinels", usable, labels)
        message = f"{'OK' if enough else 'NOQUORUM'} {usable} usable Sentinels"
        yield Sample(
            "sentinel_master_ckquorum_status",
            float(enough),
            {"master_name": master.name, "message": message},
        )
