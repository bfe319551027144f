"""Runs a sentinel process, either Sentrio's or Redis's."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from sentrio.node.client.codec import parse_pairs
from sentrio.testing.process import ServerProcess
from sentrio.testing.programs import SENTINEL, Command
from sentrio.testing.waiting import TIMEOUT


class SentinelProcess(ServerProcess):
    """A sentinel process. See :class:`ServerProcess`.

    The attribute ``file`` is the path of its config file. ``statements`` are lines for that file,
    without the leading word `sentinel`. The attribute ``periods`` holds intervals in milliseconds,
    which are set with SENTINEL DEBUG after each start: ``{"ping-period": 100}``.

    Example::

        with SentinelProcess(statements=[f"monitor shop 127.0.0.1 {master.port} 1"]) as sentinel:
            assert sentinel.master_port("shop") == master.port
    """

    def __init__(
        self,
        command: Command = SENTINEL,
        statements: Iterable[str] = (),
        *directives: str,
        name: str = "sentinel",
        parent_folder: Path | None = None,
    ) -> None:
        super().__init__(command, *directives, name=name, parent_folder=parent_folder)
        self.file = self.configure()
        self.periods: Mapping[str, int] = {}
        self.add_statements(*statements)

    def add_statements(self, *statements: str) -> None:
        """Append lines to the config file, each prefixed with `sentinel`, for the next start.

        Example::

            sentinel.add_statements("down-after-milliseconds shop 500")
        """
        self.configure(*(f"sentinel {statement}" for statement in statements))

    def _announce(self) -> None:
        self.add_statements(f"announce-ip {self.ip}", f"announce-port {self.port}")

    def wait_until_ready(self, timeout: float = TIMEOUT) -> None:
        """Wait until the sentinel answers, and then apply ``periods``.

        Raises StartFailed if the process exits, or does not answer within ``timeout`` seconds.
        """
        super().wait_until_ready(timeout)
        for name, milliseconds in self.periods.items():
            self.call("SENTINEL", "DEBUG", name, milliseconds)

    def master_port(self, service: str) -> int:
        """Return the port of the master that this sentinel reports to clients for ``service``.

        Raises LookupError if ``service`` is unknown, and OSError if the sentinel does not answer.
        """
        address = self.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", service)
        if address is None:
            raise LookupError(f"{self.name} monitors no master named {service!r}. Check the name.")
        return int(address[1])

    def describe_master(self, service: str) -> dict[str, str]:
        """Return the fields of SENTINEL MASTER as strings: ``{"flags": "master", ...}``.

        Raises ErrorReply if ``service`` is unknown, and OSError if the sentinel does not answer.

        Example::

            assert sentinel.describe_master(shop.service)["flags"] == "master"
        """
        return parse_pairs(self.call("SENTINEL", "MASTER", service))

    def describe_shards(self, service: str) -> dict[str, dict[str, Any]]:
        """Return the fields of each shard in SENTINEL CLUSTER, keyed by the shard's name.

        In each shard, `master` is a dict of the master's fields, and `replicas` is a list with such
        a dict for each replica. Raises the same errors as :meth:`ServerProcess.call`.

        Example::

            shards = cluster.sentinels[0].describe_shards(cluster.service)
            ports = [shard["master"]["port"] for shard in shards.values()]
        """
        return parse_shards(self.call("SENTINEL", "CLUSTER", service))


def parse_shards(reply: object) -> dict[str, dict[str, Any]]:
    """Parse the reply to SENTINEL CLUSTER (see `describe_shards`). Raises ErrorReply."""
    shards = {}
    for shard in map(parse_pairs, parse_pairs(reply)["shards"]):
        shard["master"] = parse_pairs(shard["master"])
        shard["replicas"] = [parse_pairs(replica) for replica in shard["replicas"]]
        shards[shard["name"]] = shard
    return shards
