"""The ACL users of a server, and the reading and writing of the ACL file.

The error messages are those of ``ACLLoadFromFile`` and ``ACLSetUser`` (acl.c) in Redis 7.2.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import CONTROL, FAILOVER_COMMANDS, NOTHING_RESERVED
from sentrio.node.acl.proofs import OPERATOR, SEPARATOR
from sentrio.node.acl.selector import NO_COMMANDS, UNKNOWN_COMMAND, CommandIndex, RuleError
from sentrio.node.acl.user import User, join_selectors
from sentrio.node.protocol.lines import EncodingError, read_lines
from sentrio.node.protocol.words import find_byte

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command

DEFAULT: Final = b"default"
OPERATOR_NAME: Final = b"the operator"  # no user's name has a space
BAD_NAME: Final = b"Usernames can't contain spaces or null characters"
# The line that `User.describe` returns for the user whose name is empty begins with one of these.
WITHOUT_NAME: Final = (b"user  on ", b"user  off ")
UNCHANGED: Final = (
    b"WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
)


class Users:
    """The users by name. The default user always exists, and new clients are this user."""

    def __init__(self) -> None:
        self.default = User(DEFAULT)
        self.default.allow_everything()
        self.named: dict[bytes, User] = {DEFAULT: self.default}
        # The other users, as functions that parse their rules. `find` moves them to `named`, so
        # thousands of users can arrive at once, and only those in use cost time and memory.
        self.unread: dict[bytes, Callable[[], User]] = {}
        # The user of clients that log in with `cluster-secret`. This user is not in `named`, so no
        # ACL command and no file can show it, change it or lock it out.
        self.operator = self.default.copy()
        self.set_secrets([])
        # The steps of a transaction across shards get an operator's ACL rules, but may not run the
        # commands that are reserved for operators.
        self.step_operator = self.operator.copy()
        self.unprivileged = User(b"")  # stands in for a router's client whose login is invalid
        # At a sentinel, functions that find each cluster's users, who may also log in.
        self.guests: list[Callable[[bytes], User | None]] = []
        self.reserved_from = NOTHING_RESERVED  # the lowest level that needs the secret (`control`)
        # The users come from a cluster's catalog, so neither a directive nor a file sets them.
        self.is_shared = False
        self.is_secret_common = False  # all servers of the cluster are known to have the secret
        # The cluster's users have not arrived since the start, so only the secret logs in.
        self.is_loading = False
        # All commands by their original names, which ACL rules use. Set when the commands are
        # installed.
        self.commands = NO_COMMANDS
        self.all_channels = False  # new users may use all channels (acl-pubsub-default)

    def use_commands(self, commands: Mapping[bytes, Command]) -> None:
        """Replace `commands`, so that rules such as ``-@write`` cover a new module's commands.

        Raises RuleError, and changes nothing, if a rule names a command or category that no longer
        exists.
        """
        index = CommandIndex(commands)
        drafts = [user.copy() for user in self.sorted()]
        for draft in drafts:
            for selector in draft.selectors:
                selector.reapply(index)
        self.commands = index
        for draft in drafts:
            self.put(draft)

    def find(self, name: bytes) -> User | None:
        """Return the user with this name, or None."""
        user = self.named.get(name)
        if user is None and name in self.unread:
            user = self.named[name] = self.unread.pop(name)()
        return user

    def list_names(self) -> list[bytes]:
        """Return the names of all users, in no particular order."""
        return [*self.named, *self.unread]

    def set_secrets(self, secrets: Sequence[bytes]) -> None:
        """Set the cluster secrets, which log a client in as ``operator``. There may be none."""
        self.operator.apply(b"resetpass", NO_COMMANDS)
        for secret in secrets:
            self.operator.apply(b">" + secret, NO_COMMANDS)

    def find_login(self, name: bytes, password: bytes) -> User | None:
        """Return the user that a name and a password log in as, or None if they are wrong."""
        if name == DEFAULT and self.operator.accepts(password):
            return self.operator
        for find in [self.find, *self.guests]:
            user = find(name)
            if user is not None and user.accepts(password):
                return user
        return None

    @property
    def is_control_protected(self) -> bool:
        """The value of `protected-control`."""
        return self.reserved_from == CONTROL

    def may_impersonate(self, user: User) -> bool:
        """Return whether a user may act for others, as a router does.

        With `protected-control`, that takes the cluster secret. Otherwise it takes the right to
        ACL SETUSER, with which the user could give itself any other user's rights anyway.
        """
        if self.is_control_protected:
            return user is self.operator
        return user.unlimited or any(each.allows(b"acl|setuser") for each in user.selectors)

    def name_for_peers(self, user: User) -> bytes:
        """Return the name by which another node finds a user with :meth:`find_for_peer`."""
        return OPERATOR_NAME if self._is_operator(user) else user.name

    def find_for_peer(self, caller: User, name: bytes) -> User | None:
        """Return the user for whom ``caller`` acts. Only an operator can act for an operator."""
        if name == OPERATOR_NAME:
            return caller if self._is_operator(caller) else self.default
        return self.find(name)

    def _is_operator(self, user: User) -> bool:
        return user is self.operator or user is self.step_operator

    def find_proven(self, principal: User, name: bytes, proof: bytes) -> User | None:
        """Return the user of a login for which ``principal`` vouches (:mod:`.proofs`).

        Return None if the user has been deleted since. Without a proof, the user must need no
        password. Only an operator can vouch for another operator.
        """
        if proof == OPERATOR:
            return self.operator if principal is self.operator else self.default
        user = self.find(name)
        if user is None or not (proof or user.is_open):
            return None
        if user.identity:
            return user if proof.endswith(user.identity) else None
        return user if find_byte(proof, SEPARATOR[0], 0) < 0 else None

    def may_cause_failover(self, user: User) -> bool:
        """Return whether a user may run a command with which sentinels replace a master."""
        return user.unlimited or any(
            selector.allows(name)
            for name in FAILOVER_COMMANDS
            if self._has_command(name)
            for selector in user.selectors
        )

    def _has_command(self, name: bytes) -> bool:
        """Return whether this server has a command or subcommand with this name.

        The check is needed because ``+@all -@admin`` also allows names that the server does not
        have.
        """
        container, _, rest = name.partition(b"|")
        command = self.commands.by_name.get(container)
        return command is not None and (not rest or rest in (command.subcommands or {}))

    def sorted(self) -> list[User]:
        """Return all users in the order of their names."""
        for name in list(self.unread):
            self.find(name)
        return [self.named[name] for name in sorted(self.named)]

    def draft(self, name: bytes) -> User:
        """Return an editable copy of the user with this name, or a new user if there is none."""
        user = self.find(name)
        return User(name, self.all_channels) if user is None else user.copy()

    def apply(self, user: User, rules: Sequence[bytes]) -> None:
        """Apply the rules of ACL SETUSER or of a file's line to ``user``. Raises SetUserError."""
        try:
            joined = list(join_selectors(rules))
        except RuleError as error:
            raise SetUserError(error.text) from None
        for rule in joined:
            try:
                user.apply(rule, self.commands, self.all_channels)
            except RuleError as error:
                raise SetUserError(rule, error.text) from None

    def put(self, user: User) -> User:
        """Add a user, or update the existing one in place. Return the registered object."""
        known = self.find(user.name)
        if known is None:
            self.named[user.name] = user
            return user
        known.adopt(user)
        return known

    def read(self, content: bytes, origin: bytes) -> list[User]:
        """Return the users that a file defines. Raises UsersFileError with all errors."""
        return list(self.iterate(content, origin))

    def iterate(self, content: bytes, origin: bytes) -> Iterator[User]:
        """Like :meth:`read`, but parse one line at a time, and raise the error at the end."""
        errors: list[bytes] = []
        found: set[bytes] = set()
        try:
            lines = list(read_lines(io.BytesIO(content)))
        except EncodingError as error:
            raise UsersFileError(b"%b %b %b" % (origin, str(error).encode(), UNCHANGED)) from None
        for index, line in enumerate(lines):
            if not line:
                continue
            location = b"%b:%d" % (origin, index + 1)
            words = line.split()
            if line.startswith(WITHOUT_NAME):
                words.insert(1, b"")
            if words[0] != b"user" or len(words) < 2:
                errors.append(
                    location + b" should start with user keyword followed by the username. "
                )
                continue
            name = words[1]
            if has_bad_name(name):
                errors.append(b"%b: %b. " % (location, BAD_NAME))
                continue
            if name in found:
                text = b"WARNING: Duplicate user '%b' found on line %d. "
                errors.append(text % (name, index + 1))
                continue
            found.add(name)
            user = User(name, self.all_channels)
            errors += [b"%b: %b. " % (location, text) for text in self._define(user, words[2:])]
            yield user
        if errors:
            raise UsersFileError(b"".join(errors) + UNCHANGED)

    def read_known_rules(self, name: bytes, line: bytes) -> tuple[User, list[bytes]]:
        """Return the user of another server's line, and an error for each rule that is left out."""
        user = User(name)
        return user, self._define(user, line.split(b" ")[2:])

    def _define(self, user: User, words: Sequence[bytes]) -> list[bytes]:
        """Apply the rules of one line of an ACL file. Return an error for each invalid rule."""
        try:
            rules = list(join_selectors([word for word in words if word]))
        except RuleError:
            return [b"Unmatched parenthesis in selector definition"]
        errors = []
        for rule in rules:
            try:
                user.apply(rule, self.commands, self.all_channels)
            except RuleError as error:
                text = error.text
                if text == UNKNOWN_COMMAND:
                    text = b"Error in applying operation '%b': %b" % (rule, text)
                errors.append(text)
        return errors

    def write(self) -> bytes:
        """Return the content of a file that defines all users."""
        return b"".join([user.describe() + b"\n" for user in self.sorted()])


class SetUserError(Exception):
    """A rule that cannot be applied. ``reason`` is None for an unclosed parenthesis."""

    def __init__(self, rule: bytes, reason: bytes | None = None) -> None:
        super().__init__(rule, reason)
        self.rule = rule
        self.reason = reason


class UsersFileError(Exception):
    """An ACL file has errors. ``text`` lists all of them."""

    def __init__(self, text: bytes) -> None:
        super().__init__(text.decode(errors="replace"))
        self.text = text


def has_bad_name(name: bytes) -> bool:
    """Return whether a user name is invalid because an ACL file could not represent it."""
    return len(name.split()) > 1 or name.strip() != name or b"\0" in name
