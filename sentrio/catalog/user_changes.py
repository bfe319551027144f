"""The rules for changing the cluster's users (:mod:`.users`).

Users come from two sources. A *command*, such as ACL SETUSER, does what it says. A *declaration* is
what the nodes' configuration says: `requirepass`, and an ACL file or `user` lines. A declaration
may be outdated, as after `helm rollback`, so it has less authority:

1. It changes only the users whose lines differ from those of the last declaration.
2. It restores no user that a command has deleted or disabled, and no password that a command has
   removed. Nor does it touch a later user with the name of a deleted one. Such a part of a
   declaration is *withheld*, until an operator asks for it.
3. It adds passwords to the default user, and never opens or deletes that user. Only if all servers
   start together does a changed password *replace* the old one. That one is not revoked, so that
   the next start can correct a typo.

Rule 2 needs the history of each deleted user, which takes about 140 bytes. These histories take no
room from other definitions, but have MAX_DELETED_BYTES to themselves, enough for about 14,000. At
most MAX_TOMBSTONES of them are of users that no declaration has named. Beyond either limit, a
change forgets the oldest, and a declaration that names such a user creates it anew. A user that the
last declaration names is never forgotten, since the current files would bring it back.

A cluster is seeded once. A new one takes the users of the node that creates it. In a running one,
every node reports its users, and the list gets only what all of them allow.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from sentrio.catalog.definitions import HISTORY, MAX_TOMBSTONES, USER, JointProposal, Key, measure
from sentrio.catalog.user_lines import DEFAULT, NOPASS, UserLine, make_fingerprint, parse_line
from sentrio.catalog.users import LIST_KEY, UserHistory, UserList
from sentrio.node.consensus.codec import encode

MAX_REVOKED_PASSWORDS: Final = 256  # of each user; the oldest are forgotten
MAX_DELETED_BYTES: Final = 2 * 1024 * 1024
MAX_RECENT_VERSIONS: Final = 32
BLANK: Final = UserHistory()


class Declaration(NamedTuple):
    """The lines of the users that a configuration names, and the hash of its `requirepass`."""

    lines: Mapping[bytes, bytes]
    password: bytes = b""

    @property
    def fingerprint(self) -> str:
        """A hash by which nodes compare their declarations."""
        return make_fingerprint(b"\n".join([b"", self.password, *sorted(self.lines.values())]))


class UserDraft:
    """One change of the list, which takes effect as a whole or not at all.

    ``lines`` begins as the users that are in effect. ``version`` will be the list's next one.
    """

    def __init__(self, users: UserList, lines: Mapping[bytes, bytes], version: int) -> None:
        self.lines = dict(lines)
        self.state = users.state
        self.changed: set[bytes] = set()  # the names whose lines are written
        self.must_fit = False  # whether the change is refused if the catalog has no room for it
        self._users = users
        self._version = version
        self._histories: dict[bytes, UserHistory] = {}  # those that have changed

    def make_transaction(self) -> JointProposal:
        """Return the changes of the definitions."""
        recent = (*self.state.recent, self._version)[-MAX_RECENT_VERSIONS:]
        contents: dict[Key, bytes | None] = {LIST_KEY: encode(replace(self.state, recent=recent))}
        contents |= {(USER, name): self.lines.get(name, b"") for name in sorted(self.changed)}
        for name, history in self._histories.items():
            contents[HISTORY, name] = history.encode()
        for name in self._list_forgotten(contents):
            contents[HISTORY, name] = None
            if self.state.is_seeded:  # until then, the empty line hides a configured user
                contents[USER, name] = None
        expected = {key: self._users.definitions.find_version(key) for key in contents}
        return JointProposal(self._version, contents, expected)

    def _list_forgotten(self, contents: Mapping[Key, bytes | None]) -> list[bytes]:
        """Return the deleted users that exceed the limits once ``contents`` are stored."""
        definitions = self._users.definitions
        latest = sorted(
            name for name in self.changed | self._histories.keys() if name not in self.lines
        )
        if not latest and definitions.orphan_bytes <= MAX_DELETED_BYTES:
            return []
        room, undeclared = MAX_DELETED_BYTES, 0
        candidates: list[tuple[bytes, int, bool]] = []  # the newest first
        for name in dict.fromkeys([*latest, *reversed(self._users.list_deleted())]):
            key, history = (HISTORY, name), self._find_history(name)
            content = contents.get(key, definitions.find_content(key))
            if name in self.lines or not content:
                continue
            if history.declared or history.surveyed:
                room -= measure(key, content)
            else:
                candidates.append((name, measure(key, content), history.declared is None))
        forgotten = []
        for name, size, is_undeclared in candidates:
            undeclared += is_undeclared
            if size > room or (is_undeclared and undeclared > MAX_TOMBSTONES):
                forgotten.append(name)
            else:
                room -= size
        return forgotten

    def _find_history(self, name: bytes) -> UserHistory:
        return self._histories.get(name) or self._users.find_history(name)

    def _note(self, name: bytes, history: UserHistory) -> None:
        if history != self._find_history(name):
            self._histories[name] = history

    def _find(self, name: bytes) -> UserLine:
        return parse_line(self.lines[name]) if name in self.lines else UserLine(name)

    def _write(self, name: bytes, line: bytes) -> None:
        if line and name not in self.lines:
            self._note(name, replace(self._find_history(name), identity=self._version))
        self.changed.add(name)
        if line:
            self.lines[name] = line
        else:
            self.lines.pop(name, None)
            self._note(name, replace(self._find_history(name), identity=0))  # it only takes room

    # Commands.

    def set(self, name: bytes, line: bytes) -> None:
        """Give a user this line by a command, or delete the user if the line is empty."""
        old, new, is_new = self._find(name), parse_line(line), name not in self.lines
        self._write(name, line)
        history = self._find_history(name)
        is_revoked = not new.is_enabled and (history.is_revoked or old.is_enabled or not line)
        is_detached = bool(line) and (
            history.declared is not None if is_new else history.is_detached
        )
        self._note(
            name,
            replace(history, is_revoked=is_revoked, is_detached=is_detached, is_disputed=False),
        )
        self._revoke_passwords(name, old.passwords)

    def _revoke_passwords(self, name: bytes, passwords: Collection[bytes]) -> None:
        """Remember those of ``passwords`` that the user lacks as revoked."""
        history = self._find_history(name)
        valid = set(map(make_fingerprint, self._find(name).passwords))
        known = dict.fromkeys([*history.revoked_passwords, *map(make_fingerprint, passwords)])
        revoked = tuple(each for each in known if each not in valid)[-MAX_REVOKED_PASSWORDS:]
        self._note(name, replace(history, revoked_passwords=revoked))

    def retire(self, kept: bytes) -> None:
        """Revoke all of the default user's passwords but one, and end the logins with them."""
        self.set(DEFAULT, self._find(DEFAULT)._replace(passwords=(kept,)).encode())
        self._note(DEFAULT, replace(self._find_history(DEFAULT), retired_in=self._version))

    def load(self, lines: Mapping[bytes, bytes]) -> None:
        """Replace all users by those of a file (ACL LOAD). It need not name the default user."""
        for name in sorted((self.lines.keys() - {DEFAULT}) | lines.keys()):
            line, history = lines.get(name, b""), self._find_history(name)
            if name not in self.lines and history == BLANK:
                # This is what the general case comes to, in a tenth of its time.
                self._histories[name] = UserHistory(self._version, declared=make_fingerprint(line))
                self.lines[name] = line
                self.changed.add(name)
            elif not self._is_loaded(name, line):
                self._adopt(name, line)
        self.note_declared(lines)

    def _is_loaded(self, name: bytes, line: bytes) -> bool:
        """Return whether loading this line would change nothing, not even on another node."""
        history = self._find_history(name)
        is_same = self.state.is_seeded and line == self.lines.get(name)
        return is_same and not (history.is_revoked or history.is_detached or history.is_disputed)

    def _adopt(self, name: bytes, line: bytes) -> None:
        """Give a user its declared line by a command, so that later declarations apply to it."""
        self.set(name, line)
        self._note(name, replace(self._find_history(name), is_detached=False))

    # Declarations.

    def note_declared(self, lines: Mapping[bytes, bytes]) -> None:
        """Record these lines as the last declaration, without applying them."""
        for name in self._list_redeclared(lines):
            declared = make_fingerprint(lines.get(name, b""))
            self._note(name, replace(self._find_history(name), declared=declared))

    def _list_redeclared(self, lines: Mapping[bytes, bytes]) -> list[bytes]:
        """Return the users whose lines differ from those of the last declaration."""
        return [
            name
            for name in sorted(self._users.list_histories().keys() | lines.keys())
            if (self._find_history(name).declared or "") != make_fingerprint(lines.get(name, b""))
        ]

    def is_new(self, declaration: Declaration) -> bool:
        """Return whether a declaration differs from the last one."""
        known = ("", self._find_history(DEFAULT).declared_password)
        has_new_password = make_fingerprint(declaration.password) not in known
        return has_new_password or bool(self._list_redeclared(declaration.lines))

    def declare(self, declaration: Declaration, *, replaces: bool = False) -> None:
        """Apply what has changed since the last declaration, by the rules at the top."""
        for name in self._list_redeclared(declaration.lines):
            if self._find_history(name).is_detached:
                continue
            if name in declaration.lines:
                self._declare_user(parse_line(declaration.lines[name]))
            elif name in self.lines and name != DEFAULT:
                self._write(name, b"")
        self.note_declared(declaration.lines)
        if self._note_password(declaration.password):
            self._declare_password(declaration, replaces)

    def _declare_password(self, declaration: Declaration, replaces: bool) -> None:
        user, password = self._find(DEFAULT), declaration.password
        is_open = NOPASS in user.passwords
        # Even a revoked password is better than leaving a cluster open that is meant to be closed.
        added = (password,) if replaces and is_open else self._drop_revoked(DEFAULT, (password,))
        listed = parse_line(declaration.lines.get(DEFAULT, b"")).passwords
        old = [each for each in user.passwords if each not in (*listed, NOPASS)]
        # Two valid passwords are a rotation, which `sentrio cluster password retire` ends.
        if replaces and added and len(old) == 1 and old != [password]:
            user = user._replace(passwords=tuple(p for p in user.passwords if p not in old))
            self._note(DEFAULT, replace(self._find_history(DEFAULT), retired_in=self._version))
        self._write(DEFAULT, user.add_passwords(added).encode())
        self._revoke_passwords(DEFAULT, ())  # none that is valid counts as revoked

    def drop_password(self, declaration: Declaration) -> None:
        """Leave the default user only the passwords of its declared line, or else open it."""
        listed = parse_line(declaration.lines.get(DEFAULT, b"")).passwords
        if DEFAULT in declaration.lines and NOPASS not in listed:
            passwords = self._drop_revoked(DEFAULT, listed) or self._find(DEFAULT).passwords
        else:
            passwords = (NOPASS,)
        self._write(DEFAULT, self._find(DEFAULT)._replace(passwords=passwords).encode())
        self._note(DEFAULT, replace(self._find_history(DEFAULT), declared_password=""))

    def _note_password(self, password: bytes) -> bool:
        """Record the declared `requirepass`, if there is one. Return whether it is a new one."""
        history, fingerprint = self._find_history(DEFAULT), make_fingerprint(password)
        if fingerprint in ("", history.declared_password):
            return False
        self._note(DEFAULT, replace(history, declared_password=fingerprint))
        return True

    def _declare_user(self, user: UserLine) -> None:
        name, history = user.name, self._find_history(user.name)
        if history.is_revoked and name not in self.lines:
            return
        passwords = self._drop_revoked(name, user.passwords)
        # The passwords that commands have set in place of revoked ones stay.
        if name == DEFAULT or passwords != user.passwords:
            passwords = self._find(name).add_passwords(passwords).passwords
        is_enabled = user.is_enabled and not history.is_revoked
        self._write(name, user._replace(is_enabled=is_enabled, passwords=passwords).encode())
        self._note(name, replace(self._find_history(name), is_disputed=False))

    def _drop_revoked(self, name: bytes, passwords: tuple[bytes, ...]) -> tuple[bytes, ...]:
        revoked = set(self._find_history(name).revoked_passwords)
        if revoked and NOPASS not in self._find(name).passwords:
            revoked.add(make_fingerprint(NOPASS))  # it would admit the revoked passwords
        return tuple(each for each in passwords if make_fingerprint(each) not in revoked)

    def _list_declared(self, declaration: Declaration) -> list[UserLine]:
        """Return the declared users, including a default user with the declared password."""
        users = {name: parse_line(line) for name, line in declaration.lines.items()}
        if declaration.password or DEFAULT in users:
            default = users.get(DEFAULT) or self._find(DEFAULT)._replace(is_enabled=True)
            declared = (*default.passwords,) if DEFAULT in users else ()
            passwords = (*declared, declaration.password)
            hashes = tuple(each for each in passwords if each not in (b"", NOPASS))
            users[DEFAULT] = default._replace(passwords=hashes)
        return [users[name] for name in sorted(users)]

    def list_withheld(self, declaration: Declaration) -> list[UserLine]:
        """Return the declared users that a command has revoked, or whose passwords it has."""
        return [
            user
            for user in self._list_declared(declaration)
            if (user.is_enabled and self._find_history(user.name).is_revoked)
            or self._drop_revoked(user.name, user.passwords) != user.passwords
            or (self._find_history(user.name).is_detached and user != self._find(user.name))
        ]

    def withholds_nopass(self, declaration: Declaration) -> bool:
        """Return whether a declaration would open the default user, which has a password."""
        declared = parse_line(declaration.lines.get(DEFAULT, b""))
        is_open = NOPASS in declared.passwords and not declaration.password
        return is_open and NOPASS not in self._find(DEFAULT).passwords

    def restore(self, declaration: Declaration) -> None:
        """Apply the parts of a declaration that are withheld, as a command would."""
        for user in self.list_withheld(declaration):
            if user.name == DEFAULT:
                passwords = self._find(DEFAULT).add_passwords(user.passwords).passwords
                self.set(DEFAULT, user._replace(passwords=passwords).encode())
                continue
            if self._find_history(user.name).is_detached:
                self.lines.pop(user.name, None)  # the restored user gets a new identity
            self._adopt(user.name, user.encode())

    # Seeding.

    def seed(self, declaration: Declaration, retired: Collection[bytes] = ()) -> None:
        """Make ``lines`` the only users. Whatever else is declared counts as revoked.

        ``retired`` has the hashes of the default user's former passwords.
        """
        self.state = replace(self.state, is_seeded=True, surveyed=())
        self.changed |= self.lines.keys()
        self.note_declared(declaration.lines)
        self._note_password(declaration.password)
        self._revoke_passwords(DEFAULT, retired)
        for user in self._list_declared(declaration):
            if user.is_enabled and not self._find(user.name).is_enabled:
                self._note(user.name, replace(self._find_history(user.name), is_revoked=True))
            self._revoke_passwords(user.name, user.passwords)

    def survey(self, node: str) -> None:
        """Record that ``lines`` are in effect at this node, and compare them with the others'."""
        for name in sorted(self._list_surveyed() | self.lines.keys()):
            history, own = self._find_history(name), self.lines.get(name, b"")
            agreed = self._find_agreed(name) if self.state.surveyed else own
            if agreed != own:
                users = [parse_line(line) if line else UserLine(name) for line in (agreed, own)]
                agreed = users[0].intersect(users[1]).encode()
                if not (users[0].covers(users[1]) and users[1].covers(users[0])):
                    history = replace(history, is_disputed=True)
            version = self._users.definitions.find_version((USER, name))
            self._note(name, replace(history, surveyed=agreed.hex(), surveyed_version=version))
        self.state = replace(self.state, surveyed=(*self.state.surveyed, node))

    def _list_surveyed(self) -> frozenset[bytes]:
        """Return the names that the list has, or that a node has reported."""
        names = self._users.list_histories().keys() | self._histories.keys()
        reported = [name for name in names if self._find_history(name).surveyed]
        return frozenset([*reported, *self._users.list_lines()])

    def _find_agreed(self, name: bytes) -> bytes:
        """Return the line that the nodes that have reported agree on, or b"" if they have none."""
        history, definitions = self._find_history(name), self._users.definitions
        if definitions.find_version((USER, name)) in (0, history.surveyed_version):
            return bytes.fromhex(history.surveyed)
        return definitions.find_content((USER, name))  # all nodes have followed a later command

    def adopt_survey(self) -> None:
        """Make ``lines`` the users that all nodes agree on."""
        agreed = {name: self._find_agreed(name) for name in sorted(self._list_surveyed())}
        self.lines = {name: line for name, line in agreed.items() if line}
        self.changed |= agreed.keys()
        for name in agreed:
            self._note(name, replace(self._find_history(name), surveyed="", surveyed_version=0))
