"""The CLIENT command: inspects, configures, pauses and disconnects clients.

Behaviour follows ``clientCommand`` in Redis's networking.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import SYNTAX_ERROR, cut_at_nul, integer, subcommand_error
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.proxies import check_claim, is_internal_name
from sentrio.node.engine.session import (
    GATE_NO_TOUCH,
    GATE_REPLY,
    REPLY_OFF,
    REPLY_ON,
    REPLY_SKIP_NEXT,
    Session,
)
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply, ReplyError, Status, Verbatim
from sentrio.node.services.clients.connection import BAD_NAME, is_valid_name, set_client_name
from sentrio.node.services.clients.description import describe, describe_all
from sentrio.node.services.clients.filters import (
    KILL_HISTORY,
    KILL_SYNTAX,
    LIST_HISTORY,
    LIST_SYNTAX,
    ClientFilter,
    has_address,
    is_malformed,
)

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("connection")
GROUP.container(
    "client",
    traits="local about_client",
    since="2.4.0",
    summary="Groups the commands that inspect and control connections.",
)

FLAGS: Final = "noscript loading stale"
ADMIN_FLAGS: Final = "admin noscript loading stale"

HELP: Final = (
    "CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CACHING (YES|NO)",
    "    Enable or disable tracking of the next command's keys in OPTIN or OPTOUT mode.",
    "CAPA <capability> [<capability> ...]",
    "    Announce what the client can handle. With REDIRECT, a replica names its master instead",
    "    of serving requests for data.",
    "GETNAME",
    "    Return what SETNAME has named this connection.",
    "GETREDIR",
    "    Return the ID of the client that invalidations are redirected to.",
    "ID",
    "    Return this connection's ID.",
    "INFO",
    "    Describe this connection, as a line of LIST.",
    "KILL <ip:port>",
    "    Kill the connection made from <ip:port>.",
    "KILL <option> <value> [<option> <value> [...]]",
    "    Kill the connections that match all options. Options are:",
    "    * ADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made from this address.",
    "    * LADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made to this local address.",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "      Kill connections of this type.",
    "    * USER <username>",
    "      Kill connections authenticated as this user.",
    "    * SKIPME (YES|NO)",
    "      Skip the current connection (default: yes).",
    "    * ID <client-id> [<client-id> [...]]",
    "      Kill the connections with these IDs.",
    "    * MAXAGE <seconds>",
    "      Kill connections that are at least this old.",
    "    * All other options of LIST.",
    "LIST [options ...]",
    "    Describe each connection in one line. Options:",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "      Return only connections of this type.",
    "    * ID <client-id> [<client-id> [...]]",
    "      Return only connections with these IDs.",
    "    * USER <username>, ADDR <ip:port>, LADDR <ip:port>, SKIPME (YES|NO), MAXAGE <seconds>",
    "      As for KILL. The current connection is returned by default.",
    "    * NAME <name>, LIB-NAME <name>, LIB-VER <version>, DB <db>, IP <ip>",
    "      Return only connections with this name, library, version, database or IP address.",
    "    * IDLE <seconds>",
    "      Return only connections that have been idle for at least this long.",
    "    * FLAGS <flags>, CAPA <capabilities>",
    "      Return only connections with all of these flags or capabilities.",
    "    * NOT-TYPE, NOT-ID, NOT-USER, NOT-ADDR, NOT-LADDR, NOT-NAME, NOT-LIB-NAME, NOT-LIB-VER,",
    "      NOT-DB, NOT-IP, NOT-FLAGS, NOT-CAPA",
    "      Return only connections that the option without NOT- would leave out.",
    "UNPAUSE",
    "    Resume paused clients.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Suspend all commands, or only write commands, for <timeout> milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Turn this connection's replies on or off, or skip the next one.",
    "SETNAME <name>",
    "    Give this connection a name.",
    "SETINFO <option> <value>",
    "    Set information about the client's library. Options are:",
    "    * LIB-NAME: its name.",
    "    * LIB-VER: its version.",
    "UNBLOCK <clientid> [TIMEOUT|ERROR]",
    "    Unblock a client that waits in a blocking command.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]",
    "    Tell the current connection when keys change that it has read, or no longer.",
    "TRACKINGINFO",
    "    Return what the current connection has chosen with TRACKING.",
    "NO-EVICT (ON|OFF)",
    "    Exclude the current connection from client eviction, or include it again.",
    "NO-TOUCH (ON|OFF)",
    "    Make commands of the current connection leave the access statistics of keys unchanged.",
    "HELP",
    "    Print this help.",
)


class Clients(Component):
    """The CLIENT command, for the engine's sessions and the event loop's connections."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self.loop = server.loop

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "client|id",
        2,
        FLAGS,
        since="5.0.0",
        complexity="O(1)",
        summary="Returns the ID of the connection.",
    )
    def id(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the connection's ID, which is never reused while the server runs."""
        return ctx.id

    @GROUP.command(
        "client|info",
        2,
        FLAGS,
        since="6.2.0",
        complexity="O(1)",
        summary="Describes this connection, as a line of CLIENT LIST.",
        tips=("nondeterministic_output",),
    )
    def info(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the connection's line of CLIENT LIST."""
        return Verbatim(describe(ctx, self.loop, argv) + b"\n")

    @GROUP.command(
        "client|list",
        -2,
        ADMIN_FLAGS,
        traits="peer",
        since="2.4.0",
        complexity="O(N) for N connected clients",
        summary="Lists the open connections.",
        syntax=LIST_SYNTAX,
        tips=("nondeterministic_output",),
        history=[
            ("2.8.12", "Added the unique client field `id`."),
            ("5.0.0", "Added the option `TYPE`."),
            ("6.0.0", "Added the field `user`."),
            (
                "6.2.0",
                "Added the fields `argv-mem`, `tot-mem`, `laddr`, `redir` and the option `ID`.",
            ),
            ("7.0.0", "Added the fields `resp`, `multi-mem`, `rbs` and `rbp`."),
            ("7.0.3", "Added the field `ssub`."),
            ("7.2.0", "Added the fields `lib-name` and `lib-ver`."),
            *LIST_HISTORY,
        ],
    )
    def list_clients(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a line for each client that matches the filters."""
        sessions = self.engine.sessions
        if len(argv) == 2:
            chosen = list(sessions.values())
        elif argv[2].upper() == b"ID" and len(argv) > 3 and _are_integers(argv[3:]):
            # As in Redis, the lines are in the order in which the IDs were given.
            found = [sessions.get(integer(argument)) for argument in argv[3:]]
            chosen = [session for session in found if session is not None]
        elif is_malformed(argv):
            is_id = argv[2].upper() == b"ID" and len(argv) > 3
            raise ReplyError(b"ERR Invalid client ID" if is_id else SYNTAX_ERROR)
        else:
            chosen = ClientFilter(ctx, argv, False, self.knows_user).choose(sessions.values())
        return Verbatim(describe_all(chosen, self.loop, ctx, argv))

    # Settings that a client makes for its own connection.

    @GROUP.command(
        "client|getname",
        2,
        FLAGS,
        since="2.6.9",
        complexity="O(1)",
        summary="Returns what CLIENT SETNAME has named this connection.",
    )
    def get_name(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the connection's name, or null if it has none."""
        return ctx.info.name or None

    @GROUP.command(
        "client|setname",
        3,
        FLAGS,
        since="2.6.9",
        complexity="O(1)",
        summary="Names this connection, for CLIENT LIST.",
        syntax="connection-name",
    )
    def set_name(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Set the connection's name. An empty name removes it."""
        if not is_valid_name(argv[2]):
            raise ReplyError(b"ERR " + BAD_NAME)
        if ctx.is_routed and is_internal_name(argv[2]):
            raise ReplyError(refusals.RESERVED_NAME)
        check_claim(ctx, argv[2], False)
        set_client_name(self.loop, ctx, argv[2])
        return OK

    @GROUP.command(
        "client|setinfo",
        4,
        FLAGS,
        since="7.2.0",
        complexity="O(1)",
        summary="Sets information about the client's library.",
        syntax="<LIB-NAME libname | LIB-VER libver>",
    )
    def set_info(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Set the library's name or version. An empty value removes it."""
        attribute = argv[2].lower()
        if attribute not in (b"lib-name", b"lib-ver"):
            raise ReplyError(b"ERR Unrecognized option '%b'" % cut_at_nul(argv[2]))
        if not is_valid_name(argv[3]):
            raise ReplyError(
                b"ERR %b cannot contain spaces, newlines or special characters." % argv[2]
            )
        if attribute == b"lib-name":
            ctx.info.library_name = argv[3]
        else:
            ctx.info.library_version = argv[3]
        return OK

    @GROUP.command(
        "client|reply",
        3,
        FLAGS,
        traits="changes_mode",
        since="3.2.0",
        complexity="O(1)",
        summary="Controls whether the server replies to the connection's commands.",
        syntax="<ON | OFF | SKIP>",
    )
    def reply(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Set the reply mode. OFF and SKIP themselves get no reply."""
        mode = argv[2].upper()
        if mode == b"ON":
            ctx.reply_mode = REPLY_ON
            ctx.set_gate(GATE_REPLY, False)
            return OK
        if mode == b"OFF":
            ctx.reply_mode = REPLY_OFF
            ctx.set_gate(GATE_REPLY, True)
            return NO_REPLY
        if mode != b"SKIP":
            raise ReplyError(SYNTAX_ERROR)
        if ctx.reply_mode != REPLY_OFF:
            ctx.reply_mode = REPLY_SKIP_NEXT
            ctx.set_gate(GATE_REPLY, True)
        return NO_REPLY

    @GROUP.command(
        "client|no-evict",
        3,
        ADMIN_FLAGS,
        since="7.0.0",
        complexity="O(1)",
        summary="Excludes the connection from client eviction.",
        syntax="<ON | OFF>",
    )
    def no_evict(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Exclude the connection from client eviction (ON), or include it again (OFF)."""
        ctx.modes.no_evict = parse_switch(argv[2])
        return OK

    @GROUP.command(
        "client|no-touch",
        3,
        FLAGS,
        since="7.2.0",
        complexity="O(1)",
        summary="Makes the connection's commands leave the access statistics of keys unchanged.",
        syntax="<ON | OFF>",
    )
    def no_touch(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Stop (ON) or resume (OFF) updating the access statistics of keys that are used."""
        ctx.set_gate(GATE_NO_TOUCH, parse_switch(argv[2]))
        return OK

    @GROUP.command(
        "client|capa",
        -3,
        f"{FLAGS} fast allow_busy",
        since="8.0.0",
        complexity="O(1)",
        summary="Announces what the client can handle. Only Valkey has this command.",
        syntax="capability [capability ...]",
    )
    def announce_capabilities(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Record the client's capabilities, and ignore unknown ones that newer clients send."""
        if any(word.lower() == b"redirect" for word in argv[2:]):
            ctx.modes.follows_redirects = True
        return OK

    # Commands that affect other clients.

    @GROUP.command(
        "client|kill",
        -3,
        ADMIN_FLAGS,
        traits="peer",
        since="2.4.0",
        complexity="O(N) for N connected clients",
        summary="Closes client connections.",
        syntax=f"filter=<ip:port | new-format=<{KILL_SYNTAX}> [<{KILL_SYNTAX}> ...]>",
        history=[
            ("2.8.12", "Added options, several of which may be combined."),
            ("2.8.12", "Added the option `ID`."),
            ("3.2.0", "Added the type `master`."),
            ("5.0.0", "Added the type `replica`; `slave` remains an alias."),
            ("6.2.0", "Added the option `LADDR`."),
            *KILL_HISTORY,
        ],
    )
    def kill(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Disconnect the client with an address, or the clients that match filter options.

        The address form returns OK, or an error if no client has that address. The filter form
        returns the number of clients.
        """
        sessions = [each for each in self.engine.sessions.values() if ctx.may_disturb(each)]
        if len(argv) == 3:
            found = [session for session in sessions if has_address(argv[2], session)]
            if not found:
                raise ReplyError(b"ERR No such client")
            self._kill(ctx, found)
            return OK
        found = ClientFilter(ctx, argv, True, self.knows_user).choose(sessions)
        self._kill(ctx, found)
        return len(found)

    def knows_user(self, name: bytes) -> bool:
        """Return whether the user exists."""
        return self.engine.users.find(name) is not None

    def _kill(self, ctx: Session, sessions: list[Session]) -> None:
        for session in sessions:
            if session is ctx:
                # This client still receives the reply.
                session.closing = True
            elif session.close is not None:
                session.close()

    @GROUP.command(
        "client|unblock",
        -3,
        ADMIN_FLAGS,
        traits="peer",
        since="5.0.0",
        complexity="O(K) for a client that waits on K keys",
        summary="Unblocks a client that waits in a blocking command.",
        syntax="client-id [TIMEOUT | ERROR]",
    )
    def unblock(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Unblock a client with the reply of a timeout, or with an error.

        Returns 1, or 0 if the client was not blocked.
        """
        if len(argv) > 4:
            raise subcommand_error(argv)
        error: bytes | None = None
        if len(argv) == 4:
            reason = argv[3].upper()
            if reason == b"ERROR":
                error = b"UNBLOCKED client unblocked via CLIENT UNBLOCK"
            elif reason != b"TIMEOUT":
                raise ReplyError(b"ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
        session = self.engine.sessions.get(integer(argv[2]))
        if session is None or not ctx.may_disturb(session):
            return 0
        return int(self.engine.blocking.unblock(session, error))

    @GROUP.command(
        "client|help",
        2,
        "loading stale",
        since="5.0.0",
        complexity="O(1)",
        summary="Lists the subcommands of CLIENT.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return [Status(line.encode()) for line in HELP]


def parse_switch(argument: bytes) -> bool:
    """Return True for ON and False for OFF. Raises a syntax error for anything else."""
    word = argument.upper()
    if word not in (b"ON", b"OFF"):
        raise ReplyError(SYNTAX_ERROR)
    return word == b"ON"


def _are_integers(words: list[bytes]) -> bool:
    return all(parse_integer(word) is not None for word in words)
