"""The options of CLIENT LIST and CLIENT KILL that filter clients.

Redis 8 has a few of these options. Valkey 9 has all, including negated forms such as NOT-NAME. A
client must pass all filters. An option that is repeated replaces the earlier one, but repeated
lists of IDs are combined. The exception is the ID option of CLIENT KILL, where the last list wins,
as in Redis.

Sentrio adds OTHER-PASSWORD and OTHER-SECRET, which take a SHA-256. They match the clients that have
logged in as the default user with another password, or as an operator with another cluster secret.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from functools import partial
from typing import Final

from sentrio.node.acl.proofs import CERTIFICATE, NOPASS, OPERATOR
from sentrio.node.acl.users import DEFAULT
from sentrio.node.engine.arguments import SYNTAX_ERROR, cut_at_nul, integer
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.proxies import is_internal_name
from sentrio.node.engine.session import CLASS_NORMAL, CLASS_PUBSUB, CLASS_REPLICA, Session
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.services.clients.description import client_class_of, describe_flags

Predicate = Callable[[Session], bool]

FLAGS: Final = b"ABEIMNOPRSTUbcdeirtux"
"""The flags that Valkey's CLIENT LIST may show. The FLAGS filter rejects any others."""

CAPABILITIES: Final = b"r"
"""What clients can announce with Valkey's CLIENT CAPA: `redirect`."""

NEGATED: Final = b"NOT-"

_TYPES: Final = "<NORMAL | MASTER | REPLICA | PUBSUB>"
_VALKEY_9_OPTIONS: Final = (
    *("[NAME name]", "[IDLE idle:integer]", "[FLAGS flags]", "[LIB-NAME lib-name]"),
    *("[LIB-VER lib-ver]", "[DB db]", "[CAPA capa]", "[IP ip]"),
    f"[NOT-TYPE {_TYPES}]",
    *("[NOT-ID client-id [client-id ...]]", "[NOT-USER username]", "[NOT-ADDR ip:port]"),
    *("[NOT-LADDR ip:port]", "[NOT-NAME name]", "[NOT-FLAGS flags]", "[NOT-LIB-NAME lib-name]"),
    *("[NOT-LIB-VER lib-ver]", "[NOT-DB db]", "[NOT-CAPA capa]", "[NOT-IP ip]"),
)
_SINCE_9: Final = tuple(f"{option}@9.0.0" for option in _VALKEY_9_OPTIONS)
LIST_SYNTAX: Final = " ".join(
    (
        f"[TYPE {_TYPES}]@5.0.0",
        "[ID client-id [client-id ...]]@6.2.0",
        *("[USER username]@8.1.0", "[ADDR ip:port]@8.1.0", "[LADDR ip:port]@8.1.0"),
        *("[SKIPME <YES | NO>]@8.1.0", "[MAXAGE maxage:integer]@8.1.0"),
        *_SINCE_9,
    )
)
KILL_SYNTAX: Final = " | ".join(
    (
        "[ID client-id [client-id ...]]@2.8.12",
        "[TYPE <NORMAL | MASTER@3.2.0 | PRIMARY@8.0.0 | SLAVE | REPLICA@5.0.0 | PUBSUB>]@2.8.12",
        *("[USER username]", "[ADDR ip:port]", "[LADDR ip:port]@6.2.0", "[SKIPME <YES | NO>]"),
        "[MAXAGE maxage:integer]@7.4.0",
        *_SINCE_9,
    )
)
LIST_HISTORY: Final = (
    ("8.1.0", "Added the options `USER`, `ADDR`, `LADDR`, `SKIPME` and `MAXAGE`."),
    ("9.0.0", "Added the options from `NAME` on, and the negated ones."),
)
KILL_HISTORY: Final = (
    ("7.4.0", "Added the option `MAXAGE`."),
    ("8.1.0", "The option `ID` accepts several IDs."),
    ("9.0.0", "Added the options from `NAME` on, and the negated ones."),
)


