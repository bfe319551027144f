"""Directives, compared with the real server's: names, defaults, accepted and refused values."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sentrio.node.config import Config, ConfigFileError, make_config
from sentrio.node.config.rewriting import rewrite_text
from sentrio.programs import refuse_statement
from sentrio.testing import ServerProcess, scale_timeout
from tests.conftest import (
    StartServer,
    require_newest,
    require_oracle,
    require_patched_oracle,
    require_valkey,
)
from tests.support.clients.wire import OK, Client, Error, Map, Reply

# Values that Redis 7.0 does not have, as errors list them: of later versions, and our own.
FURTHER_VALUES = {
    "loglevel": {b"warning": b"warning, nothing"},
    "maxmemory-policy": {b"-ttl": b"-ttl, volatile-lrm", b", noev": b", allkeys-lrm, noev"},
    "notify-keyspace-events": {b"tmdn": b"tmdnocaSTIV"},
    "propagation-error-behavior": {b"replicas": b"replicas, resync"},
    "repl-diskless-load": {b"swapdb": b"swapdb, flushdb"},
    "shutdown-on-sigint": {b"force": b"force, safe, failover"},
    "shutdown-on-sigterm": {b"force": b"force, safe, failover"},
}
# Directives that neither Redis nor Valkey has.
OWN = {
    *("accept-damaged-files", "skip-unsupported-data"),
    *("scrub-cpu-permille", "string-compression"),
    *("slow-read-threshold", "slow-read-max-children", "slow-read-max-memory"),
    *("metrics-port", "metrics-bind", "cluster-mesh-limit"),
    *("cluster-announce-for", "cluster-transaction-chunk-size", "cluster-open-slot-timeout"),
    *("cluster-secret", "cluster-previous-secret", "cluster-secret-optional"),
    *("protected-control", "redis-version", "repl-log-size"),
    *("cluster", "router-timeout", "router-drain-timeout", "router-order", "router-workers"),
    *("router-colocation", "router-colocation-threshold"),
    *(
        "sync-replication",
        "min-sync-replicas",
        "sync-eligible",
        "sync-replica-timeout",
        "sync-busy-timeout",
    ),
    *("sync-sentinels", "sync-sentinel-user", "sync-sentinel-pass"),
    *("sync-master-name", "sync-state-file"),
}
# Defaults that differ on purpose: memory is defragmented without being asked, and sooner,
# renewed certificates are loaded, writes survive a power cut, and no failed command is skipped.
OWN_DEFAULTS = {
    "appendonly": "yes",
    "propagation-error-behavior": "resync",
    "appendfsync": "always",
    "activedefrag": "yes",
    "active-defrag-ignore-bytes": "4194304",
    "active-defrag-threshold-lower": "5",
    "active-defrag-threshold-upper": "15",
    "tls-auto-reload-interval": "1",
}
HIDDEN = (
    *("key-load-delay", "rdb-key-save-delay", "loading-process-events-interval-bytes"),
    *("lua-enable-deprecated-api", "use-exit-on-panic", "watchdog-period"),
)
# Setting these breaks the test's own connection, needs something that is missing, or is unsafe.
UNTRIED = {
    *("port", "bind", "requirepass", "timeout", "maxclients"),
    *("client-output-buffer-limit", "client-query-buffer-limit", "proto-max-bulk-len"),
    *("tls-port", "oom-score-adj", "activedefrag", "jemalloc-bg-thread", "appendonly"),
    *("tls-replication", "tls-cluster"),
}
PROBES = [
    *("", "0", "1", "-1", "2", "10", "99", "100", "101", "511", "1023", "65535", "65536"),
    *(
        "+1",
        " 1",
        "1 ",
        "007",
        "-0",
        "1.5",
        "1e3",
        "0x10",
        "1_0",
        "abc",
        "0x1p3",
        "inf",
        "nan",
        "yes",
        "no",
        "YES",
    ),
    *("1k", "1kb", "3M", "3mb", "1gb", "1.5gb", "1b", "kb", "10%", "-5%", "%"),
    *("2147483647", "2147483648", "-2147483648", "-2147483649", "4294967295", "4294967296"),
    *("9223372036854775807", "9223372036854775808", "-9223372036854775808"),
    *("1 2", "1 2 3", "1  2", "900 1 300 10", "-1 5", "1 -1", "0 1", "50 99.9", "101 2"),
    *("default", "save", "nosave force", "save nosave", "now now", "foo"),
    *("noeviction", "ALLKEYS-LRU", "debug", "Verbose", "everysec", "always", "ip", "hostname"),
    *(
        "AKE",
        "Kg$",
        "Q",
        "KEAm",
        "xt",
        "a/b",
        "a.rdb",
        "{title} {port}",
        "{title",
        "{x}",
        "}{",
        "{{x",
        "{{{port}",
        "{title}",
        " {title} ",
        "{{title}",
        "\t",
    ),
    " ",
    *("normal 1 2 3", "a-b.c", "a_b", "x" * 300, "1000 0 0", "-2001 0 0", "0 200 800"),
    *("ignore", "panic", "optional", "local", "clients", "swapdb", "resetchannels"),
]
# Redis lets a share wrap around at 2**63.
EXCEPTIONS = {("maxmemory-clients", "9223372036854775808")}
# Redis 7.0 refuses these probes, but each of their letters is an event class in later versions.
EXCEPTIONS |= {("notify-keyspace-events", word) for word in ("nan", "no", "hostname", "local")}
# Redis accepts any text, and then cannot read its own cluster config file.
STRICTER = {"cluster-announce-ip"}


def pairs(reply: Reply) -> dict[str, str]:
    """Convert a reply of CONFIG GET to a dictionary."""
    if isinstance(reply, Map):
        items = [item for pair in reply.pairs for item in pair]
    else:
        assert isinstance(reply, list)
        items = reply
    texts = [item.decode() for item in items if isinstance(item, bytes)]
    assert len(texts) == len(items)
    return dict(zip(texts[::2], texts[1::2], strict=True))


@pytest.fixture(scope="module")
def newer_defaults() -> dict[str, str]:
    """The directives of Redis 8.8 and Valkey 9.1, with Redis's default if both have one."""
    found: dict[str, str] = {}
    for command in (require_valkey(), require_newest()):
        with ServerProcess(command) as server, Client(server) as client:
            found |= pairs(client("CONFIG", "GET", "*"))
    return found


