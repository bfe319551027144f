"""The sentinel's config file: its ``sentinel`` statements, read at start and kept up to date.

Both the operator and the sentinel write this file. Reading does not depend on the order of lines:
as in Redis, global options come first, then the masters, then the statements about each master.

The sentinel saves its state in the same file: its ID, epochs, replicas and the other sentinels. It
keeps comments, the order of lines, and lines that it does not know. A changed statement replaces
the old one in its place, and new ones are added at the end. Redis's sentinels can continue with a
file that this module has written, and the other way round. Checksums protect the saved state
(:mod:`.checksums`).

(``sentinelHandleConfiguration`` and ``rewriteConfigSentinelOption`` in sentinel.c of Redis 7.2.)
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from sentrio.catalog.acceptor import CatalogAcceptor
from sentrio.node.config.rewriting import Line, describe_directives, describe_statements, merge
from sentrio.node.config.secrets import adds_secret
from sentrio.node.config.settings import DEPRECATED, STATEMENTS, ConfigFileError
from sentrio.node.config.syntax import decode, encode, parse_lenient_integer
from sentrio.node.consensus import codec
from sentrio.node.consensus.votes import Vote
from sentrio.node.disk.files import SYSTEM_FILES, Files
from sentrio.node.disk.replacement import read_file, replace_file
from sentrio.node.protocol.folder_format import SENTINEL_FORMAT, NewerFormat, find_version
from sentrio.node.protocol.lines import SAVE_AS_UTF8, split_lines
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.words import quote_if_needed, split_words
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.node.scrub.small_files import describe_error, read_from_disk
from sentrio.node.system.log import once_per_text
from sentrio.node.system.privacy import FILE_MODE
from sentrio.old_formats.sentinel import KNOWN_CLUSTER_NODE, infer_catalog
from sentrio.sentinel.checksums import LineSums, add_checksums, find_damage, remove_checksums
from sentrio.sentinel.monitor.hello import MAX_EPOCH
from sentrio.sentinel.monitor.shards import locate_shards
from sentrio.sentinel.monitor.state import (
    DEFAULT_DOWN_AFTER_MS,
    DEFAULT_FAILOVER_TIMEOUT_MS,
    DEFAULT_PARALLEL_SYNCS,
    RUN_ID_LENGTH,
    SEPARATOR,
    InstanceAddress,
    Master,
    MonitoredCluster,
    MonitorOptions,
    SentinelState,
)
from sentrio.sentinel.monitor.translation import parse_translation

if TYPE_CHECKING:
    from sentrio.node.config import Config, Statement

UNRECOGNIZED: Final = "Unrecognized sentinel configuration statement."
NO_SUCH_MASTER: Final = "No such master with specified name."
CANNOT_RESOLVE: Final = "Can't resolve instance hostname."
BAD_PORT: Final = "Invalid port number."
BAD_NOTIFICATION_SCRIPT: Final = "Notification script seems non existing or non executable"
BAD_RECONFIG_SCRIPT: Final = "Client reconfiguration script seems non existing or non executable"
DISCARDED: Final = (
    "The sentinel discards that state. Without its votes it has a new identity, and counts only "
    "after a majority of the other sentinels has admitted it."
)

# The phases in which statements are applied.
GLOBAL: Final = 0
MASTERS: Final = 1
CLUSTERS: Final = 2
DETAILS: Final = 3

Resolve = Callable[[str], str]
"""Returns the IP of a host, or "" if it cannot be resolved."""

Step = tuple["Statement", Callable[[Sequence[str]], None]]
"""A statement, and the method that applies its arguments."""

# Aliases of statements and options: Redis's old name and Valkey's name.
SYNONYMS: Final = {
    "known-slave": "known-replica",
    "primary-reboot-down-after-period": "master-reboot-down-after-period",
}

# GLOBALS are the statements about the sentinel itself. PER_MASTER are the statements whose first
# argument names a master.
GLOBALS: Final = frozenset(
    (
        *("myid", "current-epoch", "announce-ip", "announce-port", "sentinel-user"),
        *("sentinel-pass", "deny-scripts-reconfig", "resolve-hostnames", "announce-hostnames"),
        *("announce-for", "sync-voter"),
    )
)
PER_MASTER: Final = frozenset(
    (
        *("monitor", "down-after-milliseconds", "failover-timeout", "parallel-syncs"),
        *("notification-script", "client-reconfig-script", "auth-pass", "auth-user"),
        *("master-reboot-down-after-period", "config-epoch", "leader-epoch"),
        *("known-replica", "known-sentinel", "rename-command"),
        *("monitor-cluster", "known-catalog", KNOWN_CLUSTER_NODE, "sync-vote", "sync-catalog"),
    )
)


def is_executable(path: str) -> bool:
    """Return whether ``path`` is a file that can be executed."""
    return os.access(path, os.X_OK) and Path(path).is_file()


# Reading.


def read_config(config: Config, files: Files = SYSTEM_FILES) -> None:
    """Read ``config.file``, skipping its damaged parts. Raises ConfigFileError.

    A damaged file is not changed here. When the sentinel first saves its state, it keeps a copy of
    the damaged file and then replaces the file.
    """
    try:
        # Trailing zero bytes count as an interrupted write and are dropped. If that leaves nothing,
        # read the raw content, so that a file of only zeros is detected as damaged.
        content = read_file(config.file, files) or files.read_all(config.file)
    except OSError:
        content = b""  # `config.read_file` below reports the error
    try:
        SENTINEL_FORMAT.check(find_version(content), config.file)
    except NewerFormat as error:
        raise ConfigFileError(str(error)) from None
    if find_damage(content) is None:
        config.read_file(config.file, files)
    else:
        config.read_text(_salvage(config, content), config.file)


def _salvage(config: Config, content: bytes) -> bytes:
    """Return a config file's content with the untrusted lines blanked, keeping the line numbers.

    Raises ConfigFileError if directives that restrict access may have been lost.
    """
    damage = find_damage(content)
    if damage is None:
        return content
    if damage.lost:
        encoding = f" If you have edited it, {SAVE_AS_UTF8}" if b"\0" in content else ""
        raise ConfigFileError(
            f"The file is damaged: it has {damage.fault}, and may have lost its lines with "
            f"{', '.join(damage.lost)}. Replace it with the sentinel's configuration alone. The "
            f"sentinel then joins the others as a new one.{encoding}",
            config.file,
        )
    lines = [line if _is_known(config, line) else b"" for line in damage.remains]
    return b"\n".join([*lines, *_replace_lost_votes(lines)])


def _replace_lost_votes(lines: list[bytes]) -> list[bytes]:
    """Return a ``leader-epoch`` line with the current epoch for each master that lacks one.

    These lines keep the sentinel from voting again in an epoch in which it may have voted already.
    """
    statements = [words[1:] for words in map(bytes.split, lines) if len(words) > 2]
    epochs = [words[1] for words in statements if words[0] == b"current-epoch"]
    kept = [words[1] for words in statements if words[0] == b"leader-epoch"]
    names = [words[1] for words in statements if words[0] == b"monitor" and words[1] not in kept]
    return [b"sentinel leader-epoch %b %b" % (name, epoch) for name in names for epoch in epochs]


def _is_known(config: Config, line: bytes) -> bool:
    """Return whether a line is a comment, or begins with a known directive or statement."""
    words = [decode(word).lower() for word in split_words(line) or ()]
    if line.startswith(b"#") or not words:
        return line.startswith(b"#")
    if words[0] == "sentinel":
        return len(words) > 2 and SYNONYMS.get(words[1], words[1]) in GLOBALS | PER_MASTER
    return config.find(words[0]) is not None or words[0] in (*STATEMENTS, *DEPRECATED)


class ConfigReader:
    """Applies the statements of a config file to an empty state.

    ``resolve`` returns the IP of a host, and may block.
    """

    def __init__(self, state: SentinelState, resolve: Resolve, now: int) -> None:
        self.state = state
        self._resolve = resolve
        self._now = now
        # Maps each statement's name to its phase, its valid argument counts, and the method that
        # applies it.
        self.known: dict[str, tuple[int, tuple[int, ...], Callable[[Sequence[str]], None]]] = {
            "myid": (GLOBAL, (1,), self._set_id),
            "current-epoch": (GLOBAL, (1,), self._set_current_epoch),
            "announce-ip": (GLOBAL, (1,), self._set_announce_ip),
            "announce-port": (GLOBAL, (1,), self._set_announce_port),
            "announce-for": (GLOBAL, (5,), self._add_translation),
            "deny-scripts-reconfig": (GLOBAL, (1,), self._set_deny_scripts),
            "sentinel-user": (GLOBAL, (1,), self._set_sentinel_user),
            "sentinel-pass": (GLOBAL, (1,), self._set_sentinel_pass),
            "resolve-hostnames": (GLOBAL, (1,), self._set_resolve_hostnames),
            "announce-hostnames": (GLOBAL, (1,), self._set_announce_hostnames),
            "sync-voter": (GLOBAL, (1,), self._set_voter),
            "sync-vote": (GLOBAL, (2,), self._add_vote),
            "sync-catalog": (GLOBAL, (2,), self._add_catalog),
            "monitor": (MASTERS, (4,), self._monitor),
            "monitor-cluster": (MASTERS, (4,), self._monitor_cluster),
            "known-catalog": (CLUSTERS, (2,), self._set_catalog),
            KNOWN_CLUSTER_NODE: (CLUSTERS, (6,), self._infer_catalog),
            "down-after-milliseconds": (DETAILS, (2,), self._set_down_after),
            "failover-timeout": (DETAILS, (2,), self._set_failover_timeout),
            "parallel-syncs": (DETAILS, (2,), self._set_parallel_syncs),
            "notification-script": (DETAILS, (2,), self._set_notification_script),
            "client-reconfig-script": (DETAILS, (2,), self._set_reconfig_script),
            "auth-pass": (DETAILS, (2,), self._set_auth_pass),
            "auth-user": (DETAILS, (2,), self._set_auth_user),
            "master-reboot-down-after-period": (DETAILS, (2,), self._set_reboot_down_after),
            "config-epoch": (DETAILS, (2,), self._set_config_epoch),
            "leader-epoch": (DETAILS, (2,), self._set_leader_epoch),
            "known-replica": (DETAILS, (3,), self._add_replica),
            "known-sentinel": (DETAILS, (3, 4), self._add_peer),
            "rename-command": (DETAILS, (3,), self._rename_command),
        }

    def read(self, statements: Sequence[Statement]) -> None:
        """Apply all statements. Raises ConfigFileError, which names file, line and reason."""
        plan: list[list[Step]] = [[], [], [], []]
        for statement in statements:
            if not statement.words:
                continue  # a bare --sentinel flag, which redis-server requires
            name = statement.words[0].lower()
            entry = self.known.get(SYNONYMS.get(name, name))
            if entry is None or len(statement.words) - 1 not in entry[1]:
                raise statement.refuse(UNRECOGNIZED)
            plan[entry[0]].append((statement, entry[2]))
        _apply([*plan[GLOBAL], *plan[MASTERS], *plan[CLUSTERS]])
        # Each shard starts with a copy of its cluster's options, which its own statements override.
        clusters = self.state.clusters
        _apply([step for step in plan[DETAILS] if step[0].words[1] in clusters])
        for cluster in clusters.values():
            self._add_shards(cluster)
        _apply([step for step in plan[DETAILS] if self._is_for_master(step[0].words[1])])

    def address(self, host: str, port: str) -> InstanceAddress:
        """Parse an address. Raises ValueError if the port is invalid or the host unusable."""
        number = parse_lenient_integer(port) if port else None
        if number is None or not 0 <= number <= MAX_PORT:
            raise ValueError(BAD_PORT)
        ip = self._resolve(host)
        if not ip and not self.state.resolve_hostnames:
            raise ValueError(CANNOT_RESOLVE)
        return InstanceAddress(host, number, ip)

    def _find_options(self, name: str) -> MonitorOptions:
        """Return the options of a master or a cluster. Raises ValueError if there is neither."""
        return (self.state.clusters.get(name) or self._find_master(name)).options

    def _find_master(self, name: str) -> Master:
        master = self.state.masters.get(name)
        if master is None:
            raise ValueError(NO_SUCH_MASTER)
        return master

    # Clusters.

    def _monitor_cluster(self, words: Sequence[str]) -> None:
        name, host, port, quorum = words
        self.state.add_cluster(name, self.address(host, port), _quorum(quorum))

    def _find_cluster(self, name: str) -> MonitoredCluster:
        if name not in self.state.clusters:
            raise ValueError(NO_SUCH_MASTER)
        return self.state.clusters[name]

    def _set_catalog(self, words: Sequence[str]) -> None:
        self._find_cluster(words[0]).catalog = words[1]

    def _infer_catalog(self, words: Sequence[str]) -> None:
        infer_catalog(self.state, self._find_cluster(words[0]), words)

    def _add_shards(self, cluster: MonitoredCluster) -> None:
        """Add the masters in a cluster's catalog. `SentinelMachine.begin` adds their replicas."""
        if self.state.has_catalog(cluster.catalog):
            cluster.topology = self.state.catalogs[cluster.catalog].topology
        for shard, nodes in locate_shards(self.state, cluster, self._resolve).items():
            if address := nodes.get(cluster.topology.shards[shard].master):
                self.state.add_shard(cluster, shard, address, self._now)

    def _is_for_master(self, name: str) -> bool:
        """Return whether ``name`` is neither a cluster, nor a shard that the catalog lacks."""
        return name in self.state.masters or name.partition(SEPARATOR)[0] not in self.state.clusters

    # Global options.

    def _set_id(self, words: Sequence[str]) -> None:
        if len(words[0]) != RUN_ID_LENGTH:
            raise ValueError("Malformed Sentinel id in myid option.")
        self.state.my_id = words[0]

    def _set_current_epoch(self, words: Sequence[str]) -> None:
        self.state.current_epoch = max(self.state.current_epoch, _epoch(words[0]))

    def _set_announce_ip(self, words: Sequence[str]) -> None:
        self.state.announce_ip = words[0]

    def _set_announce_port(self, words: Sequence[str]) -> None:
        number = parse_lenient_integer(words[0]) if words[0] else None
        if number is None or not 0 <= number <= MAX_PORT:
            raise ValueError(BAD_PORT)
        self.state.announce_port = number

    def _add_translation(self, words: Sequence[str]) -> None:
        self.state.translate([*self.state.translations, parse_translation(words)])

    def _set_deny_scripts(self, words: Sequence[str]) -> None:
        self.state.deny_scripts_reconfig = _yes_or_no(words[0], "deny-scripts-reconfig options")

    def _set_sentinel_user(self, words: Sequence[str]) -> None:
        self.state.sentinel_user = words[0]

    def _set_sentinel_pass(self, words: Sequence[str]) -> None:
        self.state.sentinel_pass = words[0]

    def _set_resolve_hostnames(self, words: Sequence[str]) -> None:
        self.state.resolve_hostnames = _yes_or_no(words[0], "resolve-hostnames option")

    def _set_announce_hostnames(self, words: Sequence[str]) -> None:
        self.state.announce_hostnames = _yes_or_no(words[0], "announce-hostnames option")

    def _set_voter(self, words: Sequence[str]) -> None:
        self.state.acceptor.voter = words[0]

    def _add_vote(self, words: Sequence[str]) -> None:
        self.state.acceptor.votes[words[0]] = codec.decode(Vote[Record], words[1])

    def _add_catalog(self, words: Sequence[str]) -> None:
        self.state.catalogs.setdefault(words[0], CatalogAcceptor()).load(words[1])

    # Masters and their options.

    def _monitor(self, words: Sequence[str]) -> None:
        name, host, port, quorum = words
        number = _quorum(quorum)
        if name in self.state.clusters:
            raise ValueError("Duplicate master name.")
        self.state.add_master(name, self.address(host, port), number, self._now)

    def _set_down_after(self, words: Sequence[str]) -> None:
        self._find_options(words[0]).down_after = _period(words[1])

    def _set_failover_timeout(self, words: Sequence[str]) -> None:
        self._find_options(words[0]).failover_timeout = _period(words[1])

    def _set_parallel_syncs(self, words: Sequence[str]) -> None:
        options = self._find_options(words[0])
        number = parse_lenient_integer(words[1]) if words[1] else None
        if number is None or number < 0:
            raise ValueError("parallel-syncs must be a number, 0 or greater.")
        options.parallel_syncs = number

    def _set_notification_script(self, words: Sequence[str]) -> None:
        options = self._find_options(words[0])
        if not is_executable(words[1]):
            raise ValueError(f"{BAD_NOTIFICATION_SCRIPT}.")
        options.notification_script = words[1]

    def _set_reconfig_script(self, words: Sequence[str]) -> None:
        options = self._find_options(words[0])
        if not is_executable(words[1]):
            raise ValueError(f"{BAD_RECONFIG_SCRIPT}.")
        options.client_reconfig_script = words[1]

    def _set_auth_pass(self, words: Sequence[str]) -> None:
        self._find_options(words[0]).auth_pass = words[1]

    def _set_auth_user(self, words: Sequence[str]) -> None:
        self._find_options(words[0]).auth_user = words[1]

    def _set_reboot_down_after(self, words: Sequence[str]) -> None:
        options = self._find_options(words[0])
        number = parse_lenient_integer(words[1]) if words[1] else None
        if number is None or number < 0:
            raise ValueError("negative time parameter.")
        options.reboot_down_after = number

    def _set_config_epoch(self, words: Sequence[str]) -> None:
        master = self._find_master(words[0])
        master.config_epoch = _epoch(words[1])
        if master.cluster is None:
            self.state.current_epoch = max(self.state.current_epoch, master.config_epoch)

    def _set_leader_epoch(self, words: Sequence[str]) -> None:
        self._find_master(words[0]).leader_epoch = _epoch(words[1])

    def _add_replica(self, words: Sequence[str]) -> None:
        master = self._find_master(words[0])
        address = self._learned_address(words[1], words[2])
        # Skip duplicates: two saved host names may now resolve to the same address.
        if address and address.name(self.state.announce_hostnames) not in master.replicas:
            self.state.add_replica(master, address, self._now)

    def _add_peer(self, words: Sequence[str]) -> None:
        master = self._find_master(words[0])
        # Skip entries without an ID, which old files have. Also skip this sentinel itself, which is
        # listed if the file was copied from another sentinel.
        if len(words) == 4 and words[3] != self.state.my_id:
            if address := self._learned_address(words[1], words[2]):
                self.state.add_peer(master, words[3], address, self._now)

    def _learned_address(self, host: str, port: str) -> InstanceAddress | None:
        """Parse the address of a replica or another sentinel. Return None if it is unusable.

        A host name stays in the file if `resolve-hostnames` is turned off before the name has been
        resolved. Such a line must not prevent startup, because the instance will be discovered
        again.
        """
        is_usable = self.state.resolve_hostnames or self._resolve(host)
        return self.address(host, port) if is_usable else None

    def _rename_command(self, words: Sequence[str]) -> None:
        renamed = self._find_options(words[0]).renamed_commands
        old = words[1].upper()
        if old in renamed:
            raise ValueError("Same command renamed multiple times with rename-command.")
        renamed[old] = words[2]


