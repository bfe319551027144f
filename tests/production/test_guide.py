"""Runs the commands of the production guide, section by section, while clients write."""

from __future__ import annotations

import json
import os
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from typing import Any, Final

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from sentrio.testing import scale_timeout, wait_until
from tests.background import Background
from tests.conftest import require_program
from tests.hosts import UNPLUG, Host, Network
from tests.pages import PRODUCTION_GUIDE, list_command_lines, write_program
from tests.production.checkout import commit_version
from tests.production.machines import Machine, find_obstacle, write_script

LIMIT_SECONDS: Final = 180.0
WRITE_INTERVAL_SECONDS: Final = 0.02
BULK_KEYS: Final = 20_000


class Site:
    """Four hosts, and the operator's machine, on which the guide's commands run."""

    def __init__(self, network: Network, folder: Path) -> None:
        *hosts, self.laptop = network.hosts
        self.network = network
        self.machines = [Machine(host, folder) for host in hosts]
        self.checkout = folder / "checkout"
        self.checkout.mkdir()
        self.sections = list(
            dict.fromkeys(each.heading for each in list_command_lines(PRODUCTION_GUIDE))
        )
        self._state = folder / "shell"
        self._state.touch()
        self._environment = {**os.environ, "PATH": write_program(folder), "HOME": str(folder)}
        write_script(folder / "bin/ssh", Machine.format_ssh(folder))
        write_script(folder / "bin/scp", Machine.format_scp(folder))

    def run(self, script: str) -> str:
        """Run commands in the operator's shell, which keeps its variables and functions."""
        state = f"{{ declare -f; export -p; declare -p HOSTS; }} >{self._state}"
        done = subprocess.run(
            self.laptop.wrap(["bash", "-ec", f". {self._state}\n{script}\n{state}"]),
            cwd=self.checkout,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=scale_timeout(3 * LIMIT_SECONDS),
        )
        if done.returncode:
            logs = [each.run("journalctl -o cat -n 40 -u 'sentrio-*'") for each in self.machines]
            pytest.fail("\n".join([script, done.stdout, done.stderr, *logs]), pytrace=False)
        return done.stdout

    def follow(self, heading: str) -> None:
        """Run the commands of the guide's next section."""
        assert self.sections.pop(0) == heading
        lines = [line for line in list_command_lines(PRODUCTION_GUIDE) if line.heading == heading]
        self.run("\n".join(line.text for line in lines))

    def connect(self, host: Host, port: int = 6379) -> redis.Redis:
        """Return a client that verifies the certificate and its name. Use it on the laptop."""
        folder = self.checkout / "sentrio-deployment"
        password = json.loads((folder / "deployment.json").read_text())["password"]
        url = f"rediss://:{password}@{host.ip}:{port}?ssl_ca_certs={folder}/ca.crt"
        timeout = scale_timeout(20.0)
        return redis.Redis.from_url(url, socket_timeout=timeout, retry=Retry(NoBackoff(), 0))

    def check(self, shards: int) -> None:
        """Assert that the cluster has no warning, and each shard two copies on different hosts."""
        document = json.loads(
            self.run("sentrio status --wait 120 >&2; sentrio cluster check --strict --json")
        )
        copies = Counter(
            (n["master"] or n["id"], n["address"].split(":")[0]) for n in document["nodes"]
        )
        assert (len(document["shards"]), len(copies)) == (shards, 2 * shards)

    def read_server_info(self, *sections: str) -> list[Any]:
        """Return INFO of the first node, the router and the sentinel of three hosts."""
        found = []
        for machine in self.machines[:3]:
            for port in (7000, 6379, 26379):
                with closing(self.connect(machine.host, port)) as client:
                    found.append(client.info(*sections))
        return found


class Writer(Background):
    """Writes through one host's router. Each write is a transaction on two slots."""

    def __init__(self, site: Site, host: Host, prefix: str) -> None:
        super().__init__()
        self.acknowledged: list[str] = []
        self.errors: list[str] = []
        self._site = site
        self._host = host
        self._prefix = f"{prefix}:{host.ip}"

    def run(self) -> None:
        with self._site.laptop.inside(), closing(self._site.connect(self._host)) as client:
            for number in count():
                if self.stopping.wait(WRITE_INTERVAL_SECONDS):
                    return
                key = f"{self._prefix}:{number}"
                try:
                    transaction = client.pipeline()
                    transaction.incr(f"{key}:a")
                    transaction.incr(f"{key}:b")
                    transaction.execute()
                except redis.RedisError as error:
                    self.errors.append(repr(error))
                else:
                    self.acknowledged += [f"{key}:a", f"{key}:b"]

    def await_writes(self) -> None:
        """Wait until further writes have been acknowledged."""
        wanted = len(self.acknowledged) + 40
        wait_until(lambda: len(self.acknowledged) >= wanted, "more writes", LIMIT_SECONDS)


