"""The CREDENTIALS command, with which `sentrio cluster password --secret` changes the secret.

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
    RETIRE,
    SECRET,
    STAGES,
    CredentialChange,
    hash_value,
    read_changes,
    write_changes,
)
from sentrio.node.config.syntax import decode, encode
from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.disk.saver import Saver
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError
from sentrio.node.server.process import CannotStart
from sentrio.old_formats.passwords import (
    find_password_change,
    list_recorded_passwords,
    renew_passwords,
)

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")
# The directives that hold passwords for logging in to other servers, each mapped to the directive
# that holds the user name.
LOGIN_DIRECTIVES: Final = {"masterauth": "masteruser", "sync-sentinel-pass": "sync-sentinel-user"}
DEFAULT_NAMES: Final = ("", "default")


class SecretRotation(Component):
    """Applies and records changes of the cluster secret.

    This component must be installed last. By then the users are defined, and a cluster node has
    compared its configuration with the cluster-wide settings in the catalog. That comparison must
    not mistake a change made by this component for an operator's edit of the configuration.
    """

    section = "Server"  # the section of INFO that shows an unfinished change

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._server = server
        self._config = server.config
        self.path = str(Path(server.config.text("dir"), CREDENTIALS_NAME))
        self._changes: dict[str, CredentialChange] = {}
        self.saver = Saver(server.disk, self._write, self._note_error)  # repairs the file
        self._configured: set[str] = set()  # the hashes of the secrets that a restart would bring
        self._is_overridden = False  # the configuration has a later secret than the recorded change

    def has_record(self) -> bool:
        """Return whether the file at ``path`` must exist."""
        return bool(self._changes)

    def _write(self) -> Procedure[None]:
        return in_thread(write_changes, self.path, dict(self._changes), self._server.disk.files)

    def _note_error(self, error: OSError) -> None:
        self.engine.log.warning(f"Can't write {self.path}: {explain(error)}. It is tried again.")

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        return (Section(self.section, self._list_pending),)

    def _list_pending(self) -> Fields:
        """Return the INFO field that says that the old secret is still valid, if it is."""
        change = self._find_change()
        return [("pending_rotations", SECRET)] if change and change.stage != RETIRE else []

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def installed(self) -> None:
        """Apply the recorded changes to outdated configured credentials. Raises CannotStart."""
        try:
            self._changes = read_changes(self.path, self._server.disk.files)
        except (OSError, ValueError) as error:
            raise CannotStart(
                f"{self.path} cannot be read: {error}. Without it, a retired secret could be "
                "valid again. Put the current password and secret into the configuration, and "
                "delete the file."
            ) from None
        self._configured = self._hash_secrets()
        change = self._changes.get(SECRET)
        # A value that this server has never had is an edit by the operator, and takes priority. The
        # recorded change is kept, because the edit may be a mistake, and undoing the edit would put
        # the retired value back into the configuration.
        if change is None or not self._configured & change.known:
            self._is_overridden = True
        else:
            self._apply(change)
            if self._configured - self._hash_secrets():
                self._config.warn(
                    f"The configured secret has been replaced by the one in {self.path}."
                )
        if change := find_password_change(self._changes):
            default = self.engine.users.default
            passwords = renew_passwords(change, default.passwords)
            self._renew(change, ["requirepass", *self._list_login_directives()])
            if passwords:
                default.passwords = dict.fromkeys(passwords)
            self.renew_logins(change)

    def list_former_passwords(self) -> list[bytes]:
        """Return the hashes of the passwords that an earlier release has recorded."""
        return list_recorded_passwords(self._changes)

    # Hooks that routers and sentinels override.

    def authorize(self, session: Session) -> None:
        """Raise ReplyError unless the client may use CREDENTIALS.

        On a data node this does nothing, because the check is made before the handler runs.
        """

    def shows_values(self) -> bool:
        """Return whether CREDENTIALS may reveal secrets and their hashes.

        On a data node it may, because CONFIG GET reveals them to the same clients anyway.
        """
        return True

    def renew_logins(self, change: CredentialChange) -> None:
        """Apply a change to the passwords for other servers that are not kept in directives.

        The directives have already been updated when this is called.
        """

    # Reading and changing the secret.

    def _list_login_directives(self) -> list[str]:
        text = self._config.text
        return [name for name, user in LOGIN_DIRECTIVES.items() if text(user) in DEFAULT_NAMES]

    def _list_secrets(self) -> list[str]:
        """Return the secrets that this server accepts, with the one that it presents first."""
        secret, previous = map(self._config.text, ("cluster-secret", "cluster-previous-secret"))
        return list(filter(None, (secret, previous))) if secret else []

    def _hash_secrets(self) -> set[str]:
        return set(map(hash_value, self._list_secrets()))

    def _find_change(self) -> CredentialChange | None:
        """Return the recorded change, or None if an edit or a command has set another secret."""
        change = None if self._is_overridden else self._changes.get(SECRET)
        secrets = self._hash_secrets()
        return change if change and (hash_value(change.new) in secrets or not secrets) else None

    def get_change(self) -> CredentialChange:
        """Return the last recorded change of the secret. Raises KeyError."""
        return self._changes[SECRET]

    def adopt(self, change: CredentialChange) -> None:
        """Put a change into force that is already in the file."""
        self._changes[SECRET] = change
        self._is_overridden = False
        self._apply(change)

    def _begin(self, new: str) -> CredentialChange:
        """Return the first stage of a change. Raises ReplyError."""
        for user in self.engine.users.sorted():
            if hash_value(new).encode() in user.passwords:
                raise ReplyError(refusals.PASSWORD_IS_SECRET % user.name)
        current, last = self._hash_secrets(), self._changes.get(SECRET)
        former = self._configured | (last.known if last else set())
        old = next(iter(self._list_secrets()), new)
        return CredentialChange(
            ADD, old, new, sorted(current), sorted(former - current - {hash_value(new)}), []
        )

    def _renew(self, change: CredentialChange, names: list[str], **others: str) -> None:
        """Set these directives to their values at the change's stage, and ``others`` as given."""
        config = self._config
        values = {name: change.renew(config.text(name)) for name in names} | others
        config.set([(name, value) for name, value in values.items() if value != config.text(name)])

    def _apply(self, change: CredentialChange) -> None:
        config = self._config
        # The password and the secret may have had the same value. A directive such as `masterauth`
        # that equals `requirepass` then stays the password.
        logins = self._list_login_directives()
        names = [name for name in logins if config.text(name) != config.text("requirepass")]
        previous = config.text("cluster-previous-secret")
        if hash_value(change.renew(config.text("cluster-secret"))) in change.known:
            if not previous or hash_value(previous) in change.known:
                second = change.new if change.stage == ADD else change.old
                previous = "" if change.stage == RETIRE else second
        self._renew(change, [*names, "cluster-secret"], **{"cluster-previous-secret": previous})
        self.renew_logins(change)

    @GROUP.command(
        "credentials",
        -2,
        "admin noscript loading stale no_multi",
        traits="local",
        since="7.4.0",
        complexity="O(1)",
        summary="Reports or advances a change of this server's cluster secret. Only Sentrio has "
        "this command.",
        syntax="SECRET [<ADD | USE | RETIRE | CHECK> value]",
    )
    def credentials(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Advance a change of the secret to the given stage, or report the last change.

        In stage ADD the server accepts both the old and the new secret, in USE it also logs in to
        others with the new one, and in RETIRE it accepts only the new one, and disconnects whoever
        has logged in with another.

        The report has the stage, the new value and the hashes of all known values. Sentinels and
        routers report only the stage, since a weak secret can be recovered from its hash. CHECK
        returns whether its argument is the new value of the last change.
        """
        words = [decode(word) for word in argv]
        self.authorize(ctx)
        if words[1].lower() != SECRET or len(words) not in (2, 4):
            raise ReplyError(SYNTAX_ERROR)
        change = self._find_change()
        if len(words) == 2:
            last = self._changes.get(SECRET)
            hashes = self._hash_secrets() | self._configured | (last.known if last else set())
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
            change = self._begin(new)
        # Never go back to an earlier stage, or a delayed request would revive the old value.
        change = replace(change, stage=max(stage, change.stage, key=STAGES.index))
        if stage == RETIRE:  # CONFIG SET may have set another secret since the change began
            change.replaced = sorted({*change.replaced, *self._hash_secrets()})
            # Keep the retired value off the disk, because other systems may still accept it.
            change.old = ""
        try:
            with self._server.disk.blocking():  # a change takes effect only once it is recorded
                self.saver.queue.drain()
                write_changes(self.path, self._changes | {SECRET: change}, self._server.disk.files)
        except OSError as error:
            details = encode(self.path), encode(explain(error))
            raise ReplyError(refusals.CREDENTIALS_NOT_SAVED % details) from None
        if stage == RETIRE and ctx.info.secret:
            ctx.info.secret = hash_value(new).encode()  # the caller knows it, and stays connected
        self.adopt(change)
        self.engine.log.notice(f"The change of the secret has reached the stage {change.stage}.")
        return OK
