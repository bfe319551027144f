"""The directives of metrics and health checks, for nodes and sentinels. Redis has none of them."""

from typing import Final

from sentrio.node.config.directive import Directive, Integer, Scope
from sentrio.node.config.special import Addresses
from sentrio.node.protocol.ports import MAX_PORT

TELEMETRY: Final[list[Directive]] = [
    Integer(
        "metrics-port",
        0,
        0,
        MAX_PORT,
        "HTTP port for `/metrics` (Prometheus), `/healthz` and `/readyz`; 0 for none.",
        scope=Scope.PROCESS,
    ),
    Addresses(
        "metrics-bind",
        ("127.0.0.1", "-::1"),
        "Addresses on which metrics and health checks are served, in the syntax of `bind`. No "
        "password is required there.",
        multiple=True,
        scope=Scope.PROCESS,
    ),
]

SECTIONS: Final[list[tuple[str, list[Directive]]]] = [("Metrics and health", TELEMETRY)]