def _apply(steps: Iterable[Step]) -> None:
    for statement, apply in steps:
        try:
            apply(statement.words[1:])
        except ValueError as error:
            raise statement.refuse(str(error)) from None


def _yes_or_no(word: str, what: str) -> bool:
    if word.lower() not in ("yes", "no"):
        raise ValueError(f"Please specify yes or no for the {what}.")
    return word.lower() == "yes"


def _quorum(word: str) -> int:
    number = parse_lenient_integer(word)
    if number is None or number <= 0:
        raise ValueError("Quorum must be 1 or greater.")
    return number


def _period(word: str) -> int:
    number = parse_lenient_integer(word)
    if number is None or number <= 0:
        raise ValueError("negative or zero time parameter.")
    return number


def _epoch(word: str) -> int:
    if not (word.isascii() and word.isdecimal()) or int(word) > MAX_EPOCH:
        raise ValueError("Invalid epoch.")
    return int(word)


# Writing.


def statement_subject(words: Sequence[bytes]) -> str:
    """Return a key that identifies what a ``sentinel`` statement sets, or "" for any other line.

    When the file is rewritten, new lines replace the old lines that have the same key.
    """
    if words[0].lower() != b"sentinel" or len(words) < 2:
        return ""
    name = decode(words[1]).lower()
    name = SYNONYMS.get(name, name)
    if name in GLOBALS:
        return _subject(name)
    if name in PER_MASTER and len(words) > 2:
        return _subject(name, decode(words[2]))
    return ""


