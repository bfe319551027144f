"""Runs the commands that change users as changes of the catalog, at whichever node gets them.

A command never changes the node's own users. It is applied to a draft, which the node proposes as a
compare-and-set on the whole list, and repeats if another change has won. Even a command that
changes nothing is proposed, because the node's copy may be outdated.

OK means that the sentinels have stored the change, and that every server that answers has applied
it (:mod:`.user_peers`).
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from sentrio.catalog.definitions import JointProposal, Key, measure, measure_growth
from sentrio.catalog.user_changes import MAX_RECENT_VERSIONS, Declaration, UserDraft
from sentrio.catalog.user_lines import DEFAULT, NOPASS, make_fingerprint, parse_line
from sentrio.cluster.managed.catalog_changes import CONFIRMATION_TIMEOUT_MS
from sentrio.cluster.managed.sharing.scope import NOTHING, find_new_password, is_shared_directive
from sentrio.cluster.managed.sharing.user_peers import APPLY_TIMEOUT_MS, UserPeers
from sentrio.node.acl.user import User, digest_password
from sentrio.node.acl.users import UsersFileError
from sentrio.node.config.syntax import decode
from sentrio.node.engine.interception import Interception
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply, ReplyError
from sentrio.node.server.tasks import TaskComponent
from sentrio.node.services.access.commands import DEFAULT_IS_NEEDED, is_changing_users

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.cluster.managed.sharing.settings import SharedSettings
    from sentrio.cluster.managed.sharing.users import SharedUsers
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.command import Command, Handler
    from sentrio.node.engine.session import Session
    from sentrio.node.services.access.commands import AccessControl

Edit = Callable[[UserDraft], Reply]
"""Applies a command to a draft, and returns its reply. Raises ReplyError."""

POLL_SECONDS: Final = 0.1
# ACL SETUSER needs room in the catalog only if it creates a user, has a rule with such a prefix, or
# leaves the user with more passwords than this. So a user can always be revoked.
GRANTS: Final = (b"+", b"~", b"%", b"&", b"(", b"db=")
MAX_FREE_PASSWORDS: Final = 8
# Rights are often narrowed by taking all away and granting some again, which can lengthen the line.
# With a rule that has such a prefix, a line may therefore grow to this size without room.
RESTRICTIONS: Final = (b"-", b"reset", b"nocommands", b"clearselectors", b"db=")
MAX_FREE_LINE_BYTES: Final = 2048
# The least that a user of a file takes in the catalog besides its line, and the shortest line.
MIN_USER_BYTES: Final = 159
MIN_LINE_BYTES: Final = 40
USER_LINE: Final = re.compile(rb"^[ \t]*user[ \t]", re.MULTILINE)
PAUSE_SECONDS: Final = 0.001  # long enough for the event loop to serve the clients that wait
USERS_PER_TURN: Final = 250  # of a file that is being parsed


class _Change(NamedTuple):
    """A command's draft and reply, and the generation of the definitions that they are based on."""

    draft: UserDraft
    transaction: JointProposal
    reply: Reply
    generation: int


