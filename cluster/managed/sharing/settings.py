"""Shares the directives and users that are set through a router, by way of the catalog.

The node that gets a change runs the command as usual, proposes the result, and replies when the
sentinels have decided. A change made at a node's own port stays local, as in Redis, until the
catalog's entry changes or the node restarts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.protocol.definitions import (
    DIRECTIVE,
    ENTRY_OVERHEAD_BYTES,
    USER,
    Definition,
    Key,
    Proposal,
)
from sentrio.cluster.managed.sharing.baseline import Baseline
from sentrio.cluster.managed.sharing.scope import (
    EVERYTHING,
    NOTHING,
    is_shared,
    is_shared_directive,
    is_shared_user,
)
from sentrio.node.acl.users import DEFAULT, UsersFileError
from sentrio.node.config import ConfigError, LoadingError, SetError
from sentrio.node.config.syntax import decode
from sentrio.node.engine.command import LOADING, WRITE, Command, Handler
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_ACL
from sentrio.node.engine.interception import Interception
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply

if TYPE_CHECKING:
    from sentrio.cluster.managed.catalog_changes import CatalogChanges
    from sentrio.cluster.managed.sharing.component import Sharing
    from sentrio.cluster.protocol.state import State
    from sentrio.node.engine.session import Session
    from sentrio.node.scrub.component import Scrub
    from sentrio.node.server.server import Server
    from sentrio.node.services.access.commands import AccessControl

# A function that returns the new contents of the entries in the sentinels' catalog that a
# successful request has changed. A content of None removes the entry.
ChangeRecorder = Callable[[list[bytes]], dict[Key, bytes | None]]

CATCHING_UP: Final = Error(b"LOADING Redis is loading the dataset: the cluster's users come first")
OVERTAKEN: Final = Error(b"TRYAGAIN Another node has changed the user at the same time")
REQUIREPASS: Final = DIRECTIVE, b"requirepass"


class SharedSettings(Component):
    """Proposes directives and users set through routers to the catalog, and applies its entries."""

    def __init__(
        self,
        server: Server,
        state: State,
        sharing: Sharing,
        changes: CatalogChanges,
        access: AccessControl,
        scrub: Scrub,
    ) -> None:
        super().__init__(server.engine)
        self._server = server
        self._state = state
        self._changes = changes
        self._sharing = sharing
        self._access = access
        self._scrub = scrub
        # The versions of the catalog entries that need not be applied again.
        self._versions: dict[Key, int] = {}
        self._reviewed = -1  # the generation of `Sharing.definitions` that has been applied
        self._refusing_until_ns = 0
        self._serves_reads = False  # whether that time has passed without the catalog
        self._sharing.followers.append(self._follow)
        server.config.on_change("protected-mode", self._check_protected_mode)
        server.shutdown_hooks.append(lambda _: self._baseline.save())
        self._recorders: dict[bytes, ChangeRecorder] = {
            b"config|set": self._record_directives,
            b"config|rewrite": self._record_rewrite,
            b"acl|setuser": lambda argv: self._record_users(argv[2:3]),
            b"acl|deluser": lambda argv: self._record_users(argv[2:]),
            b"acl|load": self._record_acl_load,
            b"acl|save": self._record_acl_save,
        }
        self.engine.table.intercept(Interception.SHARED_SETTINGS, self._execute)

    def installed(self) -> None:
        self._baseline = Baseline(self._server, self._state.myself.name)
        self._versions = self._baseline.load()
        self._baseline.add_to(self._scrub)
        # If the default user's password was edited in this node's own configuration, remove the
        # password's entries from the sentinels' catalog. Otherwise a node that joins later would
        # get the old password from the catalog.
        self._removals = [
            Proposal(key, version, None, version)
            for key, version in self._versions.items()
            if key in (REQUIREPASS, (USER, DEFAULT))
        ]
        if self._baseline.has_restrictions and self._sharing.scope != NOTHING:
            timeout_ns = self.engine.config.integer("cluster-node-timeout") * 1_000_000
            self._refusing_until_ns = self.engine.clock.monotonic_ns() + timeout_ns
            self.engine.guards.add(STAGE_ACL, self._refuse_outdated)

    def tick(self, now_ns: int) -> None:
        self._baseline.save()
        if self._refusing_until_ns and self._sharing.scope == NOTHING:
            self._stop_refusing()
        elif 0 < self._refusing_until_ns < now_ns and not self._serves_reads:
            self.engine.log.warning("No sentinel answers. Serving reads with the configured users.")
            self._serves_reads = True

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    # Changes made by commands at this node.

    def _execute(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        """Run the command's handler, and propose a router's change to the sentinels' catalog."""
        sharing = self._sharing
        scope = sharing.scope if ctx.is_proxy else NOTHING
        is_awaited = is_shared(command, argv, scope)
        if is_awaited and not sharing.prepare(ctx, argv, self._measure_growth(command, argv)):
            return NO_REPLY
        reply = handler(ctx, argv)
        record = self._recorders[command.name]
        changes = record(argv)
        if ctx.is_proxy:
            sharing.routed_directives.update(name for kind, name in changes if kind == DIRECTIVE)
        if REQUIREPASS in changes:
            changes |= self._record_users([DEFAULT])
        changes = self._restrict(changes, scope) if ctx.is_proxy else {}
        if not changes:
            return reply
        # The result of an ACL change depends on the user's previous rules, so it is proposed as a
        # compare-and-set on the user's entry in the sentinels' catalog.
        is_relative = is_awaited and command.traits & traits.CHANGES_USERS != 0
        proposals = []
        for key, content in changes.items():
            version = self._versions[key] = sharing.make_version(key)
            max_version = sharing.definitions.find_version(key) if is_relative else version
            proposals.append(Proposal(key, version, content, max_version))
        sharing.propose(proposals)
        if not is_awaited:
            return reply
        outcome = partial(self._find_outcome, proposals, is_relative, reply)
        return self._changes.await_outcome(ctx, argv, outcome, reply)

    def _check_protected_mode(self) -> None:
        """Raise ConfigError if protected mode would keep out the cluster's own servers."""
        engine = self.engine
        is_open = engine.users.default.needs_no_password and not engine.config.text("requirepass")
        if engine.config.boolean("protected-mode") and not engine.users.is_control_protected:
            links = [each for each in engine.sessions.values() if each.modes.is_link]
            if is_open and not all(each.socket.is_local for each in links):
                raise ConfigError(
                    "it would lock out the cluster's servers on other hosts. Set a password instead"
                )

    def _measure_growth(self, command: Command, argv: list[bytes]) -> int:
        """Return roughly how many bytes a request adds to the sentinels' catalog."""
        words = argv[2:]
        if command.traits & traits.DELETES_USERS:
            words = [name for name in words if name not in self.engine.users.named]
        return sum(ENTRY_OVERHEAD_BYTES + len(word) for word in words)

    def _restrict(self, changes: dict[Key, bytes | None], scope: str) -> dict[Key, bytes | None]:
        """Filter changes down to the settings that are shared in ``scope``.

        If the sentinels' catalog has an entry for a setting that is not shared, the entry is
        removed. Otherwise a restart would restore the old value.
        """
        restricted: dict[Key, bytes | None] = {}
        for key, content in changes.items():
            if key[0] == DIRECTIVE:
                is_stored = is_shared_directive(decode(key[1]), scope)
            else:
                is_stored = is_shared_user(key[1], scope)
            if is_stored or key in self._sharing.definitions.entries:
                restricted[key] = content if is_stored else None
        return restricted

    def _find_outcome(self, proposals: list[Proposal], is_relative: bool, reply: Reply) -> Reply:
        """Return a command's reply, or NO_REPLY until the sentinels decide on its proposals."""
        definitions = self._sharing.definitions
        if not set(proposals).isdisjoint(definitions.proposals):
            return NO_REPLY
        for proposal in proposals if is_relative else ():
            version = definitions.find_version(proposal.key)
            if version < proposal.version or not self._sharing.has_made(version):
                return OVERTAKEN
        return reply

    def _record_directives(self, argv: list[bytes]) -> dict[Key, bytes | None]:
        config = self.engine.config
        found = filter(None, (config.find(decode(name)) for name in argv[2::2]))
        return {(DIRECTIVE, each.name.encode()): config.formatted(each.name) for each in found}

    def _record_users(self, names: Sequence[bytes]) -> dict[Key, bytes | None]:
        users = self.engine.users.named
        return {(USER, name): users[name].describe() if name in users else b"" for name in names}

    def _record_rewrite(self, argv: list[bytes]) -> dict[Key, bytes | None]:
        self._baseline.note_saved(DIRECTIVE)
        return {} if self.engine.config.text("aclfile") else self._record_acl_save(argv)

    def _record_acl_save(self, argv: list[bytes]) -> dict[Key, bytes | None]:
        self._baseline.note_saved(USER)
        return {}

    def _record_acl_load(self, argv: list[bytes]) -> dict[Key, bytes | None]:
        """Remove all users from the sentinels' catalog, so each node's own ACL file applies.

        Called after ACL LOAD.
        """
        self._baseline.note_saved(USER)
        return dict.fromkeys(self._sharing.definitions.select(USER))

    # Applying the directives and users in the sentinels' catalog.

    def _follow(self) -> bool:
        definitions = self._sharing.definitions
        if not self._sharing.check_trust() or self._reviewed == definitions.generation:
            return False
        removals, self._removals = self._removals, []
        if removals:
            self._sharing.propose(removals)
        entries = definitions.select(DIRECTIVE, USER)
        self._sharing.routed_directives.update(name for kind, name in entries if kind == DIRECTIVE)
        proposed = {each.key for each in definitions.proposals}
        self._versions = {
            key: version
            for key, version in self._versions.items()
            if key in entries or key in proposed
        }
        # Sorting puts directives before users. `requirepass` changes the default user, so that
        # user's own entry must be applied after it.
        due = sorted(key for key in entries.keys() - proposed if not self._has(key, entries[key]))
        named = self.engine.users.named if self._reviewed < 0 else {}
        users = {name: user.describe() for name, user in named.items()}
        # Apply all entries, then retry those that failed. A directive may be valid only once
        # another one from the same CONFIG SET has been applied.
        for key in [key for key in due if self._apply(key, entries[key])]:
            if fault := self._apply(key, entries[key]):
                self.engine.log.warning(
                    f"Cannot adopt the {key[0]} '{decode(key[1])}' from the catalog: {fault}. Set "
                    "it at this node's own port."
                )
        self._revoke_logins(users)
        self._baseline.record({key: entry.version for key, entry in entries.items()})
        is_complete = all(self._has(key, entries[key]) for key in due)
        if is_complete:
            self._stop_refusing()
        self._reviewed = definitions.generation if is_complete else 0
        return not is_complete

    def _has(self, key: Key, entry: Definition) -> bool:
        return self._versions.get(key) == entry.version

    def _apply(self, key: Key, entry: Definition) -> str:
        """Apply a directive or user from the sentinels' catalog. Return any error's text, or ""."""
        fault = ""
        try:
            if key[0] == DIRECTIVE:
                self._apply_directive(decode(key[1]), entry.content)
            else:
                self._apply_user(key[1], entry.content)
        except LoadingError:
            return ""  # the node is loading its data, so the entry is applied later
        except (SetError, UsersFileError) as error:
            fault = str(error)
        self._versions[key] = entry.version
        return fault

    def _apply_directive(self, name: str, value: bytes) -> None:
        config = self.engine.config
        is_new = config.find(name) is None or config.formatted(name) != value
        if is_new and is_shared_directive(name, EVERYTHING):
            config.set([(name, decode(value))], local=False, loading=self._server.loading)

    def _apply_user(self, name: bytes, line: bytes) -> None:
        users = self.engine.users
        known = users.find(name)
        if line:
            self._access.put(users.read(line, b"the catalog")[:1])
        elif known is not None and known is not users.default:
            self._access.remove(known)

    # After a start, the configured users may be outdated until the sentinels' catalog has been
    # applied.

    def _revoke_logins(self, before: dict[bytes, bytes]) -> None:
        """Disconnect the clients whose user's rules differ from those in ``before``."""
        users = self.engine.users.named
        known = [users[name] for name in before if name in users]
        changed = [user for user in known if user.describe() != before[user.name]]
        for session in list(self.engine.sessions.values()) if changed else ():
            if (
                session.principal in changed
                and not session.is_replaying
                and session.close is not None
            ):
                session.close()

    def _refuse_outdated(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Refuse access to data, and changes of users, until the current users are known."""
        needs_users = command.traits & traits.CHANGES_USERS != 0
        if command.traits & traits.AUTHENTICATES and session.impersonation is not None:
            # This node could not revoke the login of a router's client later.
            needs_users = not self.engine.users.operator.accepts(argv[-1])
        if session.is_replaying or (command.flags & LOADING and not needs_users):
            return None
        # Writes need the sentinels anyway, and could otherwise run just before the catalog arrives.
        if self._serves_reads and not command.flags & WRITE:
            return None
        return CATCHING_UP

    def _stop_refusing(self) -> None:
        if self._refusing_until_ns:
            self._refusing_until_ns = 0
            self.engine.guards.remove(self._refuse_outdated)
