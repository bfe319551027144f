"""The process title that `ps` shows."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from sentrio.node.config import ConfigFileError, make_config
from sentrio.node.server.title import Title


@pytest.mark.parametrize(
    ("lines", "mode", "title"),
    [
        ("", "standalone", "sentrio *:6379"),
        ("port 7000\nbind 127.0.0.1 ::1", "cluster", "sentrio 127.0.0.1:7000 [cluster]"),
        ("port 26379", "sentinel", "sentrio *:26379 [sentinel]"),
        ("port 0\nunixsocket /run/s", "standalone", "sentrio unixsocket:/run/s"),
        ("port 0\ntls-port 7001", "standalone", "sentrio *:7001"),
        (
            "port 7\nproc-title-template ' {{{port} {tls-port} {unixsocket} {config-file}}  '",
            "cluster",
            "{7 0  -}",
        ),
        # Fields of the template may be empty.
        ("proc-title-template '{server-mode}'", "standalone", "sentrio"),
    ],
)
def test_templates(lines: str, mode: str, title: str) -> None:
    config = make_config()
    config.read_text(f"set-proc-title no\n{lines}".encode(), "test")
    assert Title(config, mode).describe() == title


@pytest.mark.parametrize("template", ["", " ", "{title}", " {title} ", "\\x00{port}", "{title"])
def test_templates_that_are_refused(template: str) -> None:
    with pytest.raises(ConfigFileError, match="template format is invalid"):
        make_config().read_text(f'proc-title-template "{template}"'.encode(), "test")


@pytest.mark.skipif(not Path("/proc/self/cmdline").exists(), reason="needs /proc")
def test_invalid_utf_8_in_the_title_is_replaced() -> None:
    child = os.fork()
    if not child:
        try:
            config = make_config()
            config.read_text(b"port 7\nproc-title-template '\xe9t\xc3\xa9 {port}'", "test")
            Title(config, "standalone")
            shown = Path("/proc/self/cmdline").read_bytes().rstrip(b"\0")
            os._exit(0 if shown == b"?t\xc3\xa9 7" else 1)
        finally:
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