class UserCommands(TaskComponent):
    """Intercepts ACL SETUSER, DELUSER, LOAD and SAVE, and CONFIG SET of `requirepass`."""

    def __init__(
        self,
        cluster: ManagedCluster,
        access: AccessControl,
        settings: SharedSettings,
        shared: SharedUsers,
        peers: UserPeers,
    ) -> None:
        super().__init__(cluster.engine)
        self._cluster = cluster
        self._access = access
        self._settings = settings
        self._shared = shared
        self._peers = peers
        self._lock = trio.StrictFIFOLock()  # a node proposes one transaction at a time
        self._file_lock = trio.StrictFIFOLock()
        self._answered = trio.Event()  # set when a sentinel has answered
        self._handlers = {
            b"acl|setuser": self._set_user,
            b"acl|deluser": self._delete_users,
            b"acl|load": self._load,
            b"acl|save": self._save,
            b"config|set": self._set_password,
        }
        cluster.shard_log.on_catalog_response.append(self._note_answer)
        self.engine.table.intercept(Interception.SHARED_USERS, self._execute)

    def _note_answer(self) -> None:
        self._answered.set()
        self._answered = trio.Event()

    def _execute(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        is_unrelated = command.traits & traits.SETS_DIRECTIVES and find_new_password(argv) is None
        if is_unrelated or not self.engine.users.is_shared:
            return handler(ctx, argv)
        if not self._prepare(ctx, argv):
            return NO_REPLY
        return self._handlers[command.name](handler, ctx, argv)

    def _prepare(self, ctx: Session, argv: list[bytes]) -> bool:
        """Return True if a change may begin now, or else postpone it. Raises ReplyError."""
        if ctx.deny_blocking:
            raise ReplyError(refusals.USERS_IN_TRANSACTION)
        sharing = self._cluster.sharing
        if not sharing.prepare(ctx, argv, 0):
            return False
        if sharing.scope == NOTHING:
            raise ReplyError(refusals.USERS_NOT_SHARED)
        return True

    # The commands.

    def _set_user(self, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
        name, *rules = argv[2:]
        users = self.engine.users

        def edit(draft: UserDraft) -> Reply:
            old = draft.lines.get(name, b"")
            try:
                user = users.read(old, b"the catalog")[0] if old else User(name, users.all_channels)
            except UsersFileError as error:
                # Rules that this node does not know would be lost, and may be restrictions.
                raise ReplyError(refusals.REFUSED + error.text) from None
            line = self._access.edit(user, rules).describe()
            is_grant = any(rule.lower().startswith(GRANTS) for rule in rules)
            if len(line) <= MAX_FREE_LINE_BYTES:
                is_grant &= not any(rule.lower().startswith(RESTRICTIONS) for rule in rules)
            if not old or is_grant or len(user.passwords) > MAX_FREE_PASSWORDS:
                self._cluster.sharing.check_room(
                    len(line) - len(old) if old else measure(("", name), line)
                )
            draft.set(name, line)
            return OK

        return self._begin(ctx, argv, edit)

    def _delete_users(self, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
        def edit(draft: UserDraft) -> Reply:
            if DEFAULT in argv[2:]:
                raise ReplyError(DEFAULT_IS_NEEDED)
            found = sorted(draft.lines.keys() & set(argv[2:]))
            for name in found:
                draft.set(name, b"")
            return len(found)

        return self._begin(ctx, argv, edit)

    def _load(self, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
        content = self._access.read_content()
        count = len(USER_LINE.findall(content))
        self._check_file_size(count, count * MIN_LINE_BYTES)
        lines: dict[bytes, bytes] = {}
        has_password = bool(self.engine.config.text("requirepass"))

        def edit(draft: UserDraft) -> Reply:
            loaded, default = dict(lines), parse_line(lines.get(DEFAULT, b""))
            if has_password and NOPASS in default.passwords:
                # As on a single server, `requirepass` applies in spite of the file's `nopass`.
                passwords = parse_line(draft.lines[DEFAULT]).passwords
                loaded[DEFAULT] = default._replace(passwords=passwords).encode()
            # The size limit applies only to a file with new users, so revoking always works.
            draft.must_fit = not loaded.keys() <= draft.lines.keys()
            draft.load(loaded)
            if loaded != lines:
                draft.note_declared(lines)
            return OK

        async def prepare() -> None:
            for user in self._access.parse_file(content):
                lines[user.name] = user.describe()
                if len(lines) % USERS_PER_TURN == 0:
                    await trio.sleep(PAUSE_SECONDS)
            self._check_file_size(len(lines), sum(map(len, lines.values())))
            # Parsing a large file would stall all nodes at once, and equal bytes need no parsing.
            if not await self._peers.have_file(make_fingerprint(content)):
                await self._peers.compare("file", Declaration(lines).fingerprint)

        return self._begin(ctx, argv, edit, prepare)

    def _check_file_size(self, users: int, line_bytes: int) -> None:
        """Raise ReplyError if a file cannot possibly fit. That saves parsing or drafting it."""
        if users > len(self._shared.lines):
            sharing = self._cluster.sharing
            sharing.check_room(users * MIN_USER_BYTES + line_bytes - sharing.definitions.size)

    def _save(self, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
        """Write the file, and record that it declares nothing new."""
        handler(ctx, argv)
        lines = {user.name: user.describe() for user in self._access.read_file()}

        def edit(draft: UserDraft) -> Reply:
            draft.note_declared(lines)
            return OK

        return self._begin(ctx, argv, edit, is_confirmed=False)

    def _set_password(self, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
        """Set the directives at this node, and the default user's only password in the catalog."""
        password = find_new_password(argv)

        def edit(draft: UserDraft) -> Reply:
            passwords = (digest_password(password) if password else NOPASS,)
            draft.set(
                DEFAULT, parse_line(draft.lines[DEFAULT])._replace(passwords=passwords).encode()
            )
            return OK

        self._draft(edit)  # a refusal must come before any directive is set
        scope = self._cluster.sharing.scope
        for name in argv[2::2] if ctx.is_proxy else ():
            directive = self.engine.config.find(decode(name))
            if (
                directive
                and name.lower() != b"requirepass"
                and not is_shared_directive(directive.name, scope)
            ):
                raise ReplyError(refusals.PASSWORD_WITH_LOCAL_DIRECTIVE % directive.name.encode())
        handler(ctx, list(argv))
        directives = self._settings.list_shared(argv[2::2] if ctx.is_proxy else [b"requirepass"])
        return self._begin(ctx, argv, edit, directives=directives)

    def declare(self, ctx: Session, argv: list[bytes], option: bytes) -> Reply:
        """Apply this node's declaration if all nodes have the same (CLUSTER DECLARE-USERS)."""
        if not self._prepare(ctx, argv):
            return NO_REPLY
        declaration = self._shared.read_declaration()

        def edit(draft: UserDraft) -> Reply:
            if not draft.state.is_seeded:
                raise ReplyError(refusals.USERS_NOT_SEEDED)
            before = dict(draft.lines)
            draft.declare(declaration, replaces=option == b"replace")
            if option == b"restore":
                draft.restore(declaration)
            elif option == b"open" and not declaration.password:
                draft.drop_password(declaration)
            return [
                name for name in sorted(draft.changed) if draft.lines.get(name) != before.get(name)
            ]

        compare = partial(self._peers.compare, "declaration", declaration.fingerprint)
        return self._begin(ctx, argv, edit, compare)

    def retire(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Leave the default user only the password with a hash (CLUSTER RETIRE-PASSWORDS)."""
        if not self._prepare(ctx, argv):
            return NO_REPLY
        kept = argv[2]

        def edit(draft: UserDraft) -> Reply:
            if kept == NOPASS or kept not in parse_line(draft.lines[DEFAULT]).passwords:
                raise ReplyError(refusals.PASSWORD_NOT_VALID)
            draft.retire(kept)
            return OK

        return self._begin(ctx, argv, edit)

    # Making a change.

    def _draft(self, edit: Edit) -> _Change:
        """Apply a command to a new draft. Raises ReplyError."""
        shared, users = self._shared, self.engine.users
        if shared.is_waiting:
            raise ReplyError(b"LOADING This node does not have the cluster's users yet")
        draft = shared.make_draft()
        reply = edit(draft)
        needed = set() if draft.state.is_seeded else self._list_server_users()
        for name in sorted(draft.changed):
            line = draft.lines.get(name, b"")
            if name not in needed and not any(each in line for each in users.operator.passwords):
                continue
            old, new = (parse_line(each.get(name, b"")) for each in (shared.lines, draft.lines))
            if name in needed and not new.covers(old):
                raise ReplyError(refusals.SERVERS_NEED_USER % name)
            if any(
                each in users.operator.passwords for each in set(new.passwords) - set(old.passwords)
            ):
                raise ReplyError(refusals.PASSWORD_IS_SECRET % name)
        definitions, transaction = shared.users.definitions, draft.make_transaction()
        if draft.must_fit:
            self._cluster.sharing.check_room(measure_growth(definitions, transaction))
        return _Change(draft, transaction, reply, definitions.generation)

    def _is_current(self, change: _Change) -> bool:
        """Return whether a new draft would be the same. Until the seeding, clients matter too."""
        shared = self._shared
        is_same = change.generation == shared.users.definitions.generation
        return is_same and change.draft.state.is_seeded and not shared.is_waiting

    def _list_server_users(self) -> set[bytes]:
        """Return the users that servers log in as, while not all of them have the secret."""
        engine = self.engine
        if engine.users.is_control_protected:
            return set()
        # A router passes on a change over a link that has the login of its client.
        links = [
            each.principal
            for each in engine.sessions.values()
            if each.modes.is_link and each.running is None and not is_changing_users(each)
        ]
        names = {user.name for user in links if user is not engine.users.operator}
        return {*names, engine.config.raw_bytes("masteruser") or DEFAULT}

    def _begin(
        self,
        ctx: Session,
        argv: list[bytes],
        edit: Edit,
        prepare: Callable[[], Awaitable[None]] | None = None,
        directives: dict[Key, bytes] | None = None,
        is_confirmed: bool = True,
    ) -> Reply:
        """Block the client until its change has been made. Raises ReplyError.

        ``prepare`` runs first, and may refuse the change. ``directives`` are stored with it.
        """
        early = self._draft(edit) if prepare is None else None
        wait = self.engine.blocking.wait(ctx, argv, 0, NO_REPLY)
        wait.unblockable = False
        user = ctx.user

        async def commit() -> Reply:
            if early is not None:
                return await self._commit(wait, user, edit, early, directives or {})
            assert prepare is not None
            # A long file must not take effect after a short one that has replaced it.
            async with self._file_lock:
                await prepare()
                first = self._draft(edit)
                await trio.sleep(PAUSE_SECONDS)  # drafting a whole list has held up the clients
                return await self._commit(wait, user, edit, first, directives or {})

        async def change() -> None:
            try:
                reply = await commit()
                if is_confirmed:
                    await self._confirm()
            except ReplyError as error:
                reply = Error(error.text)
            if ctx.blocked is wait:
                ctx.closing = ctx.closing or (not ctx.authenticated and not self._exists(user))
                self.engine.blocking.finish(wait, reply)

        self.spawn(change)
        return NO_REPLY

    def _exists(self, user: User) -> bool:
        return user in (self.engine.users.operator, self.engine.users.find(user.name))

    async def _commit(
        self, wait: Wait, user: User, edit: Edit, change: _Change, directives: dict[Key, bytes]
    ) -> Reply:
        """Return the command's reply once the catalog has its change. Raises ReplyError."""
        definitions = self._shared.users.definitions
        with trio.move_on_after(CONFIRMATION_TIMEOUT_MS / 1000):
            async with self._lock:
                while True:
                    # The change that has won may have revoked the user of this one.
                    if not self._exists(user) or user.check(wait.command, wait.argv, 0):
                        raise ReplyError(b"NOPERM The user has lost the right to this command")
                    if not self._is_current(change):
                        change = self._draft(edit)
                    version, contents, expected = change.transaction
                    definitions.begin(JointProposal(version, {**contents, **directives}, expected))
                    self._cluster.settle()
                    await self._wait_until(lambda: definitions.transaction is None)
                    recent = self._shared.users.state.recent
                    if version in recent:
                        return change.reply
                    if len(recent) == MAX_RECENT_VERSIONS and max(expected.values()) < recent[0]:
                        break  # so many changes have followed that the outcome is unknown
        raise ReplyError(refusals.CATALOG_UNCONFIRMED)

    async def _confirm(self) -> None:
        """Wait until all servers that answer have the current users. Raises ReplyError."""
        catalog, shard_log = self._cluster.machine.catalog, self._cluster.shard_log
        epoch, follower = catalog.epoch, catalog.follower
        if follower is None:
            raise ReplyError(refusals.CATALOG_UNCONFIRMED)  # the node has left the cluster
        with trio.move_on_after(APPLY_TIMEOUT_MS / 1000):
            await self._wait_until(
                lambda: not any(map(shard_log.is_answered_by, follower.list_lagging(epoch)))
            )
        await self._peers.confirm(epoch)
        # A node that starts or is promoted asks a majority, which must include one with the change.
        if 2 * len(follower.list_lagging(epoch)) >= len(follower.sentinels):
            raise ReplyError(refusals.CATALOG_UNCONFIRMED)

    async def _wait_until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            with trio.move_on_after(POLL_SECONDS):
                await self._answered.wait()
