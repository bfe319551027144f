"""The CREDENTIALS command, with which `sentrio cluster password` changes a server's credentials.

Nodes, sentinels and routers all have the command. :mod:`sentrio.node.config.credentials` explains
the stages of a change, and the file that preserves a change across a restart.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from sentrio.node.config.credentials import (
    ADD,
    CREDENTIALS_NAME,
    PASSWORD,
    RETIRE,
    SECRET,
    STAGES,
    CredentialChange,
    hash_value,
    read_changes,
    write_changes,
)
from sentrio.node.config.syntax import decode, encode
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.redaction import REDACTED
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError
from sentrio.node.server.process import CannotStart
from sentrio.node.system.files import explain

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")
# The directives that hold passwords for logging in to other servers, each mapped to the directive
# that holds the user name.
LOGIN_DIRECTIVES: Final = {"masterauth": "masteruser", "sync-sentinel-pass": "sync-sentinel-user"}
DEFAULT_NAMES: Final = ("", "default")
SECRET_DIRECTIVES: Final = ("cluster-secret", "cluster-previous-secret")


class CredentialRotation(Component):
    """Applies and records changes of the default user's password and of the cluster secret.

    This component must be installed last. By then the users are defined, and a cluster node has
    compared its configuration with the cluster-wide settings in the catalog. That comparison must
    not mistake a change made by this component for an operator's edit of the configuration.
    """

    section = "Server"  # the section of INFO that shows unfinished changes

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._server = server
        self._config = server.config
        self.path = str(Path(server.config.text("dir"), CREDENTIALS_NAME))
        self._changes: dict[str, CredentialChange] = {}
        # For each kind of credential, the hashes of the configured values, which a restart would
        # bring back.
        self._configured: dict[str, set[str]] = {}
        # The kinds of credentials whose recorded change is not in force, because the configuration
        # overrides it.
        self._overridden: set[str] = set()

    def has_record(self) -> bool:
        """Return whether the file at ``path`` must exist."""
        return bool(self._changes)

    def save(self) -> None:
        """Rewrite the file that records the changes of credentials. Raises OSError."""
        write_changes(self.path, self._changes, self._server.files)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        return (Section(self.section, self._list_pending),)

    def _list_pending(self) -> Fields:
        """Return the INFO field that names the credentials whose old value is still valid."""
        changes = {kind: self._find_change(kind) for kind in (PASSWORD, SECRET)}
        kinds = [kind for kind, change in changes.items() if change and change.stage != RETIRE]
        return [("pending_rotations", ",".join(kinds))] if kinds else []

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def installed(self) -> None:
        """Apply the recorded changes to outdated configured credentials. Raises CannotStart."""
        try:
            self._changes = read_changes(self.path, self._server.files)
        except (OSError, ValueError) as error:
            raise CannotStart(
                f"{self.path} cannot be read: {error}. Without it, a retired password could be "
                "valid again. Put the current password and secret into the configuration, and "
                "delete the file."
            ) from None
        self._configured = {kind: self._hash_values(kind) for kind in (SECRET, PASSWORD)}
        for kind, configured in self._configured.items():
            change = self._changes.get(kind)
            # A value that this server has never had is an edit by the operator, and takes priority.
            # The recorded change is kept, because the edit may be a mistake, and undoing the edit
            # would put the retired value back into the configuration.
            if change is None or not configured & change.known:
                self._overridden.add(kind)
            else:
                self._apply(kind, change)
                if configured - self._hash_values(kind):
                    self._config.warn(
                        f"The configured {kind} has been replaced by the one in {self.path}."
                    )

    # Hooks that routers and sentinels override.

    def authorize(self, session: Session) -> None:
        """Raise ReplyError unless the client may use CREDENTIALS.

        On a data node this does nothing, because the check is made before the handler runs.
        """

    def shows_values(self) -> bool:
        """Return whether CREDENTIALS may reveal credentials and their hashes.

        On a data node it may, because CONFIG GET and ACL reveal them there anyway.
        """
        return True

    def has_own_password(self) -> bool:
        """Return whether `requirepass` is a router's own password, not that of the data nodes."""
        return False

    def list_logins(self) -> list[str]:
        """Return the passwords with which this server logs in to others as the default user."""
        return [self._config.text(name) for name in self._list_login_directives()]

    def renew_logins(self, kind: str, change: CredentialChange) -> None:
        """Apply a change to the passwords for other servers that are not kept in directives.

        The directives have already been updated when this is called.
        """

    # Reading and changing the credentials.

    def _list_login_directives(self) -> list[str]:
        text = self._config.text
        return [name for name, user in LOGIN_DIRECTIVES.items() if text(user) in DEFAULT_NAMES]

    def _hash_passwords(self) -> set[str]:
        if self.has_own_password():
            return set()
        return {digest.decode() for digest in self.engine.users.default.passwords}

    def _list_values(self, kind: str) -> list[str]:
        """Return this server's plain-text credentials of one kind, with the main value first."""
        secrets = [self._config.text(name) for name in SECRET_DIRECTIVES]
        if kind == SECRET:
            return list(filter(None, secrets)) if secrets[0] else []
        own = [self._config.text("requirepass")] if self._hash_passwords() else []
        logins = [each for each in self.list_logins() if each not in secrets]
        return list(filter(None, [*own, *logins]))

    def _hash_values(self, kind: str) -> set[str]:
        hashes = set(map(hash_value, self._list_values(kind)))
        return hashes | self._hash_passwords() if kind == PASSWORD else hashes

    def _find_change(self, kind: str) -> CredentialChange | None:
        """Return the recorded change of a credential, or None if there is none in force.

        A change is no longer in force once a configuration edit or a command has set another value.
        """
        change = None if kind in self._overridden else self._changes.get(kind)
        if change is None or (kind == PASSWORD and not self._hash_passwords()):
            return change
        values = self._hash_passwords() if kind == PASSWORD else self._hash_values(kind)
        return change if hash_value(change.new) in values or not values else None

    def get_change(self, kind: str) -> CredentialChange:
        """Return the last recorded change of a credential. Raises KeyError."""
        return self._changes[kind]

    def adopt(self, kind: str, change: CredentialChange) -> None:
        """Put a change into force that is already in the file."""
        self._changes[kind] = change
        self._overridden.discard(kind)
        self._apply(kind, change)

    def _begin(self, kind: str, new: str) -> CredentialChange:
        current = self._hash_values(kind)
        last = self._changes.get(kind)
        former = self._configured[kind] | (last.known if last else set())
        return CredentialChange(
            ADD,
            next(iter(self._list_values(kind)), new),
            new,
            replaced=sorted(current),
            retired=sorted(former - current - {hash_value(new)}),
            accepted=sorted(self._hash_passwords()) if kind == PASSWORD else [],
        )

    def _apply(self, kind: str, change: CredentialChange) -> None:
        config, default = self._config, self.engine.users.default
        names = self._list_login_directives()
        if kind == SECRET:
            # The password and the cluster secret may have had the same value. A directive such as
            # `masterauth` that equals `requirepass` then follows the password, not the secret.
            names = [name for name in names if config.text(name) != config.text("requirepass")]
            names.append("cluster-secret")
        passwords = self._hash_passwords() if kind == PASSWORD else set()
        if passwords & change.known:
            names.append("requirepass")
        values = {name: change.renew(config.text(name)) for name in names}
        previous = config.text("cluster-previous-secret")
        if kind == SECRET and hash_value(values["cluster-secret"]) in change.known:
            if not previous or hash_value(previous) in change.known:
                second = change.new if change.stage == ADD else change.old
                values["cluster-previous-secret"] = "" if change.stage == RETIRE else second
        config.set([(name, value) for name, value in values.items() if value != config.text(name)])
        if passwords & change.known:
            kept = [] if change.stage == RETIRE else change.accepted
            wanted = [*kept, hash_value(change.new), *sorted(passwords - change.known)]
            default.passwords = dict.fromkeys(digest.encode() for digest in wanted)
        self.renew_logins(kind, change)

    @GROUP.command(
        "credentials",
        -2,
        "admin noscript loading stale no_multi",
        traits="local",
        since="7.4.0",
        complexity="O(1)",
        summary="Reports or advances a change of this server's password or cluster secret. "
        "Only Sentrio has this command.",
        syntax="<PASSWORD | SECRET> [<ADD | USE | RETIRE | CHECK> value]",
    )
    def credentials(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Advance a change of credentials to the given stage, or report the last change.

        In stage ADD the server accepts both the old and the new password or secret, in USE it also
        logs in to others with the new one, and in RETIRE it accepts only the new one.

        The report has the stage, the new value and the hashes of all known values. Sentinels and
        routers report only the stage, since a weak password can be recovered from its hash. CHECK
        returns whether its argument is the new value of the last change.
        """
        words = [decode(word) for word in argv]
        argv[2:] = [REDACTED] * len(argv[2:])
        self.authorize(ctx)
        kind = words[1].lower()
        if kind not in (PASSWORD, SECRET) or len(words) not in (2, 4):
            raise ReplyError(SYNTAX_ERROR)
        change = self._find_change(kind)
        if len(words) == 2:
            last = self._changes.get(kind)
            hashes = self._hash_values(kind) | self._configured[kind]
            hashes |= last.known if last else set()
            is_shown = self.shows_values()
            return Map(
                [
                    *(b"stage", encode(change.stage if change else "")),
                    *(b"value", encode(change.new if change and is_shown else "")),
                    *(b"hashes", [digest.encode() for digest in sorted(hashes) if is_shown]),
                ]
            )
        stage, new = words[2].lower(), words[3]
        if stage == "check":
            return int(change is not None and hmac.compare_digest(encode(change.new), encode(new)))
        if stage not in STAGES or not new:
            raise ReplyError(SYNTAX_ERROR)
        if change is None or change.new != new:
            change = self._begin(kind, new)
        # Never go back to an earlier stage, or a delayed request would revive the old value.
        change = replace(change, stage=max(stage, change.stage, key=STAGES.index))
        if stage == RETIRE:  # ACL SETUSER may have added passwords since the change began
            change.replaced = sorted({*change.replaced, *self._hash_values(kind)})
            # Keep the retired value off the disk, because other systems may still accept it.
            change.old = ""
        try:
            write_changes(self.path, self._changes | {kind: change}, self._server.files)
        except OSError as error:
            details = encode(self.path), encode(explain(error))
            raise ReplyError(refusals.CREDENTIALS_NOT_SAVED % details) from None
        self.adopt(kind, change)
        self.engine.log.notice(f"The change of the {kind} has reached the stage {change.stage}.")
        return OK