class ClientFilter:
    """The filters of a CLIENT LIST or CLIENT KILL request."""

    __slots__ = ("_filters", "_session", "_skip_me", "_knows_user")

    def __init__(
        self,
        session: Session,
        argv: list[bytes],
        is_kill: bool,
        knows_user: Callable[[bytes], bool],
    ) -> None:
        """Read the options from ``argv[2]`` on, in the request of ``session``.

        With ``is_kill`` (CLIENT KILL), the calling client is skipped unless SKIPME is "no".
        """
        self._filters: dict[bytes, Predicate] = {}
        self._session = session
        self._skip_me = is_kill
        self._knows_user = knows_user
        ids: dict[bytes, list[int]] = {}
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            option = args.take().upper()
            if not args.remaining():
                raise ReplyError(SYNTAX_ERROR)
            plain = option.removeprefix(NEGATED)
            if plain == b"ID":
                found = args.take_integers()
                if not found or min(found) < 1:
                    raise ReplyError(b"ERR client-id should be greater than 0")
                if not is_kill or plain != option:
                    found += ids.get(option, [])
                ids[option] = found
                matches: Predicate = partial(_has_id, frozenset(found))
            elif option == b"SKIPME":
                self._skip_me = args.take_choice({b"yes": True, b"no": False})
                continue
            elif plain == option or plain in _NEGATABLE:
                matches = self._read(plain, option, args.take())
            else:
                raise ReplyError(SYNTAX_ERROR)
            self._filters[option] = matches if plain == option else partial(_negate, matches)

    def _read(self, option: bytes, shown: bytes, value: bytes) -> Predicate:
        """Return the filter of an option without NOT-. ``shown`` is how the request spells it."""
        if option == b"TYPE":
            return parse_kind(value)
        if option == b"USER":
            if not self._knows_user(value):
                raise ReplyError(b"ERR No such user '%b'" % cut_at_nul(value))
            return partial(_has_user, value)
        if option in (b"MAXAGE", b"IDLE"):
            seconds = _read_number(option.lower(), value)
            if seconds < 1:
                raise ReplyError(b"ERR %b should be greater than 0" % option.lower())
            return partial(_is_older if option == b"MAXAGE" else _is_idle, seconds)
        if option == b"DB":
            number = _read_number(shown, value)
            last = len(self._session.engine.keyspace.databases) - 1
            if not 0 <= number <= last:
                raise ReplyError(b"ERR %b number should be between 0 and %d" % (shown, last))
            return partial(_uses_database, number)
        if option == b"FLAGS" or option == b"CAPA":
            if value.strip(FLAGS if option == b"FLAGS" else CAPABILITIES):
                what = b"flags" if option == b"FLAGS" else b"capa"
                where = b"provided" if shown == option else shown
                raise ReplyError(
                    b"ERR Unknown %b found in the %b filter: %b" % (what, where, cut_at_nul(value))
                )
            return partial(_has_flags if option == b"FLAGS" else _has_capabilities, value)
        matches = _TEXT_FILTERS.get(option)
        if matches is None:
            raise ReplyError(SYNTAX_ERROR)
        return partial(matches, value)

    def choose(self, sessions: Iterable[Session]) -> list[Session]:
        """Return the sessions that pass all filters."""
        filters = list(self._filters.values())
        skipped = self._session if self._skip_me else None
        return [
            session
            for session in sessions
            if session is not skipped and all(matches(session) for matches in filters)
        ]


def is_malformed(argv: list[bytes]) -> bool:
    """Return whether an option of ``argv``, from index 2 on, is unknown or has no value."""
    args = ArgumentCursor(argv, 2)
    while args.remaining():
        option = args.take().upper()
        plain = option.removeprefix(NEGATED)
        if plain == b"ID":
            if not args.take_integers():
                return True
        elif args.remaining() and (option in _OPTIONS or plain in _NEGATABLE):
            args.skip()
        else:
            return True
    return False


