"""Recognizes managed nodes whose protocols are too old for this version."""

from __future__ import annotations

from collections.abc import Mapping

from sentrio.cluster.operator.model.errors import Refused


def check_version(node: str, cluster_info: Mapping[str, str]) -> None:
    """Raise Refused if the fields of a node's CLUSTER INFO are those of a build before 0.1."""
    if cluster_info.get("cluster_catalog_id") and "cluster_kind" not in cluster_info:
        raise Refused(
            f"{node} runs a build from before Sentrio 0.1, which allows no rolling upgrade. "
            "Use that build's tools, or stop and upgrade all servers (docs/how-to/upgrade.md)."
        )
