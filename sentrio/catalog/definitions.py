"""The catalog entries for settings, users, function libraries and indexes.

The key of such a *definition* is ``<kind>/<name>``, and its value is ``<version> <content>``, with
name and content in Base64. The *version* distinguishes two changes with the same content, and says
when a change was made. Its low 32 bits identify the proposer, and its high bits are Unix
milliseconds.
"""

# Compiled by mypyc.
from __future__ import annotations

from base64 import b64encode
from binascii import a2b_base64
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, final

from sentrio.catalog.contents import Changes

DIRECTIVE: Final = "directive"  # the content is the value of CONFIG GET
USER: Final = "user"  # the content is the line of ACL LIST, or empty for a deleted user
HISTORY: Final = "history"  # this kind and the next are described in :mod:`.users`
USER_LIST: Final = "users"
LIBRARY: Final = "library"  # the content is the code, or empty for a deleted library
# A single entry without a name. Its content is the current revision of the modules' metadata.
MODULES: Final = "modules"
USER_KINDS: Final = (USER, HISTORY, USER_LIST)
KINDS: Final = (DIRECTIVE, *USER_KINDS, LIBRARY, MODULES)

PROPOSER_BITS: Final = 32
ENTRY_OVERHEAD_BYTES: Final = 64
MAX_DEFINITION_BYTES: Final = 5 * 1024 * 1024
"""The limit for the total size of all definitions. A sentinel writes them all to disk each time it
votes, so a higher limit would delay failovers. Deleted users do not count, since no command could
free their room. They have a limit of their own (:mod:`.user_changes`).
"""
# How many entries for deleted users and libraries are kept. The oldest are dropped first.
MAX_TOMBSTONES: Final = 1_000

Key = tuple[str, bytes]
"""The kind and the name of a definition."""


@final
class Definition:
    """The value of a definition's entry in the catalog."""

    __slots__ = ("content", "version")

    def __init__(self, version: int, content: bytes) -> None:
        self.version = version
        self.content = content

    @property
    def time_ms(self) -> int:
        """When the change was made, in Unix milliseconds."""
        return self.version >> PROPOSER_BITS


class Proposal(NamedTuple):
    """A change of a definition that this node proposes. A ``content`` of None removes the entry.

    The proposal is dropped if the entry has a version above ``max_version``. Setting
    ``max_version`` to the version of the entry that the change was based on makes the proposal a
    compare-and-set.
    """

    key: Key
    version: int
    content: bytes | None
    max_version: int


class JointProposal(NamedTuple):
    """Changes of several definitions, which all get ``version``. None removes an entry.

    The changes are made together, and only while all entries have their ``expected`` versions.
    """

    version: int
    contents: Mapping[Key, bytes | None]
    expected: Mapping[Key, int]


