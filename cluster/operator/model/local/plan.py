"""What `sentrio up` runs: the cluster's size, its ports, and the command lines of its nodes."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import sentrio
from sentrio.cluster.operator.model.local.certificates import DIRECTIVES, describe_options
from sentrio.cluster.operator.model.local.directives import list_router_words, read_directives
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.client.login import Credentials
from sentrio.node.config.router import DRAIN_TIMEOUT_MS
from sentrio.node.protocol.ports import BUS_PORT_OFFSET

FIRST_PORT: Final = 7001
"""The first node's port in a new folder, as with Compose. On a Mac, AirPlay has port 7000."""
SENTINELS: Final = 3
SENTINEL_PORT_OFFSET: Final = 20000
"""The distance from the first node's port to the first sentinel's."""
PROGRAM: Final = [sys.executable, str(Path(sentrio.__file__).with_name("__main__.py"))]
"""The command that runs Sentrio. `python -m sentrio` would not find a checkout, because the
processes run in their own folders.
"""
NODE_COMMAND: Final = [*PROGRAM, "node"]
SENTINEL_COMMAND: Final = [*PROGRAM, "sentinel"]
ROUTER_COMMAND: Final = [*PROGRAM, "router"]
ROUTER_PID_NAME: Final = "router.pid"
ROUTER_PORT: Final = 6379
"""The default port of Redis. If it is in use, the router takes the next free one."""
CONSOLE_PORT: Final = 8379
ANY_PORT: Final = -1
"""The value of `ClusterPlan.router` and `ClusterPlan.console` until the port has been chosen."""
TLS_ARGUMENTS: Final = (
    *("--tls-cluster", "yes"),
    *(word for name, value in DIRECTIVES.items() for word in (f"--{name}", value)),
)
SECRET_NAME: Final = "secret.conf"
"""The file with `cluster-secret`, next to the servers' folders. The secret is kept off the command
line, which other users can see.
"""
DATABASES: Final = 16
"""The nodes' `cluster-databases`, the same number as a standalone server has."""
DOWN_AFTER_MS: Final = 2000
"""The default of the sentinels' `down-after-milliseconds`."""
FAILOVER_TIMEOUT_MS: Final = 5 * DOWN_AFTER_MS
"""The sentinels' `failover-timeout`."""
NODE_TIMEOUT_MS: Final = 5000
"""The nodes' `cluster-node-timeout`, in milliseconds."""
LATENCY_MONITOR_MS: Final = 50
"""The nodes' `latency-monitor-threshold`."""
INSPECTED_DIRECTIVES: Final = (
    "requirepass",
    "cluster-secret",
    "protected-control",
    "router-drain-timeout",
    "metrics-bind",
)
"""The directives on which `sentrio up` itself depends."""


