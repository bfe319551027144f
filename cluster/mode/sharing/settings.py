"""Brings the directives, users and scripts that were set through a router to every node.

A change that a router's client makes becomes an entry of the shared table, so it also reaches nodes
that are down, restart or join later. A change made directly at a node stays there, as in Redis, and
no older entry overwrites it. The table is in memory only: when all nodes restart at once, it is
lost like the unsaved settings of one server.

ACL SETUSER is relative to the user's current rules, so it must run once. The router sends it to one
node, which publishes the resulting user, and replies when the others have acknowledged that. The
same holds for ACL DELUSER, SCRIPT FLUSH and a new `requirepass`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.shared_table import (
    DIRECTIVE,
    EVAL_SCRIPT,
    LOADED_SCRIPT,
    SCRIPT_FLUSH,
    USER,
    SharedEntry,
    make_watermark,
)
from sentrio.cluster.mode.commands.family import ClusterFamily
from sentrio.cluster.mode.sharing.baseline import Baseline, Key
from sentrio.cluster.mode.sharing.scope import CONFIRMED, NODE_DIRECTIVES, runs_at_one_node
from sentrio.cluster.mode.sharing.trust import Trust
from sentrio.node.acl.users import DEFAULT, UsersFileError
from sentrio.node.config import LoadingError, SetError
from sentrio.node.config.syntax import decode
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import LOADING, Command, Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_ACL
from sentrio.node.engine.information import Fields, Section
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.mode.component import ClusterMode
    from sentrio.node.composition import NodeComponents
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

GROUP: Final = Group("cluster")

# Returns the entries for a request that has succeeded, from its arguments and its reply.
Recorder = Callable[[list[bytes], Reply], list[SharedEntry]]

# How long a reply waits for nodes that are connected, but do not acknowledge.
ACKNOWLEDGEMENT_TIMEOUT_MS: Final = 1000
MAX_VERSIONS: Final = 50_000  # beyond this, those of deleted users are dropped
CATCHING_UP: Final = Error(b"LOADING Redis is loading the dataset: the cluster's users come first")
REQUIREPASS: Final = DIRECTIVE, b"requirepass"
DEFAULT_USER: Final = USER, DEFAULT
KIND_NAMES: Final = {
    DIRECTIVE: b"directive",
    USER: b"user",
    LOADED_SCRIPT: b"script",
    EVAL_SCRIPT: b"script",
}


class SharedSettings(Component):
    """Records the changes of this node's clients, and applies those of other nodes."""

    def __init__(self, server: Server, cluster: ClusterMode, node: NodeComponents) -> None:
        super().__init__(server.engine)
        self._server = server
        self._cluster = cluster
        self._access = node.access
        self._scripts = node.scripts
        self._exchange = cluster.machine.anti_entropy
        self._table = self._exchange.table
        self._trust = self._exchange.policy = Trust(server.engine, cluster.bus)
        # The version of each setting that is in effect here, whether shared or set directly.
        self._versions: dict[Key, int] = {}
        self._pending: dict[Key, SharedEntry] = {}  # received, and not applied yet
        # By the version of a push: the client that waits, and the nodes that have yet to answer.
        self._unconfirmed: dict[int, tuple[Wait, set[str]]] = {}
        self._has_caught_up = False
        self._has_warned = False
        self._refusing_until_ns = 0
        self._exchange.on_entries.append(self._receive)
        self._exchange.on_acknowledgement.append(self._acknowledge)
        self._exchange.on_caught_up.append(self._note_caught_up)
        self._scripts.on_new_script.append(self._record_eval)
        server.shutdown_hooks.append(lambda _: self._baseline.save())

    def installed(self) -> None:
        recorders: dict[bytes, Recorder] = {
            b"config|set": self._record_directives,
            b"config|rewrite": self._record_rewrite,
            b"acl|setuser": lambda argv, _: self._record_users(argv[2:3]),
            b"acl|deluser": lambda argv, _: self._record_users(argv[2:]),
            b"acl|load": self._record_acl_load,
            b"acl|save": self._record_acl_save,
            b"script|load": self._record_script_load,
            b"script|flush": self._record_script_flush,
        }
        for command in self.engine.table.walk():
            if command.name in recorders:
                command.handler = partial(
                    self._execute, command, command.handler, recorders[command.name]
                )
        self._baseline = Baseline(self._server, self._cluster.state.myself.name)
        self._versions = self._baseline.load(self._next_version)
        has_users = any(key[0] == USER or key == REQUIREPASS for key in self._versions)
        if has_users and self._cluster.state.others() and self._trust.can_share:
            timeout_ns = self.engine.config.integer("cluster-node-timeout") * 1_000_000
            self._refusing_until_ns = self.engine.clock.monotonic_ns() + timeout_ns
            self.engine.guards.add(STAGE_ACL, self._refuse_outdated)

    def sections(self) -> Sequence[Section]:
        return (Section("Cluster", self._collect),)

    def _collect(self) -> Fields:
        table = self._table
        if not table.digest:
            return []
        return [("cluster_shared_bytes", table.size), ("cluster_shared_evicted", table.evicted)]

    def tick(self, now_ns: int) -> None:
        self._apply_pending()
        self._baseline.save()
        if self._table.digest and not self._has_warned and not self._trust.can_share:
            self._has_warned = True
            self.engine.log.warning(
                "This node shares no settings, users, scripts and routers with the others, because "
                "it has a password and its cluster bus is open. Give all nodes the same "
                "cluster-secret."
            )
        if 0 < self._refusing_until_ns < now_ns:
            self.engine.log.warning("No other node answers. Serving with the configured users.")
            self._stop_refusing()

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def _next_version(self) -> int:
        return self._table.next_version(int(self.engine.clock.wall() * 1_000_000))

    # Changes at this node.

    def _execute(
        self,
        command: Command,
        handler: Callable[[Session, list[bytes]], Reply],
        record: Recorder,
        ctx: Session,
        argv: list[bytes],
    ) -> Reply:
        """Run a command's own handler, and publish the change if a router has brought it."""
        is_passed_on = ctx.is_proxy and runs_at_one_node(command, argv)
        if is_passed_on and self._cluster.state.others() and not self._trust.can_share:
            raise ReplyError(refusals.CANNOT_SHARE_SETTING)
        is_confirmed = is_passed_on and not (ctx.deny_blocking or ctx.in_exec)
        with self._trust.retain():
            reply = handler(ctx, argv)
            entries = record(argv, reply)
            for entry in entries:
                if entry.kind in (DIRECTIVE, USER):
                    self._note_applied(entry)
            if not entries or not ctx.is_proxy:
                return reply
            peers = self._exchange.publish(entries, is_confirmed)
        for entry in entries:
            self._remember(entry)
        if not is_confirmed or not peers:
            return reply
        version = entries[-1].version
        wait = self.engine.blocking.wait(ctx, argv, ACKNOWLEDGEMENT_TIMEOUT_MS, reply)
        wait.unblockable = False
        wait.on_end = partial(self._forget_wait, version)
        self._unconfirmed[version] = wait, peers
        return NO_REPLY

    def _acknowledge(self, node_name: str, version: int) -> None:
        if version in self._unconfirmed:
            wait, peers = self._unconfirmed[version]
            peers.discard(node_name)
            if not peers:
                self.engine.blocking.finish(wait, wait.timeout_reply)

    def _forget_wait(self, version: int, wait: Wait) -> None:
        del self._unconfirmed[version]

    def _make(self, kind: int, name: bytes, value: bytes) -> SharedEntry:
        return SharedEntry(kind, name, self._next_version(), value)

    def _record_directives(self, argv: list[bytes], reply: Reply) -> list[SharedEntry]:
        config = self.engine.config
        found = [config.find(decode(name)) for name in argv[2::2]]
        return [
            self._make(DIRECTIVE, directive.name.encode(), config.formatted(directive.name))
            for directive in found
            if directive is not None and not directive.name.startswith(NODE_DIRECTIVES)
        ]

    def _record_users(self, names: Sequence[bytes]) -> list[SharedEntry]:
        users = self.engine.users.named
        return [
            self._make(USER, name, users[name].describe() if name in users else b"")
            for name in names
        ]

    def _record_rewrite(self, argv: list[bytes], reply: Reply) -> list[SharedEntry]:
        self._baseline.note_saved(DIRECTIVE)
        if not self.engine.config.text("aclfile"):
            self._baseline.note_saved(USER)
        self._baseline.save()
        return []

    def _record_acl_save(self, argv: list[bytes], reply: Reply) -> list[SharedEntry]:
        self._baseline.note_saved(USER)
        self._baseline.save()
        return []

    def _record_acl_load(self, argv: list[bytes], reply: Reply) -> list[SharedEntry]:
        """Let each node's own file decide again."""
        self._record_acl_save(argv, reply)
        return [make_watermark(USER, self._next_version())]

    def _record_script_load(self, argv: list[bytes], reply: Reply) -> list[SharedEntry]:
        assert isinstance(reply, bytes)
        is_known = self._table.find(LOADED_SCRIPT, reply) is not None
        return [] if is_known else [self._make(LOADED_SCRIPT, reply, argv[2])]

    def _record_script_flush(self, argv: list[bytes], reply: Reply) -> list[SharedEntry]:
        flush = self._make(SCRIPT_FLUSH, b"", b"")
        return [*(make_watermark(k, flush.version) for k in (LOADED_SCRIPT, EVAL_SCRIPT)), flush]

    def _record_eval(self, session: Session, digest: bytes, text: bytes) -> None:
        """Share a script of EVAL, since EVALSHA may follow with keys of another node."""
        if session.is_proxy:
            self._exchange.publish([self._make(EVAL_SCRIPT, digest, text)])

    def _remember(self, entry: SharedEntry) -> None:
        if entry.kind in (DIRECTIVE, USER):
            self._baseline.add((entry.kind, entry.name))

    def _note_applied(self, entry: SharedEntry) -> None:
        users = self.engine.users.named
        if len(self._versions) > MAX_VERSIONS + len(users):
            self._versions = {
                (kind, name): version
                for (kind, name), version in self._versions.items()
                if kind != USER or name in users
            }
        self._versions[entry.kind, entry.name] = entry.version

    # Changes at other nodes.

    def _receive(self, entries: list[SharedEntry]) -> None:
        for entry in entries:
            if entry.kind in KIND_NAMES or entry.kind == SCRIPT_FLUSH:
                self._remember(entry)
                self._pending[entry.kind, entry.name] = entry
        self._apply_pending()

    def _apply_pending(self) -> None:
        """Apply the received entries in the order in which they were made."""
        if not self._pending or self.engine.suspension.defer_if_active(self._apply_pending):
            return
        pending, self._pending = self._pending, {}
        entries = [
            entry
            for key, entry in pending.items()
            if entry.version > self._versions.get(key, 0) and self._table.find(*key) is entry
        ]
        entries.sort(key=lambda entry: entry.version)
        # A directive may depend on one that follows it in the same CONFIG SET.
        for entry in [entry for entry in entries if self._apply(entry)]:
            if fault := self._apply(entry):
                what = f"{KIND_NAMES[entry.kind].decode()} '{decode(entry.name)}'"
                self.engine.log.warning(
                    f"Cannot adopt the {what}, which was set through a router: {fault}. Set it at "
                    "this node's own port."
                )

    def _apply(self, entry: SharedEntry) -> str:
        """Apply an entry. Return why that has failed, or nothing."""
        try:
            if entry.kind == DIRECTIVE:
                self._apply_directive(entry)
            elif entry.kind == USER:
                self._apply_user(entry)
            elif entry.kind == SCRIPT_FLUSH:
                self._scripts.clear()
                for newer in self._table.select(LOADED_SCRIPT, EVAL_SCRIPT):
                    self._apply(newer)
            else:
                self._scripts.add(entry.value, is_evictable=entry.kind == EVAL_SCRIPT)
        except LoadingError:
            self._pending[entry.kind, entry.name] = entry
        except (SetError, UsersFileError, ReplyError) as error:
            return str(error)
        return ""

    def _apply_directive(self, entry: SharedEntry) -> None:
        name = decode(entry.name)
        config = self.engine.config
        if name.startswith(NODE_DIRECTIVES):
            return
        default = self.engine.users.default
        before = default.copy()
        is_password = (entry.kind, entry.name) == REQUIREPASS
        if is_password or config.find(name) is None or config.formatted(name) != entry.value:
            config.set([(name, decode(entry.value))], local=False, loading=self._server.loading)
        self._note_applied(entry)
        if is_password and self._versions.get(DEFAULT_USER, 0) > entry.version:
            self._access.put([before])
        elif is_password:
            self._revoke_logins(before.describe(), DEFAULT)

    def _apply_user(self, entry: SharedEntry) -> None:
        users = self.engine.users
        known = users.find(entry.name)
        before = b"" if known is None else known.describe()
        if entry.value:
            user = users.read(entry.value, b"the shared table")[0]
            if user.name == DEFAULT and self._versions.get(REQUIREPASS, 0) > entry.version:
                user.set_password(self.engine.config.raw_bytes("requirepass"))
            self._access.put([user])
            self._revoke_logins(before, user.name)
        elif known is not None and known is not users.default:
            self._access.remove(known)
        self._note_applied(entry)

    # Outdated users after a start.

    def _revoke_logins(self, before: bytes, name: bytes) -> None:
        """Disconnect the clients that have logged in by rules that were outdated at the start."""
        user = self.engine.users.named[name]
        if self._has_caught_up or user.describe() == before:
            return
        for session in list(self.engine.sessions.values()):
            if session.user is user and not session.is_replaying and session.close is not None:
                session.close()

    def _refuse_outdated(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Refuse access to data, and changes of users, until the current users are known."""
        if session.is_replaying or (command.flags & LOADING and command.name not in CONFIRMED):
            return None
        return CATCHING_UP

    def _note_caught_up(self) -> None:
        if not self._has_caught_up:
            self._has_caught_up = True
            self._stop_refusing()
            if self._table.digest:  # otherwise the other node may just have started, too
                self._baseline.retain({(each.kind, each.name) for each in self._table.select()})

    def _stop_refusing(self) -> None:
        self._refusing_until_ns = 0
        self.engine.guards.remove(self._refuse_outdated)


class SettingsCommand(ClusterFamily):
    """CLUSTER SETTINGS."""

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|settings",
        -2,
        "admin noscript loading stale",
        since="7.4.0",
        complexity="O(N) where N is the number of shared settings",
        summary="Lists or forgets what was set through routers. Only Sentrio has this command.",
        syntax="[FORGET]",
    )
    def settings(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the kind, name and Unix milliseconds of each setting, oldest first.

        After FORGET they stay in effect, but nodes that restart or join no longer get them.
        """
        exchange = self._mode.machine.anti_entropy
        entries = sorted(exchange.table.select(*KIND_NAMES), key=lambda entry: entry.version)
        if len(argv) == 2:
            return [[KIND_NAMES[entry.kind], entry.name, entry.time_ms] for entry in entries]
        if len(argv) > 3 or argv[2].lower() != b"forget":
            raise ReplyError(SYNTAX_ERROR)
        latest = {entry.kind: entry.version for entry in entries}
        exchange.publish([make_watermark(kind, version) for kind, version in latest.items()])
        return OK