Entry = tuple[bool, str, *tuple[str | Vote[Record], ...]]
"""A statement before it is formatted: whether it must be written, its name, and its arguments."""


class StateFormatter:
    """Formats a sentinel's state as the statements of its config file.

    Each vote rewrites the file but changes few lines, so the lines of the previous call are reused.
    Older lines are not kept, because a vote or an epoch never returns.
    """

    def __init__(self) -> None:
        self._lines: dict[Entry, Line] = {}

    def format(self, state: SentinelState) -> list[Line]:
        """Return the statements for the whole state.

        An option that has its default value is written only if the file already has a line for it.
        """
        known = self._lines
        lines = {entry: known.get(entry) or _format_entry(*entry) for entry in _list_entries(state)}
        self._lines = lines
        return list(lines.values())


def _list_entries(state: SentinelState) -> Iterator[Entry]:
    yield True, "myid", state.my_id
    deny = state.deny_scripts_reconfig
    yield not deny, "deny-scripts-reconfig", _format_bool(deny)
    resolve = state.resolve_hostnames
    yield resolve, "resolve-hostnames", _format_bool(resolve)
    announce = state.announce_hostnames
    yield announce, "announce-hostnames", _format_bool(announce)
    for cluster in state.clusters.values():
        yield from _list_cluster_entries(state, cluster)
    for master in state.masters.values():
        yield from _list_master_entries(state, master)
    yield True, "current-epoch", str(state.current_epoch)
    if state.acceptor.voter:
        yield True, "sync-voter", state.acceptor.voter
    for shard, vote in state.acceptor.votes.items():
        yield True, "sync-vote", shard, vote
    for name, acceptor in state.catalogs.items():
        for text in acceptor.dump():
            yield True, "sync-catalog", name, text
    if state.announce_ip:
        yield True, "announce-ip", state.announce_ip
    yield state.announce_port != 0, "announce-port", str(state.announce_port)
    for translation in state.translations:
        yield True, "announce-for", *translation.words
    if state.sentinel_user:
        yield True, "sentinel-user", state.sentinel_user
    if state.sentinel_pass:
        yield True, "sentinel-pass", state.sentinel_pass


