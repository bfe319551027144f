"""Fetches Kubernetes, etcd and Helm from conda-forge: `python -m tests.kubernetes.programs`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from tests.tools.oracles import fetch_and_exit, locate

SERVER: Final = "kubernetes-server=1.34"
# The packages, by program.
PACKAGES: Final = {
    "etcd": "etcd=3.4",
    "helm": "kubernetes-helm=4.2",
    "kubectl": "kubernetes-client=1.34",
    "kube-apiserver": SERVER,
    "kube-controller-manager": SERVER,
    "kube-scheduler": SERVER,
}


def locate_program(name: str) -> Path:
    """Return where a program is once it has been fetched."""
    return locate(PACKAGES[name]).with_name(name)


if __name__ == "__main__":
    fetch_and_exit({PACKAGES[name] for name in PACKAGES if not locate_program(name).exists()})
