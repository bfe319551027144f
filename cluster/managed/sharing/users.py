"""Keeps a node's users equal to those in the catalog (:mod:`sentrio.catalog.users`).

1. A node that belongs to no cluster has the users of its configuration.
2. Once it belongs to one, it serves no data until it has that cluster's current users. If it has
   restarted, and the servers have a secret, nothing but the secret logs in until then.
3. When the users arrive, it closes every connection whose login they would refuse.
4. From then on it applies each change at once, even during a script. Without sentinels it keeps its
   last users, but it is not promoted while they are outdated.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.catalog.definitions import HISTORY, USER, format_changes
from sentrio.catalog.user_changes import Declaration, UserDraft
from sentrio.catalog.user_lines import ALL_RIGHTS, DEFAULT, UserLine, make_fingerprint
from sentrio.catalog.users import LIST_KEY, UserList, decode_identity
from sentrio.node.acl.proofs import format_identity, split_proof
from sentrio.node.acl.user import User, digest_password
from sentrio.node.config import ConfigError
from sentrio.node.config.logins import SECRET_DIRECTIVES, find_secret
from sentrio.node.config.syntax import decode, encode
from sentrio.node.engine.command import LOADING, WRITE, Command
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component, find_component
from sentrio.node.engine.guards import STAGE_ACL
from sentrio.node.engine.impersonation import USERS_LOADING
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import Error, Reply, ReplyError
from sentrio.node.services.access.rotation import SecretRotation

if TYPE_CHECKING:
    from sentrio.catalog.contents import Changes
    from sentrio.cluster.managed.commands.routers import RouterRegistry
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.cluster.managed.sharing.settings import SharedSettings
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server
    from sentrio.node.services.access.commands import AccessControl

# A router that has missed more changes, or a larger one, gets all users.
MAX_RECENT_CHANGES: Final = 64
MAX_RECENT_NAMES: Final = 1000


class SharedUsers(Component):
    """Applies the catalog's users by the rules at the top, and seeds the catalog with its own.

    ``lines`` has the users in effect by name. ``version`` is that of the list, as last applied.
    """

    def __init__(
        self,
        server: Server,
        cluster: ManagedCluster,
        access: AccessControl,
        settings: SharedSettings,
        routers: RouterRegistry,
    ) -> None:
        super().__init__(server.engine)
        self.users = UserList(cluster.sharing.definitions)
        self.lines: dict[bytes, bytes] = {}
        self.version = 0
        self.is_waiting = False  # for the cluster's users, since this node has started or joined
        self._server = server
        self._cluster = cluster
        self._access = access
        self._settings = settings
        self._routers = routers
        self._catalog_id = ""
        self._min_epoch = 0  # of the catalog, to end the waiting
        self._reviewed = -1  # the generation of the definitions that has been applied
        # For each user that has been parsed, its line's version and its history, as last applied.
        self._applied: dict[bytes, tuple[int, bytes]] = {}
        self._changed = self.users.definitions.watch(USER, HISTORY)  # may not be applied yet
        # The last changes without a gap, as the version before each, and the names in it.
        self._recent: deque[tuple[int, list[bytes]]] = deque(maxlen=MAX_RECENT_CHANGES)
        self._was_seeded = False  # when the users were last applied
        self._password = b""  # the hash of the configured `requirepass`
        self._retired_in = 0  # the last retirement of passwords whose logins have been ended
        self._is_outdated = False  # whether a sentinel has reported later users
        cluster.on_settle.append(self._note_membership)
        cluster.shard_log.on_catalog_response.append(self.review)
        cluster.sync.user_checks.append(self._has_version)
        server.config.on_change(SECRET_DIRECTIVES, self._check_secret)
        self.engine.on_modules_changed.append(self._reapply)

    def installed(self) -> None:
        self._access.connections.reserve(includes_servers=True)
        self._note_membership()
        self.engine.users.is_loading = self.is_waiting and bool(find_secret(self.engine.config))

    async def run(self) -> None:
        # By now, `SecretRotation` has replaced a retired password, and the catalog has not.
        password = self.engine.config.raw_bytes("requirepass")
        digest = digest_password(password)
        self._password = (
            digest if password and digest in self.engine.users.default.passwords else b""
        )

    def tick(self, now_ns: int) -> None:
        if self._is_outdated:
            self._is_outdated = False
            self._cluster.machine.catalog.expedite()
            self._cluster.settle()
        if self.is_waiting:
            self.review()

    def idle_time(self) -> float:
        is_due = self._is_outdated or (self.is_waiting and self._cluster.machine.catalog.epoch)
        return 0.0 if is_due else MAX_IDLE_SECONDS

    def _check_secret(self) -> None:
        """Raise ConfigError if a seeded cluster would lack a secret that only its servers know."""
        if not self.users.state.is_seeded:
            return
        secret = find_secret(self.engine.config)
        if not secret:
            raise ConfigError("the cluster's servers need it. See `sentrio cluster password`")
        for user in self.engine.users.sorted():
            if digest_password(encode(secret)) in user.passwords:
                raise ConfigError(f"it is a password of the user '{decode(user.name)}'")

    # Waiting for the users.

    def _note_membership(self) -> None:
        catalog_id = self._cluster.state.catalog
        if catalog_id == self._catalog_id:
            return
        self._catalog_id, self._min_epoch, self.version = catalog_id, 0, 0
        self._recent.clear()
        self.engine.users.is_secret_common = False
        self._stop_waiting()
        # A node that leaves keeps its last users, because the configured ones may be revoked.
        self._access.set_shared(bool(catalog_id))
        if catalog_id:
            self.is_waiting = True
            self.engine.guards.add(STAGE_ACL, self._refuse_while_waiting)

    def _stop_waiting(self) -> None:
        self.is_waiting = self.engine.users.is_loading = False
        self.engine.guards.remove(self._refuse_while_waiting)
        self._access.connections.update_all_gates()

    def _refuse_while_waiting(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        if session.is_replaying:
            return None
        # Writes need the sentinels anyway, and must also obey the catalog's directives.
        is_refused = command.flags & WRITE != 0 or command.traits & traits.NEEDS_USERS != 0
        if session.impersonation is not None and command.traits & traits.AUTHENTICATES:
            # This node could not end the login of a router's client later.
            is_refused = not self.engine.users.operator.accepts(argv[-1])
        elif not (command.flags & LOADING or self._is_server(session)):
            is_refused = True
        return Error(USERS_LOADING) if is_refused else None

    def _is_server(self, session: Session) -> bool:
        """Return whether a client has the servers' login, which no change of users restricts."""
        config, user = self.engine.config, session.user
        if find_secret(config):
            return user is self.engine.users.operator
        return user.name == (config.raw_bytes("masteruser") or DEFAULT)

    def expect_epoch(self, epoch: int) -> None:
        """Fetch this epoch of the catalog. A node that still waits admits no user before that."""
        self._min_epoch = max(self._min_epoch, epoch)
        self._cluster.machine.now = self._cluster.now()
        self._cluster.machine.catalog.note_epoch(self._catalog_id, epoch)
        self._cluster.settle()

    def _has_version(self, version: int) -> bool:
        """Return whether this node may be promoted, given the sentinels' version of the users."""
        if version > self.version and self._catalog_id:
            self._is_outdated = True
            self._server.end_idling()
            return False
        return True

    # Applying the catalog's users.

    def review(self) -> None:
        """Apply any change of the users, and take the next step of seeding them."""
        catalog = self._cluster.machine.catalog
        if catalog.follower is None or not catalog.epoch:
            return
        is_seeded, is_trusted = self.users.state.is_seeded, self._cluster.sharing.check_trust()
        if self.is_waiting:
            is_current = catalog.follower.is_current and catalog.epoch >= self._min_epoch
            if not is_current or not (self._settings.is_complete if is_trusted else not is_seeded):
                return
            self.lines = self._describe_users()
            self._applied, self._reviewed = {}, -1
        if self._reviewed != self.users.definitions.generation:
            self._reviewed = self.users.definitions.generation
            self._access.connections.reserve(includes_servers=is_seeded)
            self.engine.users.is_secret_common = is_seeded
            self._cluster.set_introducing_secret(not is_seeded)
            if is_trusted:
                self._apply(is_seeded)
            else:
                self._recent.clear()
            if self.version != self.users.version:
                self.version, catalog.users_epoch = self.users.version, catalog.epoch
        if self.is_waiting:
            self._access.check_logins()
            self._stop_waiting()
        if is_trusted and not is_seeded:
            self._survey()

    def _apply(self, is_seeded: bool) -> None:
        definitions, users = self.users.definitions, self.engine.users
        lines = self._list_changed(is_seeded)
        entries = {} if is_seeded else definitions.select(USER)
        self._settings.baseline.record(USER, {key: each.version for key, each in entries.items()})
        read = self._read_user
        changed: list[User] = []
        deleted: list[User] = []
        for name, line in lines.items():
            known = users.named.get(name)
            if not line:
                self._applied.pop(name, None)
                self.lines.pop(name, None)
                users.unread.pop(name, None)
                deleted += [known] if known else []
                continue
            history = definitions.find_content((HISTORY, name))
            if known is None:
                self._applied.pop(name, None)
                self.lines[name], users.unread[name] = line, partial(read, name, line, history)
                continue
            applied = definitions.find_version((USER, name)), history
            if applied == self._applied.get(name) and line == self.lines.get(name):
                continue
            self._applied[name], self.lines[name] = applied, line
            changed.append(user := read(name, line, history))
            if self.is_waiting:
                known.identity = user.identity  # `check_logins` decides on its clients
            elif known.identity != user.identity:
                deleted.append(known)  # it only has the same name
        self._access.remove(deleted)
        if changed:
            self._access.put(changed)
        retired_in = self.users.find_history(DEFAULT).retired_in
        if retired_in != self._retired_in:
            self._retired_in = retired_in
            self._access.end_retired_logins(users.default)

    def _list_changed(self, is_seeded: bool) -> dict[bytes, bytes]:
        """Return the lines of the users that may have changed. That of a deleted user is empty."""
        names = sorted(self._changed)
        self._changed.clear()
        if is_seeded and self._was_seeded and self._applied:
            lines = {name: self.users.find_line(name) for name in names}
            if len(names) > MAX_RECENT_NAMES:
                self._recent.clear()
            elif names or self.version != self.users.version:
                self._recent.append((self.version, names))
        else:
            self._recent.clear()
            lines = dict.fromkeys([*self.lines, *self.engine.users.list_names()], b"")
            lines |= self.users.list_lines() if is_seeded else self._overlay()
        self._was_seeded = is_seeded
        if lines.get(DEFAULT) == b"":
            lines[DEFAULT] = UserLine(DEFAULT).encode()
        return lines

    def _read_user(self, name: bytes, line: bytes, history: bytes) -> User:
        user, errors = self.engine.users.read_known_rules(name, line)
        for error in errors:
            self.engine.log.warning(f"The user '{decode(name)}' lacks a rule here: {decode(error)}")
        if name != DEFAULT:
            user.identity = format_identity(decode_identity(history))
        return user

    def _describe_users(self) -> dict[bytes, bytes]:
        return {user.name: user.describe() for user in self.engine.users.sorted()}

    def list_changed_since(self, version: int) -> set[bytes] | None:
        """Return the names that may have changed after a version, or None if that is unknown."""
        if version >= self.version > 0:
            return set()
        names: set[bytes] = set()
        for before, changed in reversed(self._recent):
            names.update(changed)
            if before <= version:
                return names
        return None

    def find_identity(self, name: bytes) -> int | None:
        """Return a user's identity, or None if there is no such user."""
        users = self.engine.users
        if name in users.named:
            return split_proof(users.named[name].identity)[1]
        if name not in users.unread:
            return None
        return decode_identity(self.users.definitions.find_content((HISTORY, name)))

    def _overlay(self) -> dict[bytes, bytes]:
        """Return the users of a node whose catalog is not seeded: its own, changed by the catalog.

        An edit of the node's configuration wins over an earlier entry, as it does for directives.
        """
        lines = dict(self.lines)
        baseline = self._settings.baseline
        for key, entry in self.users.definitions.select(USER).items():
            name = key[1]
            declared = self.users.find_history(name).declared
            is_known = declared == make_fingerprint(baseline.find_line(name))
            if is_known or not baseline.is_overridden(key, entry.version):
                lines[name] = entry.content
        return {name: line for name, line in lines.items() if line}

    def _reapply(self) -> None:
        """Read all lines again, since a new module may have commands that their rules name."""
        if self._catalog_id and not self.is_waiting:
            self._applied, self._reviewed = {}, -1
            self.review()

    # Declarations and seeding.

    def read_declaration(self) -> Declaration:
        """Return what this node's configuration says. Raises ReplyError for a bad ACL file."""
        lines = {user.name: user.describe() for user in self._access.list_configured()}
        return Declaration(lines, self._password)

    def hash_file(self) -> str:
        """Return the fingerprint of the ACL file's bytes. Raises ReplyError."""
        return make_fingerprint(self._access.read_content())

    def make_draft(self) -> UserDraft:
        """Begin a change of the users that are in effect."""
        return UserDraft(self.users, self.lines, self._cluster.sharing.make_version(LIST_KEY))

    def list_first_users(self, is_lost: bool) -> Changes:
        """Return the users for a new catalog, or for one that ``is_lost`` with all its copies.

        The configured users may have been revoked in a lost catalog, so they are withheld. Raises
        ReplyError.
        """
        lines = self._describe_users()
        if is_lost:
            lines = {DEFAULT: UserLine(DEFAULT, rights=ALL_RIGHTS).encode()}
        draft = UserDraft(self.users, lines, self._cluster.sharing.make_version(LIST_KEY))
        self._seed(draft)
        return format_changes(draft.make_transaction()) if find_secret(self.engine.config) else {}

    def _seed(self, draft: UserDraft) -> None:
        rotation = find_component(self.engine.components, SecretRotation)
        draft.seed(self.read_declaration(), rotation.list_former_passwords())

    def list_unsurveyed(self, surveyed: tuple[str, ...]) -> list[str]:
        """Return the IDs of the cluster's nodes that are not among ``surveyed``."""
        return sorted(self._cluster.machine.catalog.view.topology.nodes.keys() - set(surveyed))

    def find_obstacle(self) -> str:
        """Return which servers keep this node from reporting its users for seeding, or ""."""
        follower = self._cluster.machine.catalog.follower
        if not find_secret(self.engine.config):
            return "node"
        if follower is None or not follower.has_secret:
            return "sentinel"
        return "router" if self._routers.has_any_without_secret() else ""

    def _survey(self) -> None:
        """Report this node's users. The last node to do so seeds the catalog."""
        definitions, myself = self.users.definitions, self._cluster.state.myself.name
        if definitions.transaction is not None or self.find_obstacle():
            return
        missing = self.list_unsurveyed(self.users.state.surveyed)
        if missing and myself not in missing:
            return
        draft = self.make_draft()
        if missing:
            draft.survey(myself)
        if not self.list_unsurveyed(draft.state.surveyed):
            draft.adopt_survey()
            try:
                self._seed(draft)
            except ReplyError:
                return  # CLUSTER USERS reports the fault of the ACL file
        definitions.begin(draft.make_transaction())
        self._cluster.settle()