def _list_cluster_entries(state: SentinelState, cluster: MonitoredCluster) -> Iterator[Entry]:
    name = cluster.name
    entry = _format_address(state, cluster.address)
    yield True, "monitor-cluster", name, *entry, str(cluster.options.quorum)
    yield from _list_option_entries(name, cluster.options, None)
    if cluster.catalog:
        yield True, "known-catalog", name, cluster.catalog


def _list_master_entries(state: SentinelState, master: Master) -> Iterator[Entry]:
    name = master.name
    current = master.current_address
    if master.cluster is None:
        yield True, "monitor", name, *_format_address(state, current), str(master.options.quorum)
    common = master.cluster.options if master.cluster is not None else None
    yield from _list_option_entries(name, master.options, common)
    if master.cluster is None:
        yield True, "config-epoch", name, str(master.config_epoch)
    yield True, "leader-epoch", name, str(master.leader_epoch)
    for replica in master.replicas.values() if master.cluster is None else ():
        address = replica.address
        if address.is_same(current):
            # During a failover, the promoted replica is saved as the master, so save the old master
            # as a replica.
            address = master.address
        yield True, "known-replica", name, *_format_address(state, address)
    for peer in master.peers.values():
        yield True, "known-sentinel", name, *_format_address(state, peer.address), peer.run_id


