"""The process of a server in cluster mode."""

from __future__ import annotations

from pathlib import Path

from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import NodeLine, View, parse_view
from sentrio.testing.process import ServerProcess
from sentrio.testing.programs import NODE, Command


class ClusterNode(ServerProcess):
    """A server in cluster mode. See :class:`ServerProcess`.

    ``bus_port`` is the port of the cluster bus. The methods and properties below query the node on
    every use, and raise OSError if it does not answer.

    Example::

        node = cluster.masters[0]
        assert node.is_master and node.is_up
    """

    def __init__(
        self,
        command: Command = NODE,
        *directives: str,
        name: str = "node",
        parent_folder: Path | None = None,
    ) -> None:
        super().__init__(command, name=name, parent_folder=parent_folder)
        self.bus_port = self._reserve_port()
        self.directives += ["--cluster-enabled", "yes", "--cluster-port", str(self.bus_port)]
        self.directives += directives

    def _announce(self) -> None:
        super()._announce()
        assert self.proxy is not None
        (self.bus_port,) = self.proxy.add(self.route, [self.bus_port])
        port = "tls-port" if self.access.authority else "port"
        for name, value in (("ip", self.ip), (port, self.port), ("bus-port", self.bus_port)):
            self.directives += [f"--cluster-announce-{name}", str(value)]

    @property
    def id(self) -> str:
        """The node's ID, as returned by CLUSTER MYID."""
        node_id: str = self.call("CLUSTER", "MYID")
        return node_id

    def view(self) -> View:
        """Return the node's view of the cluster: the parsed reply to CLUSTER NODES.

        The view's ``lines`` maps each node ID to its line, and ``own`` is this node's line.

        Example::

            ports = [line.port for line in node.view().lines.values()]
        """
        return parse_view(self.call("CLUSTER", "NODES"))

    def myself(self) -> NodeLine:
        """Return the node's own line of CLUSTER NODES.

        Example::

            count = node.myself().slots.bit_count()  # bit n is set if the node owns slot n
        """
        return self.view().own

    def cluster_info(self) -> dict[str, str]:
        """Return the fields of CLUSTER INFO as strings: ``{"cluster_state": "ok", ...}``."""
        return parse_info(self.call("CLUSTER", "INFO"))

    @property
    def is_master(self) -> bool:
        """Whether the node is a master, with or without slots."""
        return self.myself().is_master

    @property
    def is_up(self) -> bool:
        """Whether the node reports the cluster's state as `ok`."""
        return self.cluster_info()["cluster_state"] == "ok"
