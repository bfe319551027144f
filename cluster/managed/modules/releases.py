"""Keeps a replica in sync while it runs a different release of a module than its master.

Each node lists on the bus which releases of modules it runs, and which formats of their data types
it can read (:meth:`sentrio.node.module_api.component.Modules.list_features`). While another node of
its shard has a different list, a master:

- logs the results of deterministic commands instead of the requests, since the other release may
  lack a command or compute something else;
- refuses to write values in a format that the other node cannot read, and all writes of scripts.
  The error is TRYAGAIN, so routers retry, and clients see no errors during a rolling upgrade.

A node that is down does not block any writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.engine.command import MODULE, READONLY, WRITE, Command
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_MODULES
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import Error, Reply
from sentrio.node.rdb.module import peek_module_format

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.engine.session import Session
    from sentrio.node.module_api.component import Modules

UNREADABLE: Final = (
    b"The replica %b cannot read the format %b, which this master's module writes. Load the same "
    b"release of the module there, or stop that replica."
)


class MixedReleases(Component):
    """Announces the features of this node's modules, and handles peers with other releases.

    While another node of the shard runs a different release of a module, the results of the
    module's commands are replicated instead of the requests. Writes of values that the other node
    could not read are refused.
    """

    def __init__(self, cluster: ManagedCluster, modules: Modules) -> None:
        super().__init__(cluster.engine)
        self._state = cluster.state
        self._modules = modules
        # The formats that a node of this shard cannot read, each with the text of the refusal.
        self._unreadable: dict[str, bytes] = {}
        self._features = ""
        self._is_mixed = False

    def installed(self) -> None:
        self.engine.on_modules_changed.append(self._publish)
        self._publish()

    def _publish(self) -> None:
        self._features = ",".join(self._modules.list_features())
        self._review()

    def tick(self, now_ns: int) -> None:
        if self._features:
            self._review()

    def idle_time(self) -> float:
        # No event reports a peer's release, so a rollout is followed at every tick.
        return 0.0 if self._is_mixed or self._find_others() else MAX_IDLE_SECONDS

    def _find_others(self) -> dict[ClusterNode, list[str]]:
        """Return the features of the shard's nodes that have other releases."""
        if not self._features:
            return {}
        # Replicas also compare releases, since a replica may be promoted between two ticks. Select
        # the peers by shard ID and not from `myself.replicas`, because right after a promotion the
        # former master is not yet known as a replica.
        return {
            node: node.module_features.split(",")
            for node in self._state.nodes.values()
            if node.module_features is not None
            and node.module_features != self._features
            and node.shard == self._state.myself.shard
        }

    def _review(self) -> None:
        self._state.myself.module_features = self._features
        others = self._find_others()
        self._is_mixed = bool(others)
        unreadable: dict[str, bytes] = {}
        for module, server, source in self._modules.loaded.values():
            if not source:
                continue  # bundled modules never change their formats, which Redis also reads
            declared, binding = module._declared, server._binding
            binding.logs_results = any(declared.release not in each for each in others.values())
            texts = {
                name: UNREADABLE % (_locate(node), name.encode())
                for node, features in others.items()
                for name in declared.written
                if name not in features and not (node.suspect or node.failed)
            }
            binding.refusal = next(iter(texts.values()), b"")
            unreadable |= texts
        if unreadable and not self._unreadable:
            self.engine.guards.add(STAGE_MODULES, self.guard)
        elif self._unreadable and not unreadable:
            self.engine.guards.remove(self.guard)
        self._unreadable = unreadable

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Refuse a request that may write a value which another node of the shard cannot read."""
        if not self._state.myself.is_master:
            return None
        formats = self._list_formats(command, argv)
        if session.caller is not None and command.flags & WRITE:
            # A script cannot be refused after its first write, and may go on to call any module. So
            # assume that it writes every format.
            formats = list(self._unreadable)
        elif command.traits & traits.RUNS_QUEUE and session.transaction is not None:
            for queued in session.transaction.queue:
                if (
                    queued.command.traits & traits.RUNS_SCRIPT
                    and not queued.command.flags & READONLY
                ):
                    formats += self._unreadable
                else:
                    formats += self._list_formats(queued.command, queued.argv)
        for each in formats:
            if text := self._unreadable.get(each):
                return Error(b"TRYAGAIN " + text)
        return None

    def _list_formats(self, command: Command, argv: list[bytes]) -> list[str]:
        if command.traits & traits.RESTORES:
            return [peek_module_format(argv[3])]
        if not (command.flags & MODULE and command.flags & WRITE):
            return []
        return [
            each
            for module, _, _ in self._modules.loaded.values()
            if command.spec in module._declared.group.specs
            for each in module._declared.written
        ]


def _locate(node: ClusterNode) -> bytes:
    return f"{node.ip}:{node.port or node.tls_port}".encode()
