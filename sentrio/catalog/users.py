"""The cluster's users, as the catalog stores them.

Three kinds of definitions (:mod:`.definitions`) make up the list:

- USER has a user's line of ACL LIST, or is empty if the user was deleted.
- HISTORY has what else is known of that name (:class:`UserHistory`).
- USER_LIST describes the list as a whole (:class:`ListState`). Every change rewrites this entry, so
  its version is that of the list.

The list is *seeded* once all servers log in with the cluster secret. From then on, a user exists
only if the list has it. Before, and in a deployment without a secret, each node also has the users
of its own configuration.

:mod:`.user_changes` has the rules for changing the list.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, fields
from functools import lru_cache
from typing import Final, TypeVar

from sentrio.catalog.definitions import HISTORY, USER, USER_LIST, Definitions
from sentrio.node.consensus.codec import decode, encode

LIST_KEY: Final = USER_LIST, b""
MAX_CACHED_HISTORIES: Final = 16_384
# The identity is a history's first field, and is left out if it is 0.
_IDENTITY: Final = re.compile(rb'\{"identity":(\d{1,40})[,}]')

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class UserHistory:
    """What the list remembers about a name. The strings are fingerprints, except ``surveyed``.

    identity           The version in which the user was created, or 0 if it was configured or is
                       deleted. It tells the user from earlier ones with the same name.
    is_revoked         A command has deleted or disabled the user.
    is_detached        A command has created the user under the name of a declared one that is gone.
    revoked_passwords  The passwords that commands have removed, oldest first.
    declared           The user's line in the last declaration: "" if the declaration has dropped
                       the user, and None if none has ever named it.
    declared_password  The last declared `requirepass`. Only the default user has one.
    retired_in         The version in which the default user's passwords were last retired. A server
                       that learns of it closes the connections that have used one.
    is_disputed        The nodes disagreed about the user when the list was seeded.
    surveyed           Until the list is seeded, the line that the nodes agree on, in hexadecimal.
    surveyed_version   The version that the USER entry had when ``surveyed`` was written.
    """

    identity: int = 0
    is_revoked: bool = False
    is_detached: bool = False
    revoked_passwords: tuple[str, ...] = ()
    declared: str | None = None
    declared_password: str = ""
    retired_in: int = 0
    is_disputed: bool = False
    surveyed: str = ""
    surveyed_version: int = 0

    def validate(self) -> None:
        """Raise ValueError unless ``surveyed`` is hexadecimal."""
        bytes.fromhex(self.surveyed)

    def encode(self) -> bytes | None:
        """Return the entry's content, or None for a blank history. Defaults are left out."""
        changed = {
            each.name: value
            for each in _HISTORY_FIELDS
            if (value := getattr(self, each.name)) != each.default
        }
        return encode(changed) if changed else None


_HISTORY_FIELDS: Final = fields(UserHistory)


@dataclass(frozen=True, slots=True)
class ListState:
    """The state of the whole list.

    is_seeded  See the top of this module.
    surveyed   Until the list is seeded, the IDs of the nodes that have reported their users.
    recent     The versions of the last changes, by which a node recognizes that its own has won.
    """

    is_seeded: bool = False
    surveyed: tuple[str, ...] = ()
    recent: tuple[int, ...] = ()


class UserList:
    """Reads the users in a copy of the catalog's definitions."""

    def __init__(self, definitions: Definitions) -> None:
        self.definitions = definitions

    @property
    def version(self) -> int:
        """A number that grows with every change, or 0 before the first."""
        return self.definitions.find_version(LIST_KEY)

    @property
    def state(self) -> ListState:
        return _decode_state(self.definitions.find_content(LIST_KEY))

    def list_lines(self) -> dict[bytes, bytes]:
        """Return the line of each user that the list has, by name."""
        entries = self.definitions.select(USER).items()
        return {name: entry.content for (_, name), entry in entries if entry.content}

    def find_line(self, name: bytes) -> bytes:
        """Return a user's line, or b"" if the list lacks that user."""
        return self.definitions.find_content((USER, name))

    def find_history(self, name: bytes) -> UserHistory:
        """Return a name's history, which is blank if there is none."""
        return decode_history(self.definitions.find_content((HISTORY, name)))

    def list_histories(self) -> dict[bytes, UserHistory]:
        """Return the stored histories by name."""
        entries = self.definitions.select(HISTORY).items()
        return {name: decode_history(entry.content) for (_, name), entry in entries}

    def list_deleted(self) -> list[bytes]:
        """Return the names that have a history and no line, oldest first."""
        keys = [(HISTORY, name) for name in self.definitions.orphans]
        return [name for _, name in sorted(keys, key=self.definitions.find_version)]


def _decode(kind: type[T], content: bytes) -> T:
    try:
        return decode(kind, content) if content else kind()
    except ValueError:
        return kind()  # the entry is malformed


@lru_cache(1)
def _decode_state(content: bytes) -> ListState:
    return _decode(ListState, content)


@lru_cache(MAX_CACHED_HISTORIES)
def decode_history(content: bytes) -> UserHistory:
    """Return the history in an entry's content. It is blank if that is empty or malformed."""
    return _decode(UserHistory, content)


def decode_identity(content: bytes) -> int:
    """Return only the identity of :func:`decode_history`. Routers ask for those of all users."""
    found = _IDENTITY.match(content)
    return int(found[1]) if found else 0
