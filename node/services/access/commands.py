"""Access control: the ACL commands, and where users are defined.

Users are defined by `user` lines in the config file, or by the file that `aclfile` names, and
changed by ACL SETUSER. :mod:`sentrio.node.acl` has their rules, and the engine checks each request
of a user with restricted permissions. Behaviour and texts follow ``aclCommand`` (acl.c) of Redis
7.2.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET, find_level
from sentrio.node.acl.proofs import CERTIFICATE
from sentrio.node.acl.user import User
from sentrio.node.acl.users import (
    BAD_NAME,
    DEFAULT,
    SetUserError,
    UsersFileError,
    has_bad_name,
)
from sentrio.node.config.secrets import adds_secret
from sentrio.node.config.syntax import encode
from sentrio.node.disk.replacement import read_file, replace_file
from sentrio.node.engine.arguments import (
    arity_error,
    cut_at_nul,
    help_reply,
    integer,
    subcommand_error,
)
from sentrio.node.engine.command import Command, Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Section
from sentrio.node.engine.session import GATE_RESTRICTED, Session
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError
from sentrio.node.protocol.words import quote_if_needed
from sentrio.node.server.process import CannotStart
from sentrio.node.services.access.log import AclLog
from sentrio.node.services.clients.connection import Connections, has_forbidden_subscription
from sentrio.node.services.clients.filters import has_other_password

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")
GROUP.container(
    "acl",
    traits="setting",
    since="6.0.0",
    summary="Groups the commands that manage users and their rights.",
)

ADMIN: Final = "admin noscript loading stale"
NON_ADMIN: Final = "noscript loading stale"
MAX_PASSWORD_BITS: Final = 4096
DEFAULT_PASSWORD_BITS: Final = 256

NO_FILE: Final = (
    b"ERR This Redis instance is not configured to use an ACL file. You may want to specify users "
    b"via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis "
    b"configuration file set) in order to store users in the Redis configuration."
)
DEFAULT_IS_NEEDED: Final = b"ERR The 'default' user cannot be removed"
TWO_SOURCES: Final = (
    "Users are defined both by `user` lines in the configuration and by the file that `aclfile` "
    "names. Remove either of them."
)

HELP: Final = (
    "CAT [<category>]",
    "    Return the categories of commands, or the commands of one.",
    "DELUSER <username> [<username> ...]",
    "    Delete users and disconnect their clients.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Return whether a user may execute a command, without executing it.",
    "GETUSER <username>",
    "    Return a user's rules.",
    "GENPASS [<bits>]",
    "    Return a random password of 256 bits, or of another size.",
    "LIST",
    "    Return the lines that define all users in a file.",
    "LOAD",
    "    Read all users from the ACL file.",
    "LOG [<count> | RESET]",
    "    Return what was denied lately, or clear this log.",
    "SAVE",
    "    Write all users to the ACL file.",
    "SETUSER <username> <rule> [<rule> ...]",
    "    Create or change a user.",
    "USERS",
    "    Return the names of all users.",
    "WHOAMI",
    "    Return the name of the user of this connection.",
)


class AccessControl(Component):
    """The ACL command, the ACL file, and the log of denials."""

    def __init__(self, server: Server, connections: Connections) -> None:
        super().__init__(server.engine)
        self.users = server.engine.users
        self.log = AclLog(server)
        self.on_change: list[Callable[[], None]] = []  # called after users have changed
        self._config = server.config
        self._disk = server.disk
        self._stated: list[User] = []  # the users of the `user` lines, without `requirepass`
        self.connections = connections
        connections.on_wrong_password.append(self.log.note_wrong_password)
        self.engine.observers.denials.append(self.log.note_denial)
        server.tls.on_name.append(self._trust_certificate)
        server.config.on_change("acl-pubsub-default", self._configure)
        self._configure()

    def _configure(self) -> None:
        self.users.all_channels = self._config.text("acl-pubsub-default") == "allchannels"

    def _update_commands(self) -> None:
        self.users.use_commands(self.engine.table.list_originals())
        for session in self.engine.sessions.values():
            if not (session.user.unlimited or session.is_replaying):
                session.set_gate(GATE_RESTRICTED, True)

    def installed(self) -> None:
        """Define the users. Raises ConfigFileError or CannotStart."""
        self._update_commands()
        self.engine.on_modules_changed.append(self._update_commands)
        self._config.statement_sources["user"] = self.describe_users
        statements = self._config.statements("user")
        if self._config.text("aclfile"):
            if statements:
                raise CannotStart(TWO_SOURCES)
            self._config.pin_path("aclfile")
            try:
                self._load()
            except ReplyError as error:
                fault = error.text.removeprefix(b"ERR ").decode(errors="replace")
                raise CannotStart(f"Aborting startup because of ACL errors: {fault}") from None
        for statement in statements:
            name, *rules = map(encode, statement.words)
            shown = statement.words[0]
            if has_bad_name(name):
                raise statement.refuse(f"Error in user declaration '{shown}': {BAD_NAME.decode()}")
            if any(other.words[0] == shown for other in statements if other is not statement):
                raise statement.refuse(
                    f"Error in user declaration '{shown}': Duplicate user found. A user can only "
                    "be defined once in config files"
                )
            user = User(name, self.users.all_channels)
            try:
                self.users.apply(user, rules)
            except SetUserError as error:
                reason = error.reason or b"Unmatched parenthesis"
                raise statement.refuse(
                    f"Error in user declaration '{_name_rule(error.rule, rules)}': "
                    f"{reason.decode()}"
                ) from None
            self._stated.append(user.copy())
            if name == DEFAULT:
                self._apply_password(user, self._config.overrides("requirepass", statement))
            self.users.put(user)

    def _apply_password(self, user: User, is_override: bool) -> None:
        """Apply `requirepass`, if set, to a default user that was defined in a file.

        The user's own passwords are kept unless ``is_override`` is set. Replacing them would be
        unsafe: after ACL SETUSER has revoked the old password, a rewritten config file still has
        that password as `requirepass`.
        """
        password = self._config.raw_bytes("requirepass")
        if not password or (user.accepts(password) and not user.needs_no_password):
            return
        if user.needs_no_password or is_override:
            user.set_password(password)
        elif user.enabled:
            self._config.warn(
                "`requirepass` is not a password of the default user, whose `user default` line "
                "gives it others. Remove either `requirepass` or the passwords of that line."
            )

    def describe_users(self) -> list[tuple[bytes, bool]]:
        """Return the `user` lines for the config file, and whether each is necessary.

        The line for an unrestricted default user is redundant, because `requirepass` implies it.
        """
        if self._config.text("aclfile"):
            return []
        plain = User(DEFAULT)
        plain.allow_everything()
        plain.set_password(self._config.raw_bytes("requirepass"))
        return [
            (b" ".join(map(quote_if_needed, line.split(b" "))), line != plain.describe())
            for line in map(User.describe, self.users.sorted())
        ]

    def set_shared(self, is_shared: bool) -> None:
        """Say whether the users come from a catalog. CONFIG REWRITE then keeps the `user` lines."""
        self.users.is_shared = is_shared
        self._config.statement_sources["user"] = self.describe_users
        if is_shared:
            del self._config.statement_sources["user"]

    def list_configured(self) -> list[User]:
        """Return the users that the ACL file or the `user` lines name. Raises ReplyError."""
        return self.read_file() if self._config.text("aclfile") else self._stated

    def groups(self) -> Sequence[Group]:
        """Return the group of ACL and its subcommands."""
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        """Return the denial counters for INFO stats."""
        return (Section("Stats", self.log.collect),)

    def reset_statistics(self) -> None:
        """Reset the denial counters."""
        self.log.reset_counts()

    def idle_time(self) -> float:
        """Return the maximum idle time, because this component has no periodic work."""
        return MAX_IDLE_SECONDS

    def _trust_certificate(self, session: Session, name: bytes) -> None:
        """Log in a client as the user that its certificate names, if there is one."""
        user = self.users.find(name)
        if self.users.is_loading:
            session.info.proof = CERTIFICATE  # `check_logins` has the client connect again
        elif user is not None and user.enabled:
            self.connections.log_in(session, user, CERTIFICATE)

    # Changing users.

    def put(self, users: Sequence[User]) -> None:
        """Add or change users. Disconnect clients with subscriptions that are now forbidden."""
        changed = {self.users.put(user) for user in users}
        self.connections.update_all_gates()
        for session in list(self.engine.sessions.values()):
            if (
                session.user in changed
                and not session.from_master
                and has_forbidden_subscription(session)
            ):
                self._disconnect(session)
        for notify in self.on_change:
            notify()

    def remove(self, users: Sequence[User]) -> None:
        """Delete users, and disconnect the clients that are authenticated as one of them."""
        for user in users:
            del self.users.named[user.name]
        self.end_logins(users)

    def end_logins(self, users: Sequence[User]) -> None:
        """Disconnect the clients of users that no longer exist."""
        if not users:
            return
        deleted = set(users)
        for session in list(self.engine.sessions.values()):
            if session.principal in deleted:
                session.user = self.users.default
                session.authenticated = False
                self._disconnect(session)
        self.connections.update_all_gates()
        for notify in self.on_change:
            notify()

    def end_retired_logins(self, user: User) -> None:
        """Disconnect the default user's clients whose password ``user`` no longer has."""
        for session in list(self.engine.sessions.values()):
            if session.principal is user and has_other_password(user.passwords, session):
                session.authenticated = (
                    False  # for one that still waits for the reply to this change
                )
                self._disconnect(session)
        self.connections.update_all_gates()

    def check_logins(self) -> None:
        """Disconnect the clients whose logins the current users would refuse."""
        for session in list(self.engine.sessions.values()):
            if not session.is_replaying and not _has_valid_login(session, self.users.operator):
                self._disconnect(session)

    def _disconnect(self, session: Session) -> None:
        if session.running is not None:
            session.closing = True  # this client still receives the reply
        elif session.close is not None and not is_changing_users(session):
            session.close()

    def read_file(self) -> list[User]:
        """Return the users that the ACL file names. Raises ReplyError."""
        return list(self.parse_file(self.read_content()))

    def parse_file(self, content: bytes) -> Iterator[User]:
        """Yield the users that this content of the ACL file names. Raises ReplyError at the end."""
        path = self._config.path("aclfile").encode(errors="surrogateescape")
        try:
            yield from self.users.iterate(content, path)
        except UsersFileError as error:
            raise ReplyError(b"ERR " + error.text) from None

    def read_content(self) -> bytes:
        """Return the bytes of the ACL file. Raises ReplyError."""
        self._require_file()
        path = self._config.path("aclfile")
        try:
            with self._disk.blocking():
                return read_file(path, self._disk.files)
        except OSError as error:
            text = f"ERR Error loading ACLs, opening file '{path}': {error.strerror or error}"
            raise ReplyError(text.encode(errors="replace")) from None

    def _load(self) -> None:
        """Read the ACL file, and replace all users. Raises ReplyError."""
        found = self.read_file()
        if all(user.name != DEFAULT for user in found):
            found.append(User(DEFAULT))
            found[-1].allow_everything()
        self._apply_password(next(user for user in found if user.name == DEFAULT), False)
        self.put(found)
        names = {user.name for user in found}
        self.remove([user for user in self.users.sorted() if user.name not in names])

    # Commands.

    @GROUP.command(
        "acl|cat",
        -2,
        NON_ADMIN,
        since="6.0.0",
        complexity="O(N) for N commands, including those of modules",
        summary="Returns the categories of commands, or the commands of one.",
        syntax="[category]",
    )
    def cat(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the names of all categories, or of the commands in one category."""
        if len(argv) > 3:
            raise subcommand_error(argv)
        categories = self.users.commands.categories
        if len(argv) == 2:
            return [name.encode() for name in categories]
        category = argv[2].lower().decode("latin-1")
        if category not in categories:
            raise ReplyError(b"ERR Unknown category '%b'" % cut_at_nul(argv[2]))
        return [
            each.name
            for command in self.users.commands.by_name.values()
            for each in (command, *(command.subcommands or {}).values())
            if category in each.spec.categories
        ]

    @GROUP.command(
        "acl|deluser",
        -3,
        ADMIN,
        merge="agg_max",
        traits="changes_users",
        intercepted_by="shared_users",
        since="6.0.0",
        complexity="O(C) for each deleted user, with C connected clients",
        summary="Deletes users and disconnects their clients.",
        syntax="username [username ...]",
        tips=("request_policy:all_nodes", "response_policy:all_succeeded"),
    )
    def delete(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete the named users, and return how many of them existed."""
        count = 0
        for name in argv[2:]:
            if name == DEFAULT:
                raise ReplyError(DEFAULT_IS_NEEDED)
            user = self.users.find(name)
            if user is not None:
                self.remove([user])
                count += 1
        return count

    @GROUP.command(
        "acl|dryrun",
        -4,
        ADMIN,
        since="7.0.0",
        complexity="O(1).",
        summary="Returns whether a user may execute a command, without executing it.",
        syntax="username command [arg [arg ...]]",
    )
    def dry_run(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK, or the reason why the user may not run the command."""
        user = self.users.find(argv[2])
        if user is None:
            raise ReplyError(b"ERR User '%b' not found" % cut_at_nul(argv[2]))
        request = argv[3:]
        command = self.engine.table.find(request)
        if type(command) is not Command:
            raise ReplyError(b"ERR Command '%b' not found" % cut_at_nul(request[0]))
        if not command.accepts(len(request)):
            raise arity_error(command.name)
        denial = user.check(command, request, ctx.db.index)
        if denial is None and find_level(command) >= self.users.reserved_from:
            return NEEDS_CLUSTER_SECRET.removeprefix(b"NOPERM ") % (
                b"The command '%b'" % command.name
            )
        return OK if denial is None else denial.detail(user.name)

    @GROUP.command(
        "acl|genpass",
        -2,
        NON_ADMIN,
        since="6.0.0",
        complexity="O(1)",
        summary="Returns a random password.",
        syntax="[bits:integer]",
    )
    def generate_password(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return hexadecimal digits with at least the requested number of random bits."""
        if len(argv) > 3:
            raise subcommand_error(argv)
        bits = DEFAULT_PASSWORD_BITS
        if len(argv) == 3:
            given = integer(argv[2])
            if not 0 < given <= MAX_PASSWORD_BITS:
                raise ReplyError(
                    b"ERR ACL GENPASS argument must be the number of bits for the output password, "
                    b"a positive number up to %d" % MAX_PASSWORD_BITS
                )
            bits = given
        digits = -(-bits // 4)
        return os.urandom((digits + 1) // 2).hex().encode()[:digits]

    @GROUP.command(
        "acl|getuser",
        3,
        ADMIN,
        traits="needs_users",
        since="6.0.0",
        complexity="O(N) for a user with N passwords and rules",
        summary="Returns a user's rules.",
        syntax="username",
        history=[
            ("6.2.0", "Added the patterns of channels."),
            ("7.0.0", "Added selectors, and changed patterns from lists to rules."),
        ],
    )
    def get(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the flags, passwords and selectors of a user, or null if there is none."""
        user = self.users.find(argv[2])
        if user is None:
            return None
        own, *others = [
            [
                *(b"commands", selector.describe_commands()),
                *(b"keys", selector.describe_keys()),
                *(b"channels", selector.describe_channels()),
                *selector.describe_restriction(),
            ]
            for selector in user.selectors
        ]
        return Map(
            [
                *(b"flags", user.flags()),
                *(b"passwords", list(user.passwords)),
                *own,
                *(b"selectors", [Map(other) for other in others]),
            ]
        )

    @GROUP.command(
        "acl|help",
        2,
        "loading stale",
        since="6.0.0",
        complexity="O(1)",
        summary="Lists the subcommands of ACL.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("acl", HELP)

    @GROUP.command(
        "acl|list",
        2,
        ADMIN,
        since="6.0.0",
        complexity="O(U*log(U)+R) for U users with R rules in all",
        summary="Returns the lines that define all users in a file.",
    )
    def list_users(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return each user's rules as a line in the format of the ACL file."""
        return [user.describe() for user in self.users.sorted()]

    @GROUP.command(
        "acl|load",
        2,
        ADMIN,
        across_shards="live_nodes",
        traits="changes_users peer",
        intercepted_by="shared_users",
        since="6.0.0",
        complexity="O(R+U*C) for a file with R rules, U users before or after, and C connected "
        "clients",
        summary="Reads all users from the ACL file.",
    )
    def load(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Replace all users from the ACL file. If the file has an error, change nothing."""
        self._load()
        return OK

    @GROUP.command(
        "acl|log",
        -2,
        ADMIN,
        across_shards="live_nodes",
        traits="harmless",
        since="6.0.0",
        complexity="O(N) for N returned entries",
        summary="Returns what was denied lately, or clears this log.",
        syntax="[operation=[count:integer | RESET]]",
        history=[("7.2.0", "Added the entry's ID and the times of its first and last event.")],
    )
    def show_log(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the newest entries of the ACL log, or clear the log."""
        return self.log.execute(ctx.now, argv)

    @GROUP.command(
        "acl|save",
        2,
        ADMIN,
        traits="saves_users",
        intercepted_by="shared_users",
        since="6.0.0",
        complexity="O(U*log(U)+R) for U users with R rules in all",
        summary="Writes all users to the ACL file.",
        tips=("request_policy:all_nodes", "response_policy:all_succeeded"),
    )
    def save(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Write all users to the ACL file, replacing the whole file."""
        self._require_file()
        path = self._config.path("aclfile")
        try:
            with self._disk.blocking():
                warn = self.engine.log.warning
                files, old, new = self._disk.files, b"", self.users.write()
                with contextlib.suppress(OSError):
                    old = read_file(path, files)
                is_secret = adds_secret(self._config, old, new)
                replace_file(path, new, files=files, warn=warn, adds_secret=is_secret)
        except OSError as error:
            self.engine.log.warning(f"Writing the ACL file {path} failed: {error.strerror}")
            raise ReplyError(
                b"ERR There was an error trying to save the ACLs. Please check the server logs for "
                b"more information"
            ) from None
        return OK

    def _require_file(self) -> None:
        if not self._config.text("aclfile"):
            raise ReplyError(NO_FILE)

    @GROUP.command(
        "acl|setuser",
        -3,
        ADMIN,
        traits="changes_users",
        intercepted_by="shared_users",
        since="6.0.0",
        complexity="O(R+C) for R rules of the user and C connected clients",
        summary="Creates or changes a user.",
        syntax="username [rule [rule ...]]",
        history=[
            ("6.2.0", "Added the patterns of channels."),
            ("7.0.0", "Added selectors and the rights to only read or write keys."),
        ],
        tips=("request_policy:all_nodes", "response_policy:all_succeeded"),
    )
    def set(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Create or change a user. If any rule is invalid, no rule is applied."""
        name, *rules = argv[2:]
        self.put([self.edit(self.users.draft(name), rules)])
        return OK

    def edit(self, user: User, rules: Sequence[bytes]) -> User:
        """Apply the rules of ACL SETUSER to a draft of a user, and return it. Raises ReplyError."""
        if has_bad_name(user.name):
            raise ReplyError(b"ERR " + BAD_NAME)
        try:
            self.users.apply(user, rules)
        except SetUserError as error:
            rule = cut_at_nul(error.rule)
            if error.reason is None:
                text = b"ERR Unmatched parenthesis in acl selector starting at '%b'." % rule
            else:
                text = b"ERR Error in ACL SETUSER modifier '%b': %b" % (rule, error.reason)
            raise ReplyError(text) from None
        return user

    @GROUP.command(
        "acl|users",
        2,
        ADMIN,
        since="6.0.0",
        complexity="O(U*log(U)) for U users",
        summary="Returns the names of all users.",
    )
    def list_names(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the names of all users, sorted."""
        return [*sorted(self.users.list_names())]

    @GROUP.command(
        "acl|whoami",
        2,
        NON_ADMIN,
        since="6.0.0",
        complexity="O(1)",
        summary="Returns the name of the user of this connection.",
    )
    def whoami(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the name of the connection's user."""
        return ctx.user.name


def is_changing_users(session: Session) -> bool:
    """Return whether a client waits for its own change of a cluster's users.

    Such a client gets its reply even if it has deleted its own user. The code that it waits for
    then disconnects it.
    """
    return (
        session.blocked is not None and session.blocked.command.traits & traits.CHANGES_USERS != 0
    )


def _has_valid_login(session: Session, operator: User) -> bool:
    user, proof = session.principal, session.info.proof
    if not session.authenticated:
        return proof != CERTIFICATE
    if user is operator or proof == CERTIFICATE:
        return user.enabled
    return user.is_open or (user.enabled and proof in user.passwords)


def _name_rule(rule: bytes, rules: Sequence[bytes]) -> str:
    """Return an invalid rule for an error message, or only its position if it may be a password."""
    if rule.startswith((b"+", b"-", b"~", b"%", b"&", b"(")) and b">" not in rule:
        return rule.decode(errors="replace")
    return f"(redacted rule {rules.index(rule) + 1})" if rule in rules else "(redacted)"
