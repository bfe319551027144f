"""The commands with which tools and servers follow the cluster's users."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.catalog.user_changes import Declaration, UserDraft
from sentrio.catalog.user_lines import NOPASS, parse_line
from sentrio.cluster.managed.commands.family import ManagedFamily, refuse_unmanaged
from sentrio.cluster.managed.sharing.scope import NOTHING
from sentrio.cluster.managed.sharing.user_peers import APPLY_TIMEOUT_MS
from sentrio.node.acl.users import DEFAULT
from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Map, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.cluster.managed.sharing.user_commands import UserCommands
    from sentrio.cluster.managed.sharing.users import SharedUsers
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session

GROUP: Final = Group("cluster")
FLAGS: Final = "admin noscript loading stale allow_busy"
VERSION: Final = re.compile(rb"\d{1,32}")
NOT_APPLIED: Final = Error(b"TRYAGAIN The sentinels have not sent this epoch of the catalog")


class ClusterUserCommands(ManagedFamily):
    """The subcommands of CLUSTER that concern users. Unmanaged nodes have no ``parts``."""

    def __init__(
        self,
        engine: Engine,
        cluster: ManagedCluster | None,
        parts: tuple[SharedUsers, UserCommands] | None,
    ) -> None:
        super().__init__(engine, cluster)
        self._parts = parts
        self._waits: dict[Wait, int] = {}  # the epoch that each client waits for
        if cluster is not None:
            cluster.shard_log.on_catalog_response.append(self._end_waits)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def _get_parts(self) -> tuple[SharedUsers, UserCommands]:
        if self._parts is None:
            raise refuse_unmanaged(self.engine)
        return self._parts

    @GROUP.command(
        "cluster|users",
        -2,
        FLAGS,
        since="8.8.0",
        complexity="O(N) for N users",
        summary="Compares the cluster's users with this node's configuration. Only Sentrio has "
        "this command.",
        syntax="[report=<DIGEST | DELETED>]",
    )
    def describe(self, ctx: Session, argv: list[bytes]) -> Reply:
        """With DIGEST, return a hash of the ACL file's bytes.

        With DELETED, return 1 if the catalog is seeded, and the deleted users that it remembers.
        Otherwise return this map.

        state         `seeded` if the catalog has the only users, `unseeded` if nodes add their own,
                      `local` if this node takes none from it, or `loading`
        obstacle      `node`, `sentinel` or `router`, if such a server lacks the cluster secret
        unsurveyed    the IDs of the nodes whose users the seeding waits for
        declaration   a hash of the configured users and password, to compare between nodes
        file          the same without the password
        error         why the ACL file cannot be read, or empty
        is-new        1 if CLUSTER DECLARE-USERS has not applied that declaration yet
        withheld      the declared users that a command has revoked, or whose password it has
        nopass        1 if the default user is declared with `nopass`, which is not in effect
        disputed      the users on whom the nodes disagreed at the seeding
        passwords     the number of the default user's passwords
        """
        shared, _ = self._get_parts()
        option = b" ".join(argv[2:]).lower()
        if option == b"digest":
            return shared.hash_file().encode()
        if option == b"deleted":
            return [int(self._describe_state() == b"seeded"), [*shared.users.list_deleted()]]
        if argv[2:]:
            raise ReplyError(SYNTAX_ERROR)
        users, error = shared.users, b""
        try:
            declaration = shared.read_declaration()
        except ReplyError as fault:
            declaration, error = Declaration({}), fault.text.removeprefix(b"ERR ")
        state = self._describe_state()
        draft, is_compared = UserDraft(users, shared.lines, 0), state == b"seeded" and not error
        is_unseeded = state == b"unseeded"
        unsurveyed = shared.list_unsurveyed(users.state.surveyed) if is_unseeded else []
        withheld = draft.list_withheld(declaration) if is_compared else []
        histories = users.list_histories()
        passwords = parse_line(shared.lines.get(DEFAULT, b"")).passwords
        fields: dict[bytes, Reply] = {
            b"state": state,
            b"obstacle": shared.find_obstacle().encode() if is_unseeded else b"",
            b"unsurveyed": [name.encode() for name in unsurveyed],
            b"declaration": b"" if error else declaration.fingerprint.encode(),
            b"file": b"" if error else Declaration(declaration.lines).fingerprint.encode(),
            b"error": error,
            b"is-new": int(is_compared and draft.is_new(declaration)),
            b"withheld": [user.name for user in withheld],
            b"nopass": int(is_compared and draft.withholds_nopass(declaration)),
            b"disputed": [name for name in sorted(histories) if histories[name].is_disputed],
            b"passwords": len(set(passwords) - {NOPASS}),
        }
        return Map([item for pair in fields.items() for item in pair])

    def _describe_state(self) -> bytes:
        shared, _ = self._get_parts()
        if shared.is_waiting:
            return b"loading"
        if self._mode.sharing.scope == NOTHING:
            return b"local"
        return b"seeded" if shared.users.state.is_seeded else b"unseeded"

    @GROUP.command(
        "cluster|declare-users",
        -2,
        "admin noscript loading stale no_multi",
        traits="changes_users",
        since="8.8.0",
        complexity="O(N+S) for N users and S servers",
        summary="Applies the changes of the nodes' configured users and password to the cluster. "
        "Only Sentrio has this command.",
        syntax="[RESTORE | REPLACE | OPEN]",
    )
    def declare(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the names of the users that have changed (:mod:`sentrio.catalog.user_changes`).

        RESTORE also brings back the declared users and passwords that commands have revoked. With
        REPLACE, a changed password replaces the old one. OPEN drops it if none is declared.
        """
        _, commands = self._get_parts()
        option = b" ".join(argv[2:]).lower()
        if option not in (b"", b"restore", b"replace", b"open"):
            raise ReplyError(SYNTAX_ERROR)
        return commands.declare(ctx, argv, option)

    @GROUP.command(
        "cluster|retire-passwords",
        3,
        "admin noscript loading stale no_multi",
        traits="changes_users",
        since="8.8.0",
        complexity="O(C+S) for C clients and S servers",
        summary="Revokes all of the default user's passwords but one, and disconnects the clients "
        "that have used them. Only Sentrio has this command.",
        syntax="kept-sha256",
    )
    def retire(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK once every reachable server has done so. The others follow when they can."""
        return self._get_parts()[1].retire(ctx, argv)

    @GROUP.command(
        "cluster|await-users",
        3,
        FLAGS + " no_multi",
        since="8.8.0",
        complexity="O(1)",
        summary="Waits until this node has the users of an epoch of the catalog. Used by nodes.",
        syntax="epoch:integer",
        doc_flags=("syscmd",),
    )
    def await_users(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK once this node admits no user of an earlier epoch, or TRYAGAIN after 2 s."""
        shared, _ = self._get_parts()
        epoch = integer(argv[2])
        shared.expect_epoch(epoch)
        if shared.is_waiting or self._mode.machine.catalog.epoch >= epoch:
            return OK
        if ctx.deny_blocking:
            return NOT_APPLIED
        wait = self.engine.blocking.wait(ctx, argv, APPLY_TIMEOUT_MS, NOT_APPLIED)
        wait.unblockable = False
        wait.on_end = self._forget_wait
        self._waits[wait] = epoch
        return NO_REPLY

    def _forget_wait(self, wait: Wait) -> None:
        del self._waits[wait]

    def _end_waits(self) -> None:
        for wait, epoch in list(self._waits.items()):
            if self._mode.machine.catalog.epoch >= epoch and wait in self._waits:
                self.engine.blocking.finish(wait, OK)

    @GROUP.command(
        "cluster|user-ids",
        -2,
        FLAGS,
        traits="needs_users",
        since="8.8.0",
        complexity="O(N) for N users listed",
        summary="Lists the identities of the users. Used by routers.",
        syntax="[since-version]",
        doc_flags=("syscmd",),
    )
    def list_identities(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the users' version, 1 if clients need a password, and each name and identity.

        Then follow the version that has last retired passwords, and the hashes of the default
        user's valid ones. Versions and identities are decimal strings, since they exceed 64 bits.
        The last item is 1 if only the changes since the given version are listed. A deleted user
        then has a null identity.
        """
        shared, _ = self._get_parts()
        users = self.engine.users
        if argv[2:] and not VERSION.fullmatch(b" ".join(argv[2:])):
            raise ReplyError(SYNTAX_ERROR)
        changed = shared.list_changed_since(int(argv[2])) if argv[2:] else None
        pairs: list[Reply] = []
        for name in users.list_names() if changed is None else sorted(changed):
            identity = shared.find_identity(name)
            pairs.append([name, None if identity is None else b"%d" % identity])
        retired_in = b"%d" % shared.users.find_history(DEFAULT).retired_in
        passwords: list[Reply] = [*users.default.passwords]
        return [
            b"%d" % shared.version,
            int(not users.default.is_open),
            pairs,
            retired_in,
            passwords,
            int(changed is not None),
        ]