def _list_option_entries(
    name: str, options: MonitorOptions, common: MonitorOptions | None
) -> Iterator[Entry]:
    """Yield the statements for the options of a master or cluster.

    For a shard, ``common`` holds its cluster's options, and only the shard's overrides are written.
    """
    for option, attribute, default in (
        ("down-after-milliseconds", "down_after", DEFAULT_DOWN_AFTER_MS),
        ("failover-timeout", "failover_timeout", DEFAULT_FAILOVER_TIMEOUT_MS),
        ("parallel-syncs", "parallel_syncs", DEFAULT_PARALLEL_SYNCS),
        ("master-reboot-down-after-period", "reboot_down_after", 0),
    ):
        number: int = getattr(options, attribute)
        if common is None:
            yield number != default, option, name, str(number)
        elif number != getattr(common, attribute):
            yield True, option, name, str(number)
    for option, attribute in (
        ("notification-script", "notification_script"),
        ("client-reconfig-script", "client_reconfig_script"),
        ("auth-pass", "auth_pass"),
        ("auth-user", "auth_user"),
    ):
        text: str = getattr(options, attribute)
        if text and (common is None or text != getattr(common, attribute)):
            yield True, option, name, text
    if common is None or options.renamed_commands != common.renamed_commands:
        for old, new in options.renamed_commands.items():
            yield True, "rename-command", name, old, new


