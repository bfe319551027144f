"""SENTINEL SET, CONFIG and DEBUG: the options that can be changed while a sentinel runs.

Behaviour and error texts follow ``sentinelSetCommand``, ``sentinelConfigCommand`` and
``sentinelSetDebugConfigParameters`` in sentinel.c of Redis 7.2.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET, SECRET
from sentrio.node.config.syntax import decode, encode
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.session import Session
from sentrio.node.protocol import pattern
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError
from sentrio.node.system.log import LEVELS
from sentrio.sentinel.commands import ADMIN, find_master
from sentrio.sentinel.config_file import (
    BAD_NOTIFICATION_SCRIPT,
    BAD_RECONFIG_SCRIPT,
    SYNONYMS,
    is_executable,
)
from sentrio.sentinel.monitor.state import Master, MonitoredCluster, MonitorOptions, is_ip
from sentrio.sentinel.monitor.translation import parse_translations

if TYPE_CHECKING:
    from sentrio.sentinel.driver import SentinelDriver

GROUP: Final = Group("sentinel")

SCRIPTS_DENIED: Final = (
    b"ERR Reconfiguration of scripts path is denied for security reasons. Check the "
    b"deny-scripts-reconfig configuration directive in your Sentinel configuration"
)
CONFIG_USAGE: Final = (
    b"ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> "
    b"[<param> <value> ...] are supported."
)
QUORUM_OF_SHARD: Final = b"ERR A shard has no quorum of its own. Set the quorum of its cluster"
HIDDEN: Final = "******"

# SENTINEL SET: numeric options, with the attribute of MonitorOptions and the smallest valid value.
NUMBERS: Final = {
    "down-after-milliseconds": ("down_after", 1),
    "failover-timeout": ("failover_timeout", 1),
    "parallel-syncs": ("parallel_syncs", 1),
    "quorum": ("quorum", 1),
    "master-reboot-down-after-period": ("reboot_down_after", 0),
}
SCRIPTS: Final = {
    "notification-script": ("notification_script", BAD_NOTIFICATION_SCRIPT),
    "client-reconfig-script": ("client_reconfig_script", BAD_RECONFIG_SCRIPT),
}
CREDENTIALS: Final = {"auth-pass": "auth_pass", "auth-user": "auth_user"}

# SENTINEL DEBUG: the periods and timeouts of `Timings`, in Redis's order.
PERIODS: Final = (
    "info-period",
    "ping-period",
    "ask-period",
    "publish-period",
    "default-down-after",
    "default-failover-timeout",
    "tilt-trigger",
    "tilt-period",
    "slave-reconf-timeout",
    "min-link-reconnect-period",
    "election-timeout",
    "script-max-runtime",
    "script-retry-delay",
)


class OptionCommands(Component):
    """SENTINEL SET, CONFIG and DEBUG."""

    def __init__(self, driver: SentinelDriver) -> None:
        super().__init__(driver.engine)
        self._driver = driver
        self._machine = driver.machine
        self._config = driver.engine.config
        # SENTINEL CONFIG: a function for each option that returns its value, in Redis's order.
        state = driver.state
        self._getters: dict[str, Callable[[], object]] = {
            "resolve-hostnames": lambda: _yes_or_no(state.resolve_hostnames),
            "announce-hostnames": lambda: _yes_or_no(state.announce_hostnames),
            "announce-ip": lambda: state.announce_ip,
            "announce-port": lambda: state.announce_port,
            "announce-for": lambda: " ".join(
                word for each in state.translations for word in each.words
            ),
            "sentinel-user": lambda: state.sentinel_user,
            "sentinel-pass": lambda: state.sentinel_pass,
            "loglevel": lambda: self._config.text("loglevel"),
        }

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    # SENTINEL SET.

    @GROUP.command(
        "sentinel|set",
        -5,
        ADMIN,
        since="2.8.4",
        complexity="O(1)",
        summary="Sets options of a master.",
        syntax="master-name data=<option value> [<option value> ...]",
    )
    def set(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Set options of a master or cluster, and return OK.

        The options of a cluster are set for all of its shards. The quorum can only be set for the
        whole cluster. After an error, the options before the invalid one remain set.
        """
        state = self._machine.state
        subject = state.clusters.get(decode(argv[2])) or find_master(state, argv[2])
        args = ArgumentCursor(argv, 3)
        end = 3  # the index in argv after the last option that was set successfully
        try:
            while args.remaining():
                self._set_one(ctx, subject, args)
                end = args.position
        finally:
            if end > 3:
                credentials = any(decode(word).lower() in CREDENTIALS for word in argv[3:end])
                if isinstance(subject, Master):
                    self._machine.changed(subject, self._driver.now(), credentials=credentials)
                else:
                    self._machine.cluster_monitor.changed(subject, credentials=credentials)
                self._driver.settle()
        return self._driver.reply_when_saved(ctx, OK)

    def _set_one(
        self, ctx: Session, subject: Master | MonitoredCluster, args: ArgumentCursor
    ) -> None:
        """Take one option with its values, and set it. Raises ReplyError."""
        targets = [subject.options]
        if isinstance(subject, MonitoredCluster):
            targets += [master.options for master in subject.masters()]
        name = decode(args.take())
        option = SYNONYMS.get(name.lower(), name.lower())
        if option == "rename-command" and args.remaining() >= 2:
            _require_secret(ctx, option)  # another command in place of AUTH could store the secret
            old, new = decode(args.take()), decode(args.take())
            if not old or not new:
                raise _bad_value("", name, "SET")
            for options in targets:
                options.renamed_commands.pop(old.upper(), None)
                if old.upper() != new.upper():
                    options.renamed_commands[old.upper()] = new
            self._emit_set(subject, f"{name} {old} {new}")
            return
        if option == "quorum" and isinstance(subject, Master) and subject.cluster is not None:
            raise ReplyError(QUORUM_OF_SHARD)
        if not args.remaining():
            raise _unknown(name, "SET")
        value = decode(args.take())
        for options in targets:
            if not self._set_value(options, option, name, value):
                raise _unknown(name, "SET")
        if option == "auth-pass":
            value = HIDDEN
        self._emit_set(subject, f"{name} {value}")

    def _emit_set(self, subject: Master | MonitoredCluster, change: str) -> None:
        address = subject.address
        place = f"{self._machine.state.announced_host(address)} {address.port}"
        text = f"master {subject.name} {place} {change}"
        self._machine.context.emit_raw_event("warning", "+set", subject, text)

    def _set_value(self, options: MonitorOptions, option: str, name: str, value: str) -> bool:
        """Set an option that has one value. Return False if there is no such option."""
        if option in NUMBERS:
            attribute, minimum = NUMBERS[option]
            number = parse_integer(encode(value))
            if number is None or number < minimum:
                raise _bad_value(value, name, "SET")
            setattr(options, attribute, number)
        elif option in SCRIPTS:
            attribute, refusal = SCRIPTS[option]
            if self._machine.state.deny_scripts_reconfig:
                raise ReplyError(SCRIPTS_DENIED)
            if value and not is_executable(value):
                raise ReplyError(f"ERR {refusal}".encode())
            setattr(options, attribute, value)
        elif option in CREDENTIALS:
            setattr(options, CREDENTIALS[option], value)
        else:
            return False
        return True

    # SENTINEL CONFIG.

    @GROUP.command(
        "sentinel|config",
        -4,
        ADMIN,
        since="6.2.0",
        complexity="O(N) for N options or patterns",
        summary="Returns or sets global options.",
        syntax="<SET <parameter value> [<parameter value> ...] | GET parameter [parameter ...]>",
        history=[("7.2.0", "Takes several options in one call.")],
    )
    def config(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map of options for GET. For SET, set all options or none, and return OK."""
        kind = argv[2].lower()
        if kind == b"get":
            return self._get_options(ctx, argv[3:])
        if kind == b"set" and len(argv) > 4:
            return self._set_options(ctx, argv)
        raise ReplyError(CONFIG_USAGE)

    def _get_options(self, ctx: Session, patterns: Sequence[bytes]) -> Reply:
        found: dict[str, Reply] = {}
        for glob in patterns:
            for name, show in self._getters.items():
                if name not in found and pattern.matches(glob, name.encode(), nocase=True):
                    found[name] = encode(str(show()))
        password = encode(self._machine.state.sentinel_pass)
        if ctx.lacks_secret(SECRET) and self.engine.users.operator.accepts(password):
            found.pop("sentinel-pass", None)
        return Map([part for name, value in found.items() for part in (name.encode(), value)])

    def _set_options(self, ctx: Session, argv: list[bytes]) -> Reply:
        wanted: dict[str, str] = {}
        args = ArgumentCursor(argv, 3)
        while args.remaining():
            name = decode(args.take())
            option = name.lower()
            if not args.remaining():
                raise ReplyError(encode(f"ERR Missing argument '{name}' value"))
            if option in wanted:
                refusal = f"ERR Duplicate argument '{name}' to SENTINEL CONFIG SET"
                raise ReplyError(encode(refusal))
            if option not in self._getters:
                raise ReplyError(encode(f"ERR Invalid argument '{name}' to SENTINEL CONFIG SET"))
            value = decode(args.take())
            if option.startswith("announce-"):
                _require_secret(ctx, option)  # other sentinels log in at the announced address
            detail = _validate(option, value)
            if detail is not None:
                refusal = f"ERR Invalid value '{value}' to SENTINEL CONFIG SET '{name}'{detail}"
                raise ReplyError(encode(refusal))
            wanted[option] = value
        if wanted.get("resolve-hostnames", "").lower() == "no":
            self._require_ips()
        for option, value in wanted.items():
            self._set_option(option, value)
        if "sentinel-user" in wanted or "sentinel-pass" in wanted:
            self._machine.credentials_changed(self._driver.now())
        self._machine.context.unsaved = True
        return self._driver.reply_when_saved(ctx, OK)

    def _require_ips(self) -> None:
        """Raise ReplyError if a master or cluster is known only by an unresolved host name.

        With such a name in it, the config file could not be loaded once resolve-hostnames is off.
        """
        state = self._machine.state
        subjects: list[Master | MonitoredCluster] = [*state.masters.values()]
        for subject in (*subjects, *state.clusters.values()):
            if not subject.address.ip and not is_ip(subject.address.host):
                raise ReplyError(
                    encode(
                        f"ERR The host name of '{subject.name}' has not been resolved, so "
                        "resolve-hostnames is needed. Remove it, or monitor it by its IP"
                    )
                )

    def _set_option(self, option: str, value: str) -> None:
        state = self._machine.state
        if option == "resolve-hostnames":
            state.resolve_hostnames = self._driver.resolver.enabled = value.lower() == "yes"
        elif option == "announce-hostnames":
            state.announce_hostnames = value.lower() == "yes"
        elif option == "announce-ip":
            state.announce_ip = value
        elif option == "announce-port":
            state.announce_port = int(value)
        elif option == "announce-for":
            state.translate(parse_translations(value))
        elif option == "sentinel-user":
            state.sentinel_user = value
        elif option == "sentinel-pass":
            state.sentinel_pass = value
        else:
            self._config.set([("loglevel", value)])

    # SENTINEL DEBUG.

    @GROUP.command(
        "sentinel|debug",
        -2,
        ADMIN,
        since="7.0.0",
        complexity="O(N) for N periods that it lists or sets",
        summary="Returns or sets the periods and timeouts of the sentinel.",
        syntax="[data=<parameter value> [<parameter value> ...]]",
    )
    def debug(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map of all settings in milliseconds, or set some of them and return OK.

        After an error, the settings before the invalid one remain set.
        """
        timings = self._machine.timings
        if len(argv) == 2:
            items: list[Reply] = []
            for name in PERIODS:
                value: int = getattr(timings, name.replace("-", "_"))
                items += (name.upper().encode(), b"%d" % value)
            return Map(items)
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            name = decode(args.take())
            if name.lower() not in PERIODS or not args.remaining():
                raise _unknown(name, "DEBUG")
            number = parse_integer(args.take())
            if number is None or number <= 0:
                raise _bad_value(decode(args.previous()), name, "DEBUG")
            setattr(timings, name.lower().replace("-", "_"), number)
        self._driver.settle()
        return OK


def _require_secret(session: Session, option: str) -> None:
    """Raise ReplyError if this sentinel has a cluster secret, and the client lacks it."""
    if session.lacks_secret(SECRET):
        raise ReplyError(NEEDS_CLUSTER_SECRET % encode(f"The option '{option}'"))


def _validate(option: str, value: str) -> str | None:
    """Return None if the value is valid, or else a suffix for the error message (possibly "")."""
    if option == "announce-for":
        try:
            parse_translations(value)
        except ValueError as error:
            return f": {error}"
        return None
    is_valid = True
    if option in ("resolve-hostnames", "announce-hostnames"):
        is_valid = value.lower() in ("yes", "no")
    elif option == "announce-port":
        number = parse_integer(encode(value))
        is_valid = number is not None and 0 <= number <= MAX_PORT
    elif option == "loglevel":
        is_valid = value.lower() in LEVELS
    return None if is_valid else ""


def _yes_or_no(value: bool) -> str:
    return "yes" if value else "no"


def _bad_value(value: str, name: str, command: str) -> ReplyError:
    return ReplyError(encode(f"ERR Invalid argument '{value}' for SENTINEL {command} '{name}'"))


def _unknown(name: str, command: str) -> ReplyError:
    text = f"ERR Unknown option or number of arguments for SENTINEL {command} '{name}'"
    return ReplyError(encode(text))
