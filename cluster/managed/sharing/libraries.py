"""Keeps the function libraries of a shard equal to those in the catalog.

Libraries are part of a shard's data, so its master logs each change together with the library's new
version. A change through a router is logged first, and proposed to the catalog once it is
committed. If the master fails in between, its successor finds the change in the log, and proposes
it.

Cluster clients and transactions change a library directly at each master. Such a library is removed
from the catalog, because the catalog's code would be outdated.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from sentrio.catalog.definitions import LIBRARY, Proposal
from sentrio.cluster.managed.sharing.scope import NOTHING
from sentrio.cluster.transactions.shard.scratch import make_session
from sentrio.node.config.syntax import decode
from sentrio.node.engine.command import Command, Handler
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.interception import Interception
from sentrio.node.protocol.resp import NO_REPLY, Reply, ReplyError
from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.payload import DumpError, load_libraries
from sentrio.node.scripting.libraries import parse_library_shebang

if TYPE_CHECKING:
    from sentrio.cluster.managed.sharing.component import Sharing
    from sentrio.cluster.protocol.state import State
    from sentrio.node.engine.session import Session
    from sentrio.node.scripting.functions import Functions

LOG_NAME: Final = b"sentrio-libraries"

# The states of a library.
ADOPTED: Final = "adopted"  # this version has reached the sentinels' catalog
CHANGED: Final = "changed"  # its code must still be proposed to the sentinels' catalog
WITHDRAWN: Final = "withdrawn"  # it must still be removed from the sentinels' catalog

LibraryState = tuple[int, str]  # the version and the state
StateChanges = dict[bytes, LibraryState | None]  # by the library's name; None removes a state


class SharedLibraries(Component):
    """Proposes changed function libraries to the catalog, and loads the catalog's libraries.

    Each library's version and state, such as ``ADOPTED``, are stored in the shard's log
    (:class:`LoggedState`).
    """

    def __init__(self, state: State, sharing: Sharing, functions: Functions) -> None:
        super().__init__(sharing.engine)
        self._state = state
        self._sharing = sharing
        self._functions = functions
        self._session = make_session(self.engine)
        # Load libraries as if they came from a master. Another node has already accepted their
        # code, so this node's limits must not refuse it.
        self._session.from_master = True
        self._states: dict[bytes, LibraryState] = {}
        self._code: dict[bytes, bytes] = {}  # by name, as of the last `_update_code`
        self._texts: dict[int, bytes] = {}  # the keyspace's libraries at that time, by identity
        self._changed = sharing.definitions.watch(LIBRARY)
        # The names whose state is not ADOPTED, or may differ from the catalog's.
        self._unsettled: set[bytes] = set()
        self._sharing.followers.append(self._follow)
        self.engine.keyspace.logged_states[LOG_NAME] = self
        self.engine.table.intercept(Interception.SHARED_LIBRARIES, self._execute)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def _update_code(self) -> list[bytes]:
        """Bring ``_code`` up to date, and return the names that were loaded or deleted since."""
        libraries, old = self.engine.keyspace.libraries, self._texts
        new = self._texts = dict(zip(map(id, libraries), libraries, strict=True))
        removed = _name_libraries(old[each] for each in old.keys() - new.keys())
        added = _name_libraries(new[each] for each in new.keys() - old.keys())
        for name in removed:
            self._code.pop(name, None)
        self._code |= added
        return sorted(removed | added)

    # Changes made by commands at this node.

    def _execute(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        """Run FUNCTION's handler, and log the changes for the sentinels' catalog."""
        sharing = self._sharing
        if ctx.is_replaying or not self._state.myself.slot_count:
            return handler(ctx, argv)
        is_shared = ctx.is_proxy and not ctx.in_exec and sharing.scope != NOTHING
        if is_shared and not sharing.prepare(ctx, argv, _measure_growth(command, argv)):
            return NO_REPLY
        self._update_code()
        reply = handler(ctx, argv)
        changes: StateChanges = {}
        for name in self._update_code():
            key, code = (LIBRARY, name), self._code.get(name, b"")
            entry = sharing.definitions.find(key)
            if is_shared:
                changes[name] = sharing.make_version(key), CHANGED
            elif name in self._states if entry is None else entry.content != code:
                changes[name] = sharing.make_version(key), WITHDRAWN
        if changes:
            self._log(changes)
            sharing.propose_logged(self._list_proposals())
        return reply

    def _list_proposals(self) -> list[Proposal]:
        self._update_code()
        proposals = []
        for name in sorted(filter(self._states.__contains__, self._unsettled)):
            version, state = self._states[name]
            if state != ADOPTED:
                code = self._code.get(name, b"") if state == CHANGED else None
                proposals.append(Proposal((LIBRARY, name), version, code, version))
        return proposals

    # Applying the function libraries in the sentinels' catalog.

    def _follow(self) -> bool:
        sharing = self._sharing
        if not sharing.check_trust():
            return False
        self._unsettled.update(self._changed)
        self._changed.clear()
        wanted = {name: self._merge(name) for name in sorted(self._unsettled)}
        changes = {name: each for name, each in wanted.items() if each != self._states.get(name)}
        if changes and sharing.may_log:
            self._adopt(changes)
        self._unsettled = {
            name
            for name, each in wanted.items()
            if each != self._states.get(name) or (each is not None and each[1] != ADOPTED)
        }
        if self._unsettled and sharing.may_log:
            sharing.propose_logged(self._list_proposals())
        return bool(self._unsettled)

    def _merge(self, name: bytes) -> LibraryState | None:
        """Return the state that the catalog gives a library, or that of a newer local change."""
        entry, own = self._sharing.definitions.find((LIBRARY, name)), self._states.get(name)
        if entry is None:
            return own if own is not None and own[1] == CHANGED else None
        return own if own is not None and own[0] > entry.version else (entry.version, ADOPTED)

    def _adopt(self, changes: StateChanges) -> None:
        """Load or delete libraries as the catalog says, and log that atomically with the states."""
        self._update_code()
        present, definitions = self._code, self._sharing.definitions
        outdated = [
            name
            for name, each in changes.items()
            if each is not None
            and each[1] == ADOPTED
            and each[0] != self._states.get(name, (0, ""))[0]
            and definitions.find_content((LIBRARY, name)) != present.get(name, b"")
        ]
        propagation = self.engine.propagation
        propagation.begin_unit()
        try:
            # All deletions come first, because a function may have moved to another library.
            for name in filter(present.__contains__, outdated):
                self._run(name, self._functions.delete_library, b"DELETE", name)
            for name in outdated:
                if code := definitions.find_content((LIBRARY, name)):
                    self._run(name, self._functions.load_library, b"LOAD", code)
            self._log(changes)
            propagation.settle_background()
        finally:
            propagation.end_unit()

    def _run(
        self, name: bytes, handler: Callable[[Session, list[bytes]], Reply], *words: bytes
    ) -> None:
        argv = [b"FUNCTION", *words]
        try:
            handler(self._session, argv)
        except ReplyError as error:
            self.engine.log.warning(
                f"Cannot adopt the library '{decode(name)}' from the catalog: "
                f"{decode(error.text)}. Resolve that at this node's own port."
            )
        else:
            self.engine.propagation.log_background(self._session.db, argv)

    # Logging and loading the libraries' states (the LoggedState interface).

    def _log(self, changes: StateChanges) -> None:
        self._apply(changes)
        rows = {name.decode(): state for name, state in changes.items()}
        self.engine.propagation.log_entry(LOG_NAME, json.dumps(rows).encode())

    def _apply(self, changes: StateChanges) -> None:
        self._unsettled.update(changes)
        for name, state in changes.items():
            if state is None:
                self._states.pop(name, None)
            else:
                self._states[name] = state

    def dump(self) -> bytes:
        rows = [[name.decode(), *state] for name, state in self._states.items()]
        return json.dumps(rows).encode() if rows else b""

    def restore(self, entry: bytes) -> None:
        """Apply an entry: a list of all states, or an object with the changed ones."""
        changes: StateChanges
        try:
            rows = json.loads(entry or b"[]")
            if isinstance(rows, dict):
                changes = {
                    name.encode(): None if row is None else (int(row[0]), str(row[1]))
                    for name, row in rows.items()
                }
            else:
                changes = dict.fromkeys(self._states)
                changes |= {name.encode(): (int(version), state) for name, version, state in rows}
        except ValueError, TypeError, AttributeError, LookupError:
            changes = dict.fromkeys(self._states)
            self.engine.log.warning("Ignoring the malformed versions of function libraries")
        self._apply(changes)

    replay = restore


def _name_libraries(texts: Iterable[bytes]) -> dict[bytes, bytes]:
    found = {}
    for code in texts:
        # Skip a library whose shebang cannot be parsed. A loaded RDB file may contain one for a
        # scripting engine other than Lua.
        with contextlib.suppress(ReplyError):
            found[parse_library_shebang(code)[0]] = code
    return found


def _measure_growth(command: Command, argv: list[bytes]) -> int:
    """Return roughly how many bytes a request adds to the sentinels' catalog."""
    measure = _MEASURES.get(command.name)
    return 0 if measure is None else measure(argv)


def _measure_payload(argv: list[bytes]) -> int:
    try:
        return sum(map(len, load_libraries(argv[2], verify_checksum=False)))
    except DumpError, RdbError:
        return 0  # FUNCTION RESTORE reports the error when it runs


_MEASURES: Final[dict[bytes, Callable[[list[bytes]], int]]] = {
    b"function|load": lambda argv: len(argv[-1]),
    b"function|restore": _measure_payload,
}
