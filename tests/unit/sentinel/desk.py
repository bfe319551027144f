"""A whole sentinel in the test's own process."""

from __future__ import annotations

from pathlib import Path

from sentrio.node.config import make_config
from sentrio.node.engine.component import find_component
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork
from sentrio.sentinel.composition import compose, set_defaults
from sentrio.sentinel.config_file import read_config
from sentrio.sentinel.driver import SentinelDriver
from tests.support.engine.faulty import FaultyFiles
from tests.support.engine.inprocess import FakeClock, LocalClient

MASTER = "sentinel monitor shop 127.0.0.1 7000 2\n"


class Desk:
    """A sentinel without running tasks, with simulated files and clock."""

    def __init__(self, path: Path, content: str = MASTER) -> None:
        self.path = path
        path.write_text(content)
        self.files = FaultyFiles()
        self.clock = FakeClock()
        self.log_path = path.with_suffix(".log")
        config = make_config()
        set_defaults(config)
        config.file = str(path)
        read_config(config)
        log = Log(self.clock, path=str(self.log_path))
        config.log_warnings(log.warning)
        self.server = compose(config, log, self.clock, SystemNetwork(), self.files)
        self.driver = find_component(self.server.engine.components, SentinelDriver)
        self.client = LocalClient(self.server.engine)

    def close(self) -> None:
        self.client.close()
        self.server.loop.close()

    @property
    def log(self) -> str:
        return self.log_path.read_text()
