"""A pytest plugin with the options that run the chart's scenarios in a real cluster."""

from __future__ import annotations

from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--kubeconfig",
        type=Path,
        metavar="FILE",
        help="run the chart's scenarios in new namespaces of this file's current context",
    )
    parser.addoption(
        "--kube-image",
        default="sentrio:test",
        metavar="NAME:TAG",
        help="the image for that cluster, built from tests/kubernetes/Dockerfile",
    )