def test_names_and_defaults(start_oracle: StartServer, newer_defaults: dict[str, str]) -> None:
    require_patched_oracle()
    with Client(start_oracle()) as client:
        theirs = pairs(client("CONFIG", "GET", "*"))
        hidden = {name: pairs(client("CONFIG", "GET", name)).get(name) for name in HIDDEN}
    config = make_config()
    ours = {
        name.decode(): value.decode()
        for name, value in config.get([b"*"], lambda pattern: lambda name: True).items()
    }
    theirs = newer_defaults | theirs
    assert set(ours) - set(theirs) == OWN
    assert set(theirs) - set(ours) == set()
    given_at_start = {"port", "bind", "dir", "save"}
    for name, value in theirs.items():
        if name not in given_at_start:
            assert ours[name] == OWN_DEFAULTS.get(name, value), name
    for name, hidden_value in hidden.items():
        assert config.formatted(name).decode() == hidden_value, name


def test_both_protocols(node: ServerProcess, oracle: ServerProcess, protocol: int) -> None:
    with Client(node, protocol) as ours, Client(oracle, protocol) as theirs:
        for request in (
            ["GET", "HZ", "hz", "maxmemory-sam*", "nothing"],
            ["GET", "MAXMEMORY-POL*"],
            ["GET"],
            ["SET", "hz"],
            ["SET", "hz", "10", "hz"],
            ["SET", "hz", "10", "nope", "1"],
            ["REWRITE"],
            ["REWRITE", "now"],
            ["RESETSTAT"],
            ["NOPE"],
        ):
            mine, real = ours("CONFIG", *request), theirs("CONFIG", *request)
            if isinstance(mine, Error) or request[0] != "GET":
                assert mine == real, request
            else:
                assert type(mine) is type(real)
                assert pairs(mine) == pairs(real), request


