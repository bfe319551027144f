"""Reads a sentinel's state from the text of a configuration file."""

from __future__ import annotations

from pathlib import Path

from sentrio.node.config import Config, make_config
from sentrio.sentinel.config_file import ConfigReader
from sentrio.sentinel.monitor.state import SentinelState, is_ip

NOW = 1_700_000_000_000


def find_ip(host: str) -> str:
    """Return the IP of a host. Only one host name is known."""
    return host if is_ip(host) else {"shop.example": "10.0.0.1"}.get(host, "")


def parse(path: Path, content: str) -> tuple[SentinelState, Config]:
    path.write_text(content)
    config = make_config()
    config.adopt("port", 26379)
    config.file = str(path)
    config.read_file(str(path))
    state = SentinelState("")
    ConfigReader(state, find_ip, NOW).read(config.statements("sentinel"))
    return state, config
