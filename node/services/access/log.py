"""The log of recent access denials (ACL LOG).

Identical events within a minute share one entry, as in ``addACLLogEntry`` (acl.c) of Redis 7.2.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.acl.user import CHANNEL, COMMAND, DATABASE, KEY, Denial
from sentrio.node.engine.arguments import integer, subcommand_error
from sentrio.node.engine.proxies import serves_router
from sentrio.node.protocol.resp import OK, Map, Reply
from sentrio.node.services.clients.description import describe

if TYPE_CHECKING:
    from sentrio.node.engine.information import Fields
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

# A denial is merged into an identical entry if that entry was updated within MERGE_WINDOW_MS, and
# is among the MAX_MERGE_CANDIDATES newest entries.
MERGE_WINDOW_MS: Final = 60_000
MAX_MERGE_CANDIDATES: Final = 10
# Longer keys and names are truncated, because even a user without any rights can choose them, and
# the log outlasts the connection.
MAX_FIELD_BYTES: Final = 4096
DEFAULT_LOG_COUNT: Final = 10
# A router reports the client of a denied request within this time, with this much of each word.
MAX_REPORT_DELAY_MS: Final = 5000
MAX_REPORTED_WORD_BYTES: Final = 256

REASONS: Final = {COMMAND: b"command", KEY: b"key", CHANNEL: b"channel", DATABASE: b"database"}
COUNTERS: Final = {
    b"auth": "acl_access_denied_auth",
    b"command": "acl_access_denied_cmd",
    b"key": "acl_access_denied_key",
    b"channel": "acl_access_denied_channel",
}


class AclLogEntry:
    """One or more denials that differ only in time and client."""

    __slots__ = ("id", "identity", "count", "created", "updated", "client", "lacks_client")

    def __init__(self, id: int, identity: tuple[bytes, ...], now: int, client: bytes) -> None:
        self.id = id
        self.identity = identity  # reason, context, object and user name
        self.count = 1
        self.created = now  # Unix milliseconds
        self.updated = now
        self.client = client  # the line of CLIENT LIST for the last client
        self.lacks_client = False  # the last denial came through a router, which knows the client

    def describe(self, now: int) -> Reply:
        """Return the entry in the format of ACL LOG."""
        reason, context, subject, user = self.identity
        return Map(
            [
                *(b"count", self.count),
                *(b"reason", reason),
                *(b"context", context),
                *(b"object", subject),
                *(b"username", user),
                *(b"age-seconds", (now - self.updated) / 1000),
                *(b"client-info", self.client),
                *(b"entry-id", self.id),
                *(b"timestamp-created", self.created),
                *(b"timestamp-last-updated", self.updated),
            ]
        )


class AclLog:
    """The ACL log: its entries, newest first, and the number of denials for each reason."""

    def __init__(self, server: Server) -> None:
        self.entries: list[AclLogEntry] = []
        self._next = 0  # the ID of the next entry
        self._counts = dict.fromkeys(COUNTERS, 0)
        self._config = server.config
        self._loop = server.loop

    def note_denial(self, session: Session, denial: Denial, context: bytes) -> None:
        """Log that a client's user lacks a right."""
        self._note(session, REASONS[denial.kind], context, denial.subject, session.user.name)

    def note_wrong_password(self, session: Session, name: bytes, command: bytes) -> None:
        """Log that AUTH or HELLO has failed."""
        self._note(session, b"auth", b"multi" if session.in_exec else b"toplevel", command, name)

    def _note(
        self, session: Session, reason: bytes, context: bytes, subject: bytes, name: bytes
    ) -> None:
        if reason in self._counts:
            self._counts[reason] += 1
        client = describe(session.caller or session, self._loop)[:MAX_FIELD_BYTES]
        identity = (reason, context, subject[:MAX_FIELD_BYTES], name[:MAX_FIELD_BYTES])
        entry = self._add(identity, session.now, client)
        # A session without an ID runs a part of a router's transaction, or its blocking command.
        entry.lacks_client = serves_router(session) or not (session.caller or session).id
        if session.is_routed or not entry.lacks_client:
            entry.client = client

    def name_client(self, now_ms: int, user: bytes, client: bytes, words: list[bytes]) -> None:
        """Put a router's client in the entry for its denied request, if this server has logged it.

        ``client`` is a line of CLIENT LIST. ``words`` are the command's name and its arguments.
        Without any, the denial came from a script or a module, whose arguments need not have the
        entry's object.
        """
        for entry in self.entries:
            if now_ms - entry.updated > MAX_REPORT_DELAY_MS:
                return
            _, context, subject, name = entry.identity
            is_inner = context in (b"lua", b"module")
            is_match = subject[:MAX_REPORTED_WORD_BYTES] in words if words else is_inner
            if entry.lacks_client and name == user and is_match:
                entry.client, entry.lacks_client = client[:MAX_FIELD_BYTES], False
                return

    def collect(self) -> Fields:
        """Return the counters for INFO stats."""
        return [(field, self._counts[reason]) for reason, field in COUNTERS.items()]

    def reset_counts(self) -> None:
        """Reset the counters (CONFIG RESETSTAT)."""
        self._counts = dict.fromkeys(COUNTERS, 0)

    def execute(self, now_ms: int, argv: list[bytes]) -> Reply:
        """Return the newest entries, or remove all (ACL LOG). Raises ReplyError."""
        if len(argv) > 3:
            raise subcommand_error(argv)
        count = DEFAULT_LOG_COUNT
        if len(argv) == 3:
            if argv[2].lower() == b"reset":
                self.entries.clear()
                return OK
            count = integer(argv[2])
        return [entry.describe(now_ms) for entry in self.entries[: max(count, 0)]]

    def _add(self, identity: tuple[bytes, ...], now: int, client: bytes) -> AclLogEntry:
        for index, entry in enumerate(self.entries[:MAX_MERGE_CANDIDATES]):
            if entry.identity == identity and now - entry.updated <= MERGE_WINDOW_MS:
                entry.count += 1
                entry.updated = now
                self.entries.insert(0, self.entries.pop(index))
                return entry
        entry = AclLogEntry(self._next, identity, now, client)
        self.entries.insert(0, entry)
        self._next += 1
        del self.entries[self._config.integer("acllog-max-len") :]
        return entry
