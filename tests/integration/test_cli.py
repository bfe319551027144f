"""`sentrio cli`, from scripts and on a terminal, at a cluster with a password and TLS."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from sentrio.cluster.operator.cli.entry import FILE_PARAMETERS
from sentrio.testing import SENTRIO, Cluster, scale_timeout
from tests.support.machines.terminals import on_terminal
from tests.support.saved_text import (
    NAMES_ENCODING,
    READABLE,
    Save,
    each_utf16_form,
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """The key `a` belongs to the second master, and `b` to the first."""
    with Cluster(shards=2, replicas=0, sentinels=1, password="secret", tls=True) as cluster:
        yield cluster


def run(*words: str, text: bytes = b"", folder: Path | None = None) -> tuple[int, bytes, bytes]:
    """Return the exit code, the output and the errors."""
    done = subprocess.run(
        [*SENTRIO, "cli", *words],
        input=text,
        capture_output=True,
        cwd=folder,
        timeout=scale_timeout(60),
        check=False,
    )
    return done.returncode, done.stdout, done.stderr


def make_url(cluster: Cluster) -> str:
    return cluster.access.make_url(cluster[0].port)


@pytest.mark.long
def test_arguments_run_as_one_command_in_the_urls_database(cluster: Cluster) -> None:
    url = make_url(cluster).replace("/0?", "/3?")
    assert run("-u", url, "RPUSH", "a", "x y", "--raw") == (0, b"2\n", b"")
    assert run("-u", make_url(cluster), "-n", "3", "LRANGE", "a", "0", "-1")[1] == b"x y\n--raw\n"


@pytest.mark.long
def test_the_connection_options_of_redis_cli_work(cluster: Cluster) -> None:
    options = f"-c -e -h 127.0.0.1 -p {cluster[0].port} --pass secret --no-auth-warning"
    files = dict(parse_qsl(urlsplit(make_url(cluster)).query))
    tls = [f"--{FILE_PARAMETERS[name]}={files[name]}" for name in FILE_PARAMETERS if name in files]
    assert run(*options.split(), "--tls", *tls, "SET", "{a}c", "1") == (0, b"OK\n", b"")
    assert run("-h", "elsewhere", "-u", make_url(cluster), "PING")[0] == 2


def test_piped_lines_keep_their_login_across_redirects(cluster: Cluster) -> None:
    lines = b'PING\nAUTH secret\nSET a "\\x00\xff"\n\nSET b 1\nGET a\n'
    code, output, errors = run("-u", make_url(cluster).replace(":secret@", ""), text=lines)
    assert (code, output) == (1, b"OK\nOK\nOK\n\x00\xff\n")
    assert errors.startswith(b"NOAUTH")


def test_a_script_is_redirected_only_to_the_nodes_of_the_cluster(cluster: Cluster) -> None:
    lines = b'EVAL "return 7" 1 a\nEVAL "return {err=ARGV[1]}" 0 "MOVED 1 127.0.0.1:1"\n'
    assert run("-u", make_url(cluster), text=lines) == (1, b"7\n", b"MOVED 1 127.0.0.1:1\n")


@pytest.mark.parametrize("form", ["CR", "mark and CRLF", "aligned"])
def test_a_script_means_the_same_however_it_is_saved(cluster: Cluster, form: str) -> None:
    script = READABLE[form]("SELECT 5\nSET b é\nGETDEL b\n")
    assert run("-u", make_url(cluster), text=script * 2) == (0, "OK\nOK\né\n".encode() * 2, b"")


@each_utf16_form
def test_a_script_in_utf16_is_refused(cluster: Cluster, save: Save) -> None:
    code, output, errors = run("-u", make_url(cluster), text=save("PING\n"))
    assert (code, output, NAMES_ENCODING in errors.decode()) == (4, b"", True)


@pytest.mark.parametrize("line", [b"SELECT 9999", b"AUTH nobody wrong"])
def test_a_script_stops_if_its_next_commands_would_run_differently(
    cluster: Cluster, line: bytes
) -> None:
    code, output, errors = run("-u", make_url(cluster), text=b"GET\nPING\n%b\nPING\n" % line)
    assert (code, output) == (1, b"PONG\n")
    assert b"%b has failed, so the rest" % line.split()[0] in errors


def test_an_error_is_escaped_although_values_are_not(cluster: Cluster) -> None:
    lines = b'ECHO "\x1b[2J"\nEVAL "return {err=ARGV[1]}" 0 "BAD \x1b]0;"'
    assert run("-u", make_url(cluster), text=lines) == (1, b"\x1b[2J\n", b"BAD \\x1b]0;\n")


def test_wrong_password_exits_with_code_3(cluster: Cluster) -> None:
    code, _, errors = run("-u", make_url(cluster).replace("secret", "wrong"), "PING")
    assert (code, b"authentication failed" in errors) == (3, True)


def test_the_prompt_completes_confirms_and_is_interrupted(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster[0]
    node.call("SET", "b", "kept")
    words = [*SENTRIO, "cli", "-u", make_url(cluster)]
    variables = {**os.environ, "TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1"}
    with on_terminal(words, variables, tmp_path) as terminal:

        def enter(keys: str, answer: str) -> None:
            terminal.type(keys)
            terminal.wait_for(answer)

        prompt = f"{node.endpoint}>"
        terminal.wait_for(prompt)
        enter("flushal\t", "FLUSHALL")
        enter("\r", "Run FLUSHALL? [y/N]")
        enter("\r", prompt)
        assert node.call("GET", "b") == "kept"
        enter("SELECT 2\r", "[2]>")
        enter("SUBSCRIBE news\r", "1) subscribe")
        node.call("PUBLISH", "news", "\x1b[2Jhello")
        terminal.wait_for('3) "\\x1b[2Jhello"')
        enter("\x03", "[2]>")
        enter("MONITOR\r", "OK")
        node.call("ECHO", "watched")
        terminal.wait_for('"watched"')
        enter("\x03", "[2]>")
        terminal.type("BLPOP b 0\r")
        cluster.wait_until(lambda: node.info("clients")["blocked_clients"] == "1")
        enter("\x03", "[2]>")
        enter("CLIENT INFO\r", "db=2")
        # Ctrl-D is lost unless the line editor has the terminal again. The editor announces that
        # with this sequence, as it has also done before the reply.
        terminal.text = terminal.text.partition("db=2")[2]
        terminal.wait_for("\x1b[?2004h")
        terminal.type("\x04")
        assert terminal.wait() == 0
