"""CLUSTER SETTINGS."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.catalog.definitions import DIRECTIVE, LIBRARY, Proposal
from sentrio.cluster.managed.commands.family import ManagedFamily
from sentrio.cluster.member.authority import postpone
from sentrio.node.config import Scope
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import Group
from sentrio.node.protocol.resp import OK, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

GROUP: Final = Group("cluster")


class SettingsCommand(ManagedFamily):
    """Lists or removes the directives and libraries stored in the sentinels' catalog.

    :mod:`sentrio.cluster.managed.sharing` stores them there, so that all nodes get them.
    """

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|settings",
        -2,
        "admin noscript loading stale",
        since="7.4.0",
        complexity="O(N) for N shared settings",
        summary="Lists or forgets what was set through routers. Only Sentrio has this command.",
        syntax="[action=<FORGET | ROUTERS>]",
    )
    def settings(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the kind, name and Unix time in milliseconds of each setting, oldest first.

        After FORGET the settings stay in effect, but nodes that restart or join no longer get them.
        """
        if len(argv) == 3 and argv[2].lower() == b"routers":
            return self._list_for_routers()
        sharing = self._mode.sharing
        definitions = sharing.definitions
        entries = sorted(definitions.select(DIRECTIVE, LIBRARY).items(), key=lambda e: e[1].version)
        if len(argv) == 2:
            return [[kind.encode(), name, entry.time_ms] for (kind, name), entry in entries]
        if len(argv) > 3 or argv[2].lower() != b"forget":
            raise ReplyError(SYNTAX_ERROR)
        if not entries:
            return OK
        if not self._mode.changes.prepare(ctx):
            return postpone(ctx, argv)
        proposals = {Proposal(key, entry.version, None, entry.version) for key, entry in entries}
        sharing.propose(sorted(proposals))
        return self._mode.changes.await_change(
            ctx, argv, lambda: proposals.isdisjoint(definitions.proposals)
        )

    def _list_for_routers(self) -> Reply:
        """Return [name, value, 1 if set through a router] for the directives that routers copy.

        Return null until the node has the catalog, because its values may be outdated until then.
        """
        if not self._mode.machine.catalog.epoch:
            return None
        config, routed = self.engine.config, self._mode.sharing.routed_directives
        names = [each.name for each in config.directives() if each.scope is Scope.CLUSTER]
        names.append("maxmemory")  # `maxmemory-clients` may be a percentage of it
        return [
            [name.encode(), config.formatted(name), int(name.encode() in routed)] for name in names
        ]