@dataclass(frozen=True, slots=True)
class ClusterPlan:
    """The options of `sentrio up`.

    - ``metrics_port`` is 0 if the nodes serve no metrics.
    - ``later_metrics_port`` follows the ports of the nodes that the cluster starts with, or is 0.
      The router, the sentinels and the console have the ports from there on.
    - ``restart`` says that every process that ends by itself is started again.
    - ``router`` and ``console`` are ports, or 0 if that process does not run.
    - ``archive`` is an absolute path or a URL, or empty. ``retention`` is how far back it reaches.
    - ``directives`` are added to every node's command line. The router gets those for clients.
    - ``resolved`` has the values in effect of INSPECTED_DIRECTIVES, which may come from included
      files. It has the form of ``directives``, but stays off the command lines.
    - ``secret`` is the value of --password.
    - ``cluster_secret`` is generated when a cluster first starts.
    - ``drops_password`` says that this start opens the cluster, for `--unset password`.
    - ``default_flags`` are the default user's flags in ACL GETUSER, once the cluster runs.
    - ``port_conflicts`` has a warning for each default port that was in use at the start.
    """

    shards: int
    replicas: int
    port: int
    metrics_port: int = 0
    later_metrics_port: int = 0
    router: int = 0
    console: int = 0
    sentinels: int = SENTINELS
    down_after: int = DOWN_AFTER_MS
    tls: bool = False
    restart: bool = False
    user: str = ""
    secret: str = ""
    directives: tuple[str, ...] = ()
    cluster_secret: str = ""
    drops_password: bool = False
    archive: str = ""
    retention: str = ""
    port_conflicts: tuple[str, ...] = ()
    resolved: tuple[str, ...] = ()
    default_flags: tuple[str, ...] = ()

    def __str__(self) -> str:
        each = "1 replica" if self.replicas == 1 else f"{self.replicas or 'no'} replicas"
        return (
            "1 shard with " + each if self.shards == 1 else f"{self.shards} shards with {each} each"
        )

    def find_value(self, name: str) -> str:
        """Return the value of one of INSPECTED_DIRECTIVES, or "" if it was not given."""
        return find_directive((*self.directives, *self.resolved), name)

    @property
    def nodes(self) -> int:
        """The number of nodes."""
        return self.shards * (self.replicas + 1)

    @property
    def addresses(self) -> list[Address]:
        """The addresses at which the nodes listen."""
        return [Address(LOOPBACK, self.port + n) for n in range(self.nodes)]

    @property
    def sentinel_addresses(self) -> list[Address]:
        """The addresses at which the sentinels listen."""
        first = self.port + SENTINEL_PORT_OFFSET
        return [Address(LOOPBACK, first + n) for n in range(self.sentinels)]

    @property
    def ports(self) -> list[int]:
        """The client, bus and sentinel ports, which are all derived from `port`."""
        nodes = [address.port for address in self.addresses]
        sentinels = [address.port for address in self.sentinel_addresses]
        return [*nodes, *(port + BUS_PORT_OFFSET for port in nodes), *sentinels]

    @property
    def metrics_ports(self) -> list[int]:
        """The metrics ports of the nodes and then the others, or [] if metrics are disabled."""
        ports = [*map(self.find_metrics_port, range(self.nodes)), *self._later_metrics_ports]
        return list(filter(None, ports))

    @property
    def _later_metrics_ports(self) -> range:
        count = bool(self.router) + self.sentinels + bool(self.console)
        first = self.later_metrics_port
        return range(first, first + count if first else 0)

    @property
    def router_metrics_port(self) -> int:
        """The router's metrics port, or 0."""
        return self.later_metrics_port if self.router else 0

    @property
    def console_metrics_port(self) -> int:
        """The console's metrics port, or 0."""
        return max(self._later_metrics_ports, default=0) if self.console else 0

    def find_metrics_port(self, number: int) -> int:
        """Return the metrics port of a node, counted from 0, or 0 if metrics are disabled."""
        port = self.metrics_port and self.metrics_port + number
        return port + len(self._later_metrics_ports) if self.later_metrics_port <= port else port

    def find_sentinel_metrics_port(self, number: int) -> int:
        """Return the metrics port of a sentinel, counted from 0, or 0 if metrics are disabled."""
        return self.later_metrics_port and self.later_metrics_port + bool(self.router) + number

    def sentinel_words(self, number: int, config: str) -> list[str]:
        """Return the command line of a sentinel, counted from 0, whose config file is given."""
        # A sentinel saves these in its config file, so they must be given even to turn them off.
        metrics = ["--metrics-port", str(self.find_sentinel_metrics_port(number))]
        metrics += ["--metrics-bind", *(self.find_value("metrics-bind") or LOOPBACK).split()]
        return [*SENTINEL_COMMAND, config, *self.secret_words, *metrics]

    @property
    def password(self) -> str:
        """The password of ``user``, or else of the default user, or "" if there is none."""
        return self.secret if self.user else self.requirepass

    @property
    def requirepass(self) -> str:
        """The password of the nodes' default user, unless an ACL file defines that user."""
        return self.find_value("requirepass") or self.secret

    @property
    def credentials(self) -> Credentials:
        """The login of this program and the other tools, which no change of users affects."""
        return Credentials(secret=self.cluster_secret, is_direct=True)

    @property
    def is_closed(self) -> bool:
        """Whether clients must log in. An ACL file or a command may have decided that."""
        flags = self.default_flags
        return ("off" in flags or "nopass" not in flags) if flags else bool(self.password)

    @property
    def is_control_protected(self) -> bool:
        """Whether `protected-control` is on, so that the password is for applications only.

        By default, it is off if ``user`` is set, because the operator has then chosen an ACL user
        to administer the cluster with.
        """
        if value := self.find_value("protected-control").lower():
            return value != "no"
        return bool(self.password) and not self.user

    @property
    def secret_words(self) -> list[str]:
        """The command-line arguments that give a server the cluster secret, once there is one."""
        if not self.cluster_secret:
            return []
        protection = "yes" if self.is_control_protected else "no"
        return ["--include", f"../{SECRET_NAME}", "--protected-control", protection]

    def connect_command(self, folder: Path) -> str:
        """Return the redis-cli command that connects to the cluster in ``folder``."""
        return f"redis-cli -c -p {self.port}{self._describe_login(folder)}"

    def router_command(self, folder: Path) -> str:
        """Return the redis-cli command that connects to the router, without cluster mode."""
        return f"redis-cli -p {self.router}{self._describe_login(folder)}"

    def describe_connections(self, folder: Path) -> list[str]:
        """Return the lines that say how to connect. The router has the guarantees, so it leads."""
        if not self.router:
            return [f"Connect with: {self.connect_command(folder)}"]
        return [
            f"Connect with: {self.router_command(folder)}",
            f"Past the router, for cluster clients: {self.connect_command(folder)}",
        ]

    def _describe_login(self, folder: Path) -> str:
        options = describe_options(folder, self.tls)
        name = self.user or ("USER" if "off" in self.default_flags else "")
        user = f" --user {shlex.quote(name)}" if name else ""
        return f"{options}{user}{' --askpass' if name or self.is_closed else ''}"

    def make_url(self, port: int) -> str:
        """Return the URL of a port of the cluster, without a password."""
        return f"redis{'s' if self.tls else ''}://{LOOPBACK}:{port}"

    def node_words(self, address: Address) -> list[str]:
        """Return the command line of one node."""
        metrics = self.find_metrics_port(address.port - self.port)
        return [
            *NODE_COMMAND,
            *("--bind", address.host),
            *(TLS_ARGUMENTS if self.tls else ()),
            *("--cluster-enabled", "yes", "--cluster-node-timeout", str(NODE_TIMEOUT_MS)),
            *("--cluster-databases", str(DATABASES)),
            # A shard without a master must not stop the others.
            *("--cluster-require-full-coverage", "no"),
            # Start a full sync at once, without waiting for more replicas to connect.
            *("--repl-diskless-sync-delay", "0"),
            *("--latency-monitor-threshold", str(LATENCY_MONITOR_MS)),
            *(("--metrics-port", str(metrics)) if self.metrics_port else ()),
            *(("--requirepass", self.secret) if self.secret else ()),
            *self.secret_words,
            *("--sync-sentinels", *map(str, self.sentinel_addresses)),
            *self.directives,
            # With a router, the user's `bind`, `unixsocket` and `tls-port` apply only to it.
            *(
                ("--bind", address.host, "--unixsocket", "", "--tls-port", "0")
                if self.router
                else ()
            ),
            *self._port_words(address.port),
        ]

    def _port_words(self, port: int) -> list[str]:
        return ["--port", "0", "--tls-port", str(port)] if self.tls else ["--port", str(port)]

    @property
    def console_url(self) -> str:
        """The address of the console for a browser."""
        return f"http{'s' if self.tls else ''}://{LOOPBACK}:{self.console}/"

    def console_words(self) -> list[str]:
        """Return the command line of the console, which runs in a folder inside the cluster's."""
        words = [*PROGRAM, "console", "--playground", "--dir=..", f"--port={self.console}"]
        if self.console_metrics_port:
            words.append(f"--metrics-port={self.console_metrics_port}")
        if self.tls:
            words += ["--https-cert", DIRECTIVES["tls-cert-file"]]
            words += ["--https-key", DIRECTIVES["tls-key-file"]]
        return words

    def archiver_words(self) -> list[str]:
        """Return the command line of the archiver, which runs in a folder inside the cluster's."""
        retention = [f"--retention={self.retention}"] if self.retention else []
        return [*PROGRAM, "cluster", "backup", "--dir=..", *retention, "--follow", self.archive]

    @property
    def drain_seconds(self) -> float:
        """The router's `router-drain-timeout`, in seconds."""
        value = self.find_value("router-drain-timeout")
        return (int(value) if value.isdecimal() else DRAIN_TIMEOUT_MS) / 1000

    def router_words(self, home: str = "") -> list[str]:
        """Return the command line of the router. Raises ConfigFileError.

        Relative paths of included files start at ``home``, which is a node's folder.
        """
        config = read_directives(["--cluster-databases", str(DATABASES), *self.directives], home)
        return [
            *ROUTER_COMMAND,
            *("--cluster", ",".join(map(str, self.addresses))),
            *("--bind", LOOPBACK),
            *("--pidfile", ROUTER_PID_NAME),
            *(TLS_ARGUMENTS if self.tls else ()),
            *self.secret_words,
            *("--databases", str(config.integer("cluster-databases"))),
            *list_router_words(config),
            *(
                ("--metrics-port", str(self.router_metrics_port))
                if self.router_metrics_port
                else ()
            ),
            *self._port_words(self.router),
        ]


def find_directive(directives: Sequence[str], name: str) -> str:
    """Return the last value of a directive on a command line, or "" if it is absent."""
    found = ""
    for at, word in enumerate(directives[:-1]):
        if word.lower() == f"--{name}":
            found = directives[at + 1]
    return found