@pytest.mark.long
def test_config_set_accepts_and_rejects_the_same_values_as_redis(
    start_node: StartServer, start_oracle: StartServer
) -> None:
    differences: list[str] = []
    with Client(start_node()) as ours, Client(start_oracle()) as theirs:
        known = pairs(theirs("CONFIG", "GET", "*")).keys() - UNTRIED - STRICTER
        for name in (each.name for each in make_config().directives() if each.name in known):
            before = pairs(theirs("CONFIG", "GET", name))[name]
            if name in OWN_DEFAULTS:
                assert ours("CONFIG", "SET", name, before) == OK
            for probe in PROBES:
                if (name, probe) in EXCEPTIONS:
                    continue
                mine, real = try_probe(ours, name, probe), try_probe(theirs, name, probe)
                for old, new in FURTHER_VALUES.get(name, {}).items():
                    if isinstance(real[0], Error):
                        real = (Error(real[0].text.replace(old, new)), real[1])
                if mine != real:
                    differences.append(f"{name} {probe[:40]!r}: {mine} instead of {real}")
                    assert ours("CONFIG", "SET", name, real[1]) == OK
            if name != "dir":
                restored = ours("CONFIG", "SET", name, before)
                assert restored == theirs("CONFIG", "SET", name, before)
    assert not differences, "\n".join(differences)


def try_probe(client: Client, name: str, probe: str) -> tuple[Reply, str]:
    """Return the reply to CONFIG SET, and the value that CONFIG GET returns afterwards."""
    reply = client("CONFIG", "SET", name, probe)
    after = "" if name == "dir" else pairs(client("CONFIG", "GET", name))[name]
    return reply, after


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("config")


LINES = st.one_of(
    st.sampled_from(
        [
            *(
                "",
                "# comment",
                "   \t",
                "'",
                '"a',
                "''",
                '"" x',
                "port 0",
                "PORT 1 ",
                "port",
                "hz 5",
            ),
            *(
                "hz 5",
                "bind",
                'bind ""',
                "bind a b",
                "save 1 2",
                "save 1",
                'save ""',
                "save 1 2 3 4",
            ),
            *("include missing*.conf", "include", "include a b", "loadmodule", "user"),
            *("rename-command get", "rename-command a b c", "replicaof a 1", "replicaof a"),
            *("slaveof no one", "slaveof a b", "maxmemory 1gb", "maxmemory 1x", "databases 0"),
            *("daemonize no", "daemonize ja", "unixsocketperm 755", "unixsocketperm 8"),
            *("client-output-buffer-limit normal 1 2 3 slave 1 2 3", "appendfilename a/b"),
            *("client-output-buffer-limit normal 1 2", "client-output-buffer-limit a 1 2 3"),
            *("list-max-ziplist-entries 1", "list-max-ziplist-entries", "a.b", "sentinel x"),
            *("lua-replicate-commands yes", "shutdown-on-sigint now save", "shutdown-on-sigint"),
            *("shutdown-on-sigterm save nosave", "oom-score-adj-values 1 2", "dir /nowhere"),
            *("notify-keyspace-events KEA", "notify-keyspace-events QQ", 'requirepass "a b"'),
        ]
    ),
    st.text(st.sampled_from("port hz'\"\\x0a1#\t"), max_size=12),
)