def _format_address(state: SentinelState, address: InstanceAddress) -> tuple[str, str]:
    host = address.host if state.resolve_hostnames else address.ip or address.host
    return host, str(address.port)


def _format_entry(force: bool, name: str, *arguments: str | Vote[Record]) -> Line:
    words = [each if isinstance(each, str) else decode(codec.encode(each)) for each in arguments]
    subject = _subject(name, words[0]) if name in PER_MASTER else _subject(name)
    quoted = [quote_if_needed(encode(word)) for word in ("sentinel", name, *words)]
    return subject, b" ".join(quoted), force


def _subject(name: str, master: str = "") -> str:
    return f"sentinel {name} {master}"


def _format_bool(value: bool) -> str:
    return "yes" if value else "no"


class ConfigFile:
    """Writes the config file. Its methods block, and run in the queue of the sentinel's saver.

    ``on_damage`` is called with a description whenever the file is found damaged.
    """

    def __init__(
        self, config: Config, files: Files, on_damage: Callable[[str], None] | None = None
    ) -> None:
        self.path = config.file
        self._on_damage = on_damage
        self._config = config
        self._files = files
        self._written = b""
        # The lines of `_written` without the checksums. Those of a catalog are long, and are kept
        # as objects, so that a save neither parses nor sums the unchanged ones.
        self._body = [b""]
        self._sums: LineSums = {}
        self._set_aside: bytes | None = None  # the content last copied to the .damaged file
        self._lines: Sequence[Line] = ()  # the lines of the last save
        self._values: Mapping[str, object] = {}  # the values that `_directives` was built from
        self._directives: list[Line] = []
        self._formatter = StateFormatter()
        self._warn = once_per_text(config.warn)

    def draft(self, state: SentinelState) -> list[Line]:
        """Return the lines for the current configuration and state, to pass to :meth:`save`."""
        # A sentinel writes no RDB snapshots, so `save` directives are left out, as in Redis.
        config = self._config
        if self._values != config.snapshot:
            self._values = dict(config.snapshot)
            self._directives = [line for line in describe_directives(config) if line[0] != "save"]
        return [*self._directives, *describe_statements(config), *self._formatter.format(state)]

    def save(self, lines: Sequence[Line]) -> None:
        """Write these lines into the file, and flush it to disk. Raises OSError."""
        try:
            content = read_file(self.path, self._files)
        except OSError as error:
            if error.errno != errno.ENOENT and not (error.errno == errno.EIO and self._written):
                raise
            content = b""
        is_own = content == self._written
        base = self._body if is_own else split_lines(remove_checksums(self._repair(content)))
        body = merge(self._config, base, lines, statement_subject, self._lines)
        text = add_checksums(body, self._sums)
        self._lines = lines
        if text != self._written or text != content:
            is_secret = adds_secret(self._config, content, text)
            replace_file(self.path, text, FILE_MODE, self._files, self._warn, adds_secret=is_secret)
            self._written, self._body, self._set_aside = text, body, None

    def _repair(self, content: bytes) -> bytes:
        """Return the base text for a save, if the file differs from what this process last wrote.

        Intact content is returned unchanged. Damaged content is copied to a separate file. The
        result is then the content that this process last wrote or, if it has written none yet, the
        intact lines of the damaged content.
        """
        damage = find_damage(content)
        if self._written and (damage is not None or not content):
            fault = "no content" if damage is None else damage.fault
            self._keep_copy(content, fault, "The sentinel writes it again from memory.")
            return self._written
        if damage is None:
            return content
        self._keep_copy(content, damage.fault, DISCARDED)
        try:
            return _salvage(self._config, content)
        except ConfigFileError:
            return b""  # the file was usable at startup, so all of its state is in memory

    def needs_repair(self) -> bool:
        """Return whether the file on disk is damaged. The next save repairs such a file."""
        try:
            content = read_from_disk(self.path, self._files)
        except OSError as error:
            return bool(describe_error(error))
        return not content or find_damage(content) is not None

    def set_aside(self, fault: str) -> None:
        """Copy the file to ``<path>.damaged``, since its state is wrong despite valid checksums."""
        self._keep_copy(self._written, fault, DISCARDED)

    def _keep_copy(self, content: bytes, fault: str, remedy: str) -> None:
        if content == self._set_aside:
            return  # already copied; this is the retry of a failed save
        self._set_aside = content
        if self._on_damage is not None:
            self._on_damage(f"{self.path} is damaged: it has {fault}")
        outcome = "No copy of it can be kept."
        with contextlib.suppress(OSError):
            # Only the owner may read the copy, because it contains passwords.
            replace_file(f"{self.path}.damaged", content, 0o600, self._files)
            outcome = f"It is set aside as {self.path}.damaged."
        self._config.warn(f"{self.path} is damaged: it has {fault}. {outcome} {remedy}")
