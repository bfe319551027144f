"""Shares the directives that are set through a router, by way of the catalog.

The node that gets a change runs the command as usual, proposes the result, and replies when the
sentinels have decided. A change made at a node's own port stays local, as in Redis, until the
catalog's entry changes or the node restarts. `requirepass` is an exception (:mod:`.user_commands`).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from sentrio.catalog.definitions import DIRECTIVE, ENTRY_OVERHEAD_BYTES, Definition, Key, Proposal
from sentrio.cluster.managed.sharing.baseline import Baseline
from sentrio.cluster.managed.sharing.scope import (
    EVERYTHING,
    changes_users,
    is_shared,
    is_shared_directive,
)
from sentrio.node.acl.control import SECRET
from sentrio.node.config import ConfigError, LoadingError, SetError
from sentrio.node.config.syntax import decode
from sentrio.node.engine.command import Command, Handler
from sentrio.node.engine.component import Component
from sentrio.node.engine.interception import Interception
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import NO_REPLY, Reply

if TYPE_CHECKING:
    from sentrio.cluster.managed.catalog_changes import CatalogChanges
    from sentrio.cluster.managed.sharing.component import Sharing
    from sentrio.cluster.protocol.state import State
    from sentrio.node.engine.session import Session
    from sentrio.node.scrub.component import Scrub
    from sentrio.node.server.server import Server


class SharedSettings(Component):
    """Proposes the directives that are set through routers to the catalog, and applies its entries.

    ``is_complete`` says whether all of them are in effect.
    """

    def __init__(
        self, server: Server, state: State, sharing: Sharing, changes: CatalogChanges, scrub: Scrub
    ) -> None:
        super().__init__(server.engine)
        self.is_complete = False
        self._server = server
        self._state = state
        self._changes = changes
        self._sharing = sharing
        self._scrub = scrub
        # The versions of the catalog entries that need not be applied again.
        self._versions: dict[Key, int] = {}
        self._reviewed = -1  # the generation of `Sharing.definitions` that has been applied
        self._sharing.followers.append(self._follow)
        server.config.on_change("protected-mode", self._check_protected_mode)
        server.shutdown_hooks.append(lambda _: self._save_baseline())
        self.engine.table.intercept(Interception.SHARED_SETTINGS, self._execute)

    def installed(self) -> None:
        self.baseline = Baseline(self._server, self._state.myself.name)
        self._versions = self.baseline.load()
        self.baseline.add_to(self._scrub)

    def _save_baseline(self) -> None:
        self.baseline.saver.flush()

    # Changes made by commands at this node.

    def _execute(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        """Run CONFIG SET or REWRITE, and propose a router's change to the sentinels' catalog."""
        if not command.traits & traits.SETS_DIRECTIVES:
            reply = handler(ctx, argv)
            self.baseline.note_rewrite()
            return reply
        if not ctx.is_proxy or changes_users(command, argv):
            return handler(ctx, argv)
        sharing = self._sharing
        is_awaited = is_shared(command, argv, sharing.scope)
        growth = sum(ENTRY_OVERHEAD_BYTES + len(word) for word in argv[2:])
        if is_awaited and not sharing.prepare(ctx, argv, growth):
            return NO_REPLY
        reply = handler(ctx, argv)
        values, shared = self._list_values(argv[2::2]), self.list_shared(argv[2::2])
        sharing.routed_directives.update(name for _, name in values)
        proposals = []
        # The entry of a directive that is no longer shared is removed. Otherwise a restart would
        # restore the old value.
        for key in values:
            if key in shared or sharing.definitions.find(key):
                version = self._versions[key] = sharing.make_version(key)
                proposals.append(Proposal(key, version, shared.get(key), version))
        if proposals:
            sharing.propose(proposals)
        if not is_awaited:
            return reply
        outcome = partial(self._find_outcome, proposals, reply)
        return self._changes.await_outcome(ctx, argv, outcome, reply)

    def _check_protected_mode(self) -> None:
        """Raise ConfigError if protected mode would keep out the cluster's own servers."""
        engine = self.engine
        is_open = engine.users.default.needs_no_password and not engine.config.text("requirepass")
        if engine.config.boolean("protected-mode") and engine.users.reserved_from > SECRET:
            links = [each for each in engine.sessions.values() if each.modes.is_link]
            if is_open and not all(each.socket.is_local for each in links):
                raise ConfigError(
                    "it would lock out the cluster's servers on other hosts. Set a password instead"
                )

    def _find_outcome(self, proposals: list[Proposal], reply: Reply) -> Reply:
        """Return a command's reply, or NO_REPLY until the sentinels decide on its proposals."""
        return reply if set(proposals).isdisjoint(self._sharing.definitions.proposals) else NO_REPLY

    def _list_values(self, names: Sequence[bytes]) -> dict[Key, bytes]:
        config = self.engine.config
        found = filter(None, (config.find(decode(name)) for name in names))
        return {(DIRECTIVE, each.name.encode()): config.formatted(each.name) for each in found}

    def list_shared(self, names: Sequence[bytes]) -> dict[Key, bytes]:
        """Return the entries for the current values of those directives that the catalog stores."""
        values, scope = self._list_values(names), self._sharing.scope
        return {
            key: each for key, each in values.items() if is_shared_directive(decode(key[1]), scope)
        }

    # Applying the directives in the sentinels' catalog.

    def _follow(self) -> bool:
        definitions = self._sharing.definitions
        if not self._sharing.check_trust() or self._reviewed == definitions.generation:
            return False
        entries = definitions.select(DIRECTIVE)
        self._sharing.routed_directives.update(name for _, name in entries)
        proposed = {each.key for each in definitions.proposals}
        self._versions = {
            key: version
            for key, version in self._versions.items()
            if key in entries or key in proposed
        }
        due = sorted(key for key in entries.keys() - proposed if not self._has(key, entries[key]))
        # Apply all entries, then retry those that failed. A directive may be valid only once
        # another one from the same CONFIG SET has been applied.
        for key in [key for key in due if self._apply(key, entries[key])]:
            if fault := self._apply(key, entries[key]):
                self.engine.log.warning(
                    f"Cannot adopt the directive '{decode(key[1])}' from the catalog: {fault}. Set "
                    "it at this node's own port."
                )
        self.baseline.record(DIRECTIVE, {key: entry.version for key, entry in entries.items()})
        self.is_complete = all(self._has(key, entries[key]) for key in due)
        self._reviewed = definitions.generation if self.is_complete else 0
        return not self.is_complete

    def _has(self, key: Key, entry: Definition) -> bool:
        return self._versions.get(key) == entry.version

    def _apply(self, key: Key, entry: Definition) -> str:
        """Apply a directive from the sentinels' catalog. Return any error's text, or ""."""
        config, name, fault = self.engine.config, decode(key[1]), ""
        is_new = config.find(name) is None or config.formatted(name) != entry.content
        try:
            if is_new and is_shared_directive(name, EVERYTHING):
                config.set(
                    [(name, decode(entry.content))], local=False, loading=self._server.loading
                )
        except LoadingError:
            return ""  # the node is loading its data, so the entry is applied later
        except SetError as error:
            fault = str(error)
        self._versions[key] = entry.version
        return fault