def parse_kind(name: bytes) -> Predicate:
    """Return a filter for the client type ``name``."""
    word = name.lower()
    if word in (b"master", b"primary"):
        return _is_master
    kind = _KINDS.get(word)
    if kind is None:
        raise ReplyError(b"ERR Unknown client type '%b'" % cut_at_nul(name))
    return partial(_is_of_kind, kind)


def has_address(wanted: bytes, session: Session) -> bool:
    return session.socket.address == wanted


def _read_number(name: bytes, value: bytes) -> int:
    return integer(value, b"ERR %b is not an integer or out of range" % name)


def _negate(matches: Predicate, session: Session) -> bool:
    return not matches(session)


def _has_id(wanted: frozenset[int], session: Session) -> bool:
    return session.id in wanted


def _is_master(session: Session) -> bool:
    return session.from_master


def _is_of_kind(wanted: int, session: Session) -> bool:
    return client_class_of(session) == wanted and not session.from_master


def _has_user(wanted: bytes, session: Session) -> bool:
    return session.principal.name == wanted


def _is_older(seconds: int, session: Session) -> bool:
    return session.now // 1000 - int(session.created) >= seconds


def _is_idle(seconds: int, session: Session) -> bool:
    return session.now // 1000 - session.active // 1000 >= seconds


def _uses_database(number: int, session: Session) -> bool:
    return session.db.index == number


def _has_flags(wanted: bytes, session: Session) -> bool:
    return not wanted.strip(describe_flags(session))


def _has_capabilities(wanted: bytes, session: Session) -> bool:
    return not wanted or session.modes.follows_redirects


def _has_local_address(wanted: bytes, session: Session) -> bool:
    return session.socket.local_address == wanted


def _has_ip(wanted: bytes, session: Session) -> bool:
    ip = session.socket.address.rpartition(b":")[0].strip(b"[]")
    return ip == wanted and not session.socket.is_unix


def has_other_password(hashes: Container[bytes], session: Session) -> bool:
    """Return whether a client has logged in as the default user with a password not among these."""
    proof = session.info.proof
    is_password = proof not in (b"", OPERATOR, NOPASS, CERTIFICATE)
    return is_password and proof not in hashes and session.principal.name == DEFAULT


def _has_other_secret(digest: bytes, session: Session) -> bool:
    is_server = session.info.is_server or is_internal_name(session.info.name)
    return session.info.secret not in (b"", digest) and not is_server


# An empty name means that none is set, so it matches no filter.


def _has_name(wanted: bytes, session: Session) -> bool:
    return session.info.name == wanted != b""


def _has_library_name(wanted: bytes, session: Session) -> bool:
    return session.info.library_name == wanted != b""


def _has_library_version(wanted: bytes, session: Session) -> bool:
    return session.info.library_version == wanted != b""


_KINDS: Final = {
    b"normal": CLASS_NORMAL,
    b"replica": CLASS_REPLICA,
    b"slave": CLASS_REPLICA,
    b"pubsub": CLASS_PUBSUB,
}
_TEXT_FILTERS: Final[dict[bytes, Callable[[bytes, Session], bool]]] = {
    b"ADDR": has_address,
    b"LADDR": _has_local_address,
    b"NAME": _has_name,
    b"LIB-NAME": _has_library_name,
    b"LIB-VER": _has_library_version,
    b"IP": _has_ip,
    b"OTHER-PASSWORD": lambda digest, session: has_other_password((digest,), session),
    b"OTHER-SECRET": _has_other_secret,
}
_NEGATABLE: Final = frozenset((b"TYPE", b"USER", b"DB", b"FLAGS", b"CAPA", *_TEXT_FILTERS))
_OPTIONS: Final = _NEGATABLE | {b"SKIPME", b"MAXAGE", b"IDLE"}