class Definitions:
    """A copy of the definitions of some ``kinds``, and the changes that a node proposes.

    ``generation`` is incremented whenever the entries or the proposals change. ``transaction``
    becomes None once it is decided or has lost against another change.

    >>> definitions = Definitions()
    >>> definitions.propose([Proposal((USER, b"app"), 7, b"on", max_version=0)])
    >>> changes = definitions.list_changes()
    >>> changes
    {'user/YXBw': '7 b24='}
    >>> definitions.apply(changes)
    >>> definitions.find_content((USER, b"app")), definitions.proposals
    (b'on', [])
    """

    def __init__(self, kinds: tuple[str, ...] = KINDS) -> None:
        self._kinds = kinds
        self.transaction: JointProposal | None = None
        self.proposals: list[Proposal] = []
        self.size = 0  # the bytes of all entries, except those of deleted users
        self.generation = 0
        self._by_kind: dict[str, dict[bytes, Definition]] = {kind: {} for kind in KINDS}
        self._tombstones: dict[Key, int] = {}  # the versions of deleted users and libraries
        self.orphans: dict[bytes, int] = {}  # the bytes of each history that has no user, by name
        self.orphan_bytes = 0  # their sum
        self._watchers: dict[str, list[set[bytes]]] = {kind: [] for kind in KINDS}

    def watch(self, *kinds: str) -> set[bytes]:
        """Return a set of names, to which each entry of these kinds is added when it changes."""
        names = {name for _, name in self.select(*kinds)}
        for kind in kinds:
            self._watchers[kind].append(names)
        return names

    def find(self, key: Key) -> Definition | None:
        """Return an entry, or None if it is missing."""
        return self._by_kind[key[0]].get(key[1])

    def find_version(self, key: Key) -> int:
        """Return an entry's version, which identifies its last change, or 0 if it is missing."""
        entry = self.find(key)
        return 0 if entry is None else entry.version

    def find_content(self, key: Key) -> bytes:
        """Return an entry's content, or b"" if it is missing."""
        entry = self.find(key)
        return b"" if entry is None else entry.content

    def select(self, *kinds: str) -> dict[Key, Definition]:
        """Return the entries of these kinds."""
        return {
            (kind, name): entry for kind in kinds for name, entry in self._by_kind[kind].items()
        }

    def propose(self, proposals: Iterable[Proposal]) -> None:
        """Add proposals. Each stays pending until the catalog accepts it or it becomes obsolete.

        A proposal is a change of a directive, a user, a function library or the modules' metadata.
        """
        self.proposals = list(filter(self._is_open, [*self.proposals, *proposals]))
        self.generation += 1

    def begin(self, transaction: JointProposal) -> None:
        """Propose a transaction, in place of any earlier one that is still pending."""
        self.transaction = transaction
        self.generation += 1

    def apply(self, changes: Changes) -> None:
        """Apply catalog changes to the definitions. A malformed value counts as a deletion.

        The definitions are the directives, users, function libraries and module metadata that the
        sentinels store in the cluster's catalog.
        """
        has_changed = False
        for text, value in changes.items():
            key = _parse_key(text, self._kinds)
            if key is None:
                continue
            has_changed = True
            self._store(key, _parse_value(value or ""))
        if has_changed:
            self.propose(())
            expected = {} if self.transaction is None else self.transaction.expected
            if any(self.find_version(key) != version for key, version in expected.items()):
                self.transaction = None

    def _store(self, key: Key, entry: Definition | None) -> None:
        kind, name = key
        entries = self._by_kind[kind]
        if (old := entries.pop(name, None)) is not None:
            self.size -= measure(key, old.content)
            self._tombstones.pop(key, None)
        if entry is not None:
            entries[name] = entry
            self.size += measure(key, entry.content)
            if not entry.content and kind in (USER, LIBRARY):
                self._tombstones[key] = entry.version
        if kind in (USER, HISTORY):
            self._review_orphan(name)
        for changed in self._watchers[kind]:
            changed.add(name)

    def _review_orphan(self, name: bytes) -> None:
        size = _measure_orphan(
            name, self.find_content((USER, name)), self.find_content((HISTORY, name))
        )
        growth = size - self.orphans.pop(name, 0)
        if size:
            self.orphans[name] = size
        self.orphan_bytes += growth
        self.size -= growth

    def clear(self) -> None:
        """Forget all entries and proposals."""
        for key in self.select(*KINDS):
            self._store(key, None)
        self.proposals, self.transaction = [], None
        self.generation += 1

    def list_changes(self) -> Changes:
        """Return the catalog changes that carry out the latest proposal for each key.

        If there are proposals, the changes also remove the oldest entries for deleted users and
        libraries, so that ``MAX_TOMBSTONES`` of the existing ones remain.
        """
        changes: Changes = {}
        if self.proposals or self.transaction:
            tombstones = sorted(self._tombstones, key=self._tombstones.__getitem__)
            changes = dict.fromkeys(map(_format_key, tombstones[:-MAX_TOMBSTONES]))
        for key, version, content, _ in sorted(self.proposals, key=lambda each: each.version):
            changes[_format_key(key)] = _format_value(version, content)
        return changes if self.transaction is None else changes | format_changes(self.transaction)

    def _is_open(self, proposal: Proposal) -> bool:
        entry = self.find(proposal.key)
        if entry is None:
            return proposal.content is not None
        is_decided = entry.version == proposal.version and proposal.content is not None
        return not is_decided and entry.version <= proposal.max_version


def measure(key: Key, content: bytes) -> int:
    """Return the bytes that an entry counts for. The empty line of a deleted user has none."""
    return ENTRY_OVERHEAD_BYTES + len(key[1]) + len(content) if content or key[0] != USER else 0


def _measure_orphan(name: bytes, line: bytes | None, history: bytes | None) -> int:
    return measure((HISTORY, name), history) if history and not line else 0


def measure_growth(definitions: Definitions, transaction: JointProposal) -> int:
    """Return the bytes that a transaction would add to ``size``. It may be negative."""
    contents = transaction.contents
    added = sum(measure(key, each) for key, each in contents.items() if each is not None)
    removed = sum(measure(key, old.content) for key in contents if (old := definitions.find(key)))
    for name in {name for kind, name in contents if kind in (USER, HISTORY)}:
        line = contents.get((USER, name), definitions.find_content((USER, name)))
        history = contents.get((HISTORY, name), definitions.find_content((HISTORY, name)))
        removed += _measure_orphan(name, line, history) - definitions.orphans.get(name, 0)
    return added - removed


def format_changes(transaction: JointProposal) -> Changes:
    """Return the catalog changes that carry out a transaction."""
    version, contents, _ = transaction
    return {_format_key(key): _format_value(version, each) for key, each in contents.items()}


def _format_value(version: int, content: bytes | None) -> str | None:
    return None if content is None else f"{version} {b64encode(content).decode()}"


def _format_key(key: Key) -> str:
    return f"{key[0]}/{b64encode(key[1]).decode()}"


def _parse_key(text: str, kinds: tuple[str, ...]) -> Key | None:
    kind, _, name = text.partition("/")
    try:
        return (kind, a2b_base64(name, strict_mode=True)) if kind in kinds else None
    except ValueError:
        return None


def _parse_value(text: str) -> Definition | None:
    version, _, content = text.partition(" ")
    try:
        return Definition(int(version), a2b_base64(content, strict_mode=True))
    except ValueError:
        return None