@settings(max_examples=40)
@given(lines=st.lists(LINES, max_size=6))
def test_bad_lines(folder: Path, lines: list[str]) -> None:
    """Compare the first refused line and its error. The last line is always refused."""
    path = folder / "bad.conf"
    path.write_text("\n".join([*lines, "the-end"]))
    result = subprocess.run(
        [*require_oracle(), str(path)],
        capture_output=True,
        cwd=folder,
        text=True,
        check=False,
        timeout=scale_timeout(20),
    )
    assert result.returncode == 1
    config = make_config(str(folder))
    config.statement_checks.append(refuse_statement)
    with pytest.raises(ConfigFileError) as caught:
        config.read_file(str(path))
    block = str(caught.value).replace(f"In {path}\n", "")
    assert neutral(block) == neutral(result.stderr.rstrip("\n"))


def neutral(block: str) -> str:
    """Remove the program's name and version from an error, and the newer flags of a shutdown.

    The copy of the line goes too, since Sentrio redacts it. Its number stays.
    """
    block = re.sub(r"(?m)^>>> .*\n", "", block)
    block = block.removesuffix(", safe, failover")
    return re.sub(r"ERROR \(\w+ [0-9.]+\)", "ERROR (X)", block)


REWRITES: list[tuple[str, list[str]]] = [
    ("", []),
    ("# only a comment\n", ["hz", "20"]),
    ("hz 20\nhz 30\n\n\n\n# x\ntimeout 5", ["hz", "10"]),
    ("save 10 1\nsave 20 2\n", ["save", "5 5"]),
    ("save 10 1\n", ["save", ""]),
    ("masterauth x\n", ["masterauth", ""]),
    ("# Generated by CONFIG REWRITE\nmaxmemory 100\n", ["maxmemory", "1048576"]),
    ("\nmaxmemory-clients 1%\n", ["maxmemory-clients", "5%"]),
    ("rename-command DEBUG ''\ninclude none*.conf\n", ["notify-keyspace-events", "KEA"]),
    ("  tcp-keepalive   7  \r\n", ["client-output-buffer-limit", "pubsub 1gb 5 6"]),
    ("slave-priority 5\n", ["replica-priority", "6", "shutdown-on-sigint", "save now"]),
    ("port 0\nbind 127.0.0.1\n", ["masteruser", 'a "b"\n\x01']),
    ("lua-time-limit 7\n", ["latency-tracking-info-percentiles", ""]),
    ("unixsocketperm 700\noom-score-adj-values 1 2 3\n", ["list-max-listpack-size", "7"]),
]


@pytest.mark.long
@pytest.mark.parametrize(("content", "changes"), REWRITES)
def test_rewriting(tmp_path: Path, content: str, changes: list[str]) -> None:
    path = tmp_path / "redis.conf"
    path.write_bytes(content.encode())
    with ServerProcess([*require_oracle(), str(path)], name="oracle") as oracle:
        with Client(oracle) as client:
            if changes:
                assert client("CONFIG", "SET", *changes) == OK
            assert client("CONFIG", "REWRITE") == OK
            real = path.read_text()
        config = config_like(oracle, content)
    if changes:
        config.set(list(zip(changes[::2], changes[1::2], strict=True)))
    ours = rewrite_text(config, content.encode()).decode()
    if config.save_points():
        # Save points turn our log on by default, so the file must say that it is off.
        real += "appendonly no\n"
    assert split(ours) == split(real)


def config_like(server: ServerProcess, content: str) -> Config:
    """Return a configuration that has read the same file and options as the server."""
    config = make_config(str(server.folder))
    config.read_text(content.encode(), "file")
    config.read_options(
        [
            *(b"--port", str(server.port).encode(), b"--bind", b"127.0.0.1"),
            *(b"--dir", str(server.folder).encode(), b"--save", b""),
        ]
    )
    config.adopt("appendonly", config.logs_by_default())  # as a server does when it starts
    return config


def split(content: str) -> tuple[list[str], list[str]]:
    """Return the old lines in order, and the appended ones, whose order is random, sorted."""
    old, _, new = content.partition("# Generated by CONFIG REWRITE\n")
    return old.splitlines(), sorted(
        line for line in new.splitlines() if not line.startswith("user ")
    )