def assert_stored(site: Site, keys: Sequence[str]) -> None:
    """Assert that each of these keys was incremented exactly once."""
    with closing(site.connect(site.machines[1].host)) as client:
        for at in range(0, len(keys), 1000):
            chunk = keys[at : at + 1000]
            assert dict(zip(chunk, client.mget(chunk), strict=True)) == dict.fromkeys(chunk, b"1")


def list_acknowledged(writers: Sequence[Writer]) -> list[str]:
    return [key for writer in writers for key in list(writer.acknowledged)]


def read_files(folder: Path) -> dict[Path, tuple[bytes, int]]:
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in folder.iterdir()}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    for program in ("systemd-nspawn", "redis-cli"):
        require_program(program)
    if obstacle := find_obstacle():
        pytest.skip(obstacle)
    with Network(5, subnet="10.0.0") as network, ExitStack() as stack:
        site = Site(network, tmp_path)
        for machine in site.machines:
            stack.callback(machine.destroy)
            machine.boot()
        commit_version(site.checkout, 1)
        with site.laptop.inside():
            yield site


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_the_production_guide(site: Site) -> None:
    first, second, third, _ = site.machines
    site.follow("Deploy")
    site.follow("Connect your applications")
    bulk = [f"bulk:{number}" for number in range(BULK_KEYS)]
    with closing(site.connect(first.host)) as client:
        client.mset(dict.fromkeys(bulk, 1))

    writers = [Writer(site, each.host, "old") for each in (first, second, third)]
    with writers[0], writers[1], writers[2]:
        writers[0].await_writes()
        # Unplugged first, so that the others hear nothing, as in a power cut.
        site.network.cut([first.host], UNPLUG)
        first.destroy()
        for writer in writers[1:]:
            writer.await_writes()
        assert_stored(site, [*bulk, *list_acknowledged(writers)])
        site.run("sentrio status || test $? = 1")
        site.network.heal()
        first.boot()
        site.follow("Replace a lost host")
        site.check(shards=3)
        assert [writer.errors for writer in writers[1:]] == [[], []]
        assert_stored(site, [*bulk, *list_acknowledged(writers)])

        before = {info["run_id"] for info in site.read_server_info("server")}
        commit_version(site.checkout, 2)
        site.follow("Upgrade")
        site.check(shards=3)
        assert before.isdisjoint(info["run_id"] for info in site.read_server_info("server"))
        for machine, writer in zip(site.machines, writers, strict=False):
            assert "sentrio-2.dist-info" in machine.run("ls /opt/sentrio/current/lib/*/*")
            writer.await_writes()
        saved = [*bulk, *list_acknowledged(writers)]
        assert_stored(site, saved)

        site.follow("Back up")
    backup = read_files(site.checkout / "backup")

    for machine in (first, second, third):
        machine.destroy()
    for machine in (first, second, third):
        machine.boot()
    site.follow("Start over from a backup")
    site.check(shards=4)
    assert_stored(site, saved)
    with closing(site.connect(first.host)) as client:
        halves = Counter(key[:-2] for key in client.scan_iter("old:*", count=1000))
    assert set(halves.values()) == {2}, "the backup has torn a transaction"

    with Writer(site, second.host, "new") as writer:
        site.follow("Add a host")
        form = "systemctl show --property=ActiveState,ExecMainStatus sentrio-form"
        done = {"ActiveState=inactive", "ExecMainStatus=0"}
        wait_until(
            lambda: set(site.machines[3].run(form).split()) == done, "the new host", LIMIT_SECONDS
        )
        site.run("sentrio cluster failover --balance --yes")
        site.check(shards=5)

        def read_serials() -> set[str]:
            return {info["tls_server_cert_serial"] for info in site.read_server_info("tls")}

        serials = read_serials()
        site.follow("Renew the certificates")
        wait_until(lambda: serials.isdisjoint(read_serials()), "new certificates", LIMIT_SECONDS)
        writer.await_writes()
    assert writer.errors == []
    assert_stored(site, [*saved, *writer.acknowledged])
    assert read_files(site.checkout / "backup") == backup
    assert site.sections == []
