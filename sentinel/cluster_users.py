"""Lets the users of monitored clusters log in, with the rights to discover their servers.

A sentinel that has the cluster secret, and monitors nothing but clusters, has no users of its own.
Its default user is open only while all those clusters are open, and every change needs the secret
otherwise. A sentinel that also monitors a single master keeps its own users, as does one whose
cluster has not seeded its users (:mod:`sentrio.catalog.users`).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.catalog.definitions import HISTORY, USER
from sentrio.catalog.user_lines import ALL_RIGHTS, DEFAULT, NOPASS, UserLine, parse_line
from sentrio.node.acl.proofs import format_identity
from sentrio.node.config.logins import find_secret
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.interception import Interception
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.catalog.users import UserList
    from sentrio.node.acl.user import User
    from sentrio.node.engine.command import Command, Handler
    from sentrio.node.engine.session import Session
    from sentrio.node.services.access.commands import AccessControl
    from sentrio.sentinel.driver import SentinelDriver

DISCOVERY_COMMANDS: Final = (
    *("ping", "info", "role", "command", "acl|whoami"),
    *("client|setname", "client|getname", "client|setinfo", "client|id", "client|info"),
    *("subscribe", "unsubscribe", "psubscribe", "punsubscribe"),
    *("sentinel|get-master-addr-by-name", "sentinel|master", "sentinel|masters"),
    *("sentinel|get-primary-addr-by-name", "sentinel|primary", "sentinel|primaries"),
    *("sentinel|replicas", "sentinel|slaves", "sentinel|sentinels", "sentinel|myid"),
    *("sentinel|ckquorum", "sentinel|cluster", "sentinel|clusters", "sentinel|sync-sets"),
)
DISCOVERY_RIGHTS: Final = (b"&*", b"-@all", *(f"+{name}".encode() for name in DISCOVERY_COMMANDS))


class _Guests:
    """The users of one catalog. ``users`` has those that somebody has tried to log in as."""

    def __init__(self, source: UserList) -> None:
        self.users: dict[bytes, User] = {}
        self.source = source
        self._changed = source.definitions.watch(USER, HISTORY)

    def take_changed(self, source: UserList) -> list[bytes]:
        """Return the names in ``users`` that may have changed since the last call."""
        names: set[bytes] = set()
        if source is not self.source:
            self.source, self._changed = source, source.definitions.watch(USER, HISTORY)
            names.update(self.users)
        names.update(self._changed)
        self._changed.clear()
        return sorted(names & self.users.keys())


class ClusterUsers(Component):
    """Derives a sentinel's logins from the catalogs of its clusters, by the rules at the top."""

    def __init__(self, driver: SentinelDriver, access: AccessControl) -> None:
        super().__init__(driver.engine)
        self._state = driver.state
        self._access = access
        self._inputs: object = None  # what the current logins were derived from
        self._own: list[User] = []  # the sentinel's own users, while they are set aside
        self._guests: dict[str, _Guests] = {}  # by the ID of their catalog
        self._templates: dict[tuple[bytes, ...], User] = {}  # by rights, which are slow to apply
        self._retired_in: dict[str, int] = {}  # each catalog's last retirement of passwords
        driver.on_settle.append(self._review)
        self.engine.table.intercept(Interception.SHARED_USERS, self._refuse_change)

    def installed(self) -> None:
        self._review()

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def _refuse_change(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        if self.engine.users.is_shared:
            del argv[3:]  # the rules may have a password, and must not be logged
            raise ReplyError(refusals.SENTINEL_HAS_NO_USERS)
        return handler(ctx, argv)

    def _review(self) -> None:
        state = self._state
        # The lists by the IDs of their catalogs. A cluster's is None until its catalog is known.
        # A sentinel that no longer monitors a cluster may still vote on its catalog.
        lists: dict[str, UserList | None] = {
            name: each.users for name, each in state.catalogs.items() if each.users.state.is_seeded
        }
        for cluster in state.clusters.values():
            name = cluster.catalog
            lists[name] = state.catalogs[name].users if state.has_catalog(name) else None
        has_masters = len(state.masters) > sum(len(each.shards) for each in state.clusters.values())
        inputs = [(name, each and each.version) for name, each in lists.items()], has_masters
        if inputs == self._inputs:
            return
        self._inputs = inputs
        has_unseeded = any(each and not each.state.is_seeded for each in lists.values())
        seeded = {name: each for name, each in lists.items() if each and each.state.is_seeded}
        state.is_secret_common = bool(lists) and len(seeded) == len(lists)
        self._access.connections.reserve(not has_unseeded and (bool(lists) or not has_masters))
        for name in self._guests.keys() | seeded.keys():
            self._update_guests(name, seeded.get(name))
        self.engine.users.guests = [partial(self._find, each) for each in self._guests.values()]
        if has_masters or has_unseeded or not find_secret(self.engine.config):
            self._restore_own_users()
        elif lists:
            self._replace_own_users(list(lists.values()))

    def _update_guests(self, cluster: str, users: UserList | None) -> None:
        if users is None:
            self._access.end_logins([*self._guests.pop(cluster).users.values()])
            return
        guests = self._guests[cluster] = self._guests.get(cluster) or _Guests(users)
        for name in guests.take_changed(users):
            self._update_guest(guests.users, name, users)
        retired_in = users.find_history(DEFAULT).retired_in
        if retired_in != self._retired_in.get(cluster, 0) and (user := self._find(guests, DEFAULT)):
            self._retired_in[cluster] = retired_in
            self._access.end_retired_logins(user)

    def _find(self, guests: _Guests, name: bytes) -> User | None:
        if name not in guests.users:
            self._update_guest(guests.users, name, guests.source)
        return guests.users.get(name)

    def _update_guest(self, guests: dict[bytes, User], name: bytes, users: UserList) -> None:
        line, identity = users.find_line(name), format_identity(users.find_history(name).identity)
        known = guests.get(name)
        if known is not None and (not line or known.identity != identity):
            self._access.end_logins([guests.pop(name)])
        if line:
            user = self._make_user(parse_line(line), DISCOVERY_RIGHTS)
            user.identity = identity
            if guests.setdefault(name, user) is not user:
                guests[name].adopt(user)

    def _make_user(self, login: UserLine, rights: tuple[bytes, ...]) -> User:
        read = self.engine.users.read_known_rules
        if rights not in self._templates:
            self._templates[rights] = read(DEFAULT, UserLine(DEFAULT, rights=rights).encode())[0]
        user = read(login.name, login._replace(rights=()).encode())[0]
        user.selectors = self._templates[rights].selectors
        return user.copy()  # copying recomputes `unlimited` from the selectors

    def _replace_own_users(self, lists: list[UserList | None]) -> None:
        """Leave only a default user, which admits clients without a password if all clusters do."""
        users = self.engine.users
        if not users.is_shared:
            self._own = [user.copy() for user in users.sorted()]
            self._access.set_shared(True)
        self._access.remove([user for user in users.sorted() if user is not users.default])
        defaults = [parse_line(each.find_line(DEFAULT) if each else b"") for each in lists]
        is_open = all(each.is_open for each in defaults)
        has_all_rights = is_open and all(each.rights == ALL_RIGHTS for each in defaults)
        login = UserLine(DEFAULT, is_open, (NOPASS,) if is_open else ())
        self._access.put(
            [self._make_user(login, ALL_RIGHTS if has_all_rights else DISCOVERY_RIGHTS)]
        )

    def _restore_own_users(self) -> None:
        if self.engine.users.is_shared:
            self._access.set_shared(False)
            self._access.put(self._own)
            self._access.check_logins()
