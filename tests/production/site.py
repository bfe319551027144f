"""The hosts of the production guide, the operator's shell, and a client that keeps writing."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from sentrio.testing import scale_timeout, wait_until
from tests.applications.packages import install_packages
from tests.production.machines import Machine, write_ssh
from tests.support.checkout.installation import ROOT
from tests.support.checkout.pages import PRODUCTION_GUIDE, list_command_lines, write_program
from tests.support.clients.background import Background
from tests.support.machines.hosts import UNPLUG, Network

ADDRESS: Final = "10.0.0.100"
LIMIT_SECONDS: Final = 180.0
WRITE_INTERVAL_SECONDS: Final = 0.02


class Site:
    """Five hosts by their IP addresses, and the operator's machine, where the commands run."""

    def __init__(self, network: Network, folder: Path) -> None:
        *hosts, self.laptop = network.hosts
        self.network = network
        self.machines = {host.ip: Machine(host, folder) for host in hosts}
        self.checkout = folder / "checkout"
        self.checkout.mkdir()
        self.sections = list(
            dict.fromkeys(each.heading for each in list_command_lines(PRODUCTION_GUIDE))
        )
        self.first_password = ""  # once it has been changed
        self.npm_packages = install_packages(ROOT / ".pytest_cache" / "d" / "applications")
        self._state = folder / "shell"
        self._state.touch()
        self._environment = {**os.environ, "PATH": write_program(folder), "HOME": str(folder)}
        write_ssh(folder)

    def run(self, script: str, code: int = 0) -> str:
        """Run commands in the operator's shell, which keeps its variables. Return their output."""
        done = subprocess.run(
            self.laptop.wrap(
                ["bash", "-ec", f". {self._state}\n{script}\nexport -p >{self._state}"]
            ),
            cwd=self.checkout,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=scale_timeout(5 * LIMIT_SECONDS),
        )
        if done.returncode != code:
            logs = [m.run("journalctl -n 40 -u 'sentrio-*'") for m in self.machines.values()]
            raise AssertionError("\n".join([script, done.stdout, done.stderr, *logs]))
        return done.stdout + (done.stderr if code else "")

    def follow(self, heading: str) -> None:
        """Run the commands of the guide's next section."""
        assert self.sections.pop(0) == heading
        lines = [line for line in list_command_lines(PRODUCTION_GUIDE) if line.heading == heading]
        self.run("\n".join(line.text for line in lines))

    def read_plan(self) -> Any:
        """Return the deployment's plan."""
        return json.loads((self.checkout / "sentrio-deployment/deployment.json").read_text())

    def list_planned(self) -> list[Machine]:
        """Return the hosts that the deployment has now."""
        return [self.machines[host["ip"]] for host in self.read_plan()["hosts"]]

    def find_holders(self) -> list[Machine]:
        """Return the hosts that have the applications' address."""
        return [m for m in self.machines.values() if f" {ADDRESS}/" in m.run("ip -o address")]

    def lose(self, machine: Machine) -> None:
        """Destroy a host. It is unplugged first, so the others hear nothing, as in a power cut."""
        self.network.cut([machine.host], UNPLUG)
        machine.destroy()

    def connect(
        self,
        ip: str = ADDRESS,
        port: int = 6379,
        *,
        retries: bool = False,
        follows: bool = False,
        **options: Any,
    ) -> redis.Redis:
        """Return a client that verifies the certificate.

        ``retries`` are redis-py's defaults. With ``follows``, new connections have the newest
        password.
        """
        return redis.Redis(
            ip,
            port,
            credential_provider=PlannedPassword(self) if follows else None,
            password=None if follows else self.read_plan()["password"],
            ssl=True,
            ssl_ca_certs=str(self.checkout / "sentrio-deployment/ca.crt"),
            socket_timeout=scale_timeout(20.0),
            **(options if retries else {"retry": Retry(NoBackoff(), 0), **options}),
        )

    def check(self, shards: int) -> None:
        """Assert that the cluster has no warning, and each shard two copies on different hosts."""
        document = json.loads(
            self.run("sentrio status --wait 120 >&2; sentrio cluster check --strict --json")
        )
        copies = Counter(
            (n["master"] or n["id"], n["address"].split(":")[0]) for n in document["nodes"]
        )
        assert (len(document["shards"]), len(copies)) == (shards, 2 * shards)
        assert {ip for _, ip in copies} == {machine.host.ip for machine in self.list_planned()}
        wait_until(lambda: len(self.find_holders()) == 1, "one holder", LIMIT_SECONDS)

    def await_drain(self) -> None:
        """Wait until the routers that were replaced have disconnected their clients and ended."""
        count_routers = "pgrep -cf '^sentrio .*router'"
        wait_until(
            lambda: {m.run(count_routers) for m in self.list_planned()} == {"1\n"},
            "the end of the former routers",
            LIMIT_SECONDS,
            interval=1.0,
        )

    def read_server_info(self, *sections: str) -> list[Any]:
        """Return INFO of the first node, the router and the sentinel of each host."""
        found = []
        for machine in self.list_planned():
            for port in (7000, 6379, 26379):
                with closing(self.connect(machine.host.ip, port)) as client:
                    found.append(client.info(*sections))
        return found


class PlannedPassword(redis.CredentialProvider):
    """Stands for the operator, who gives each new password to the applications."""

    def __init__(self, site: Site) -> None:
        self._site = site

    def get_credentials(self) -> tuple[str]:
        return (self._site.read_plan()["password"],)


@contextmanager
def open_site(folder: Path) -> Iterator[Site]:
    """Boot the first three hosts, and let this thread connect from the operator's machine."""
    with Network(6, subnet="10.0.0") as network, ExitStack() as stack:
        site = Site(network, folder)
        for machine in site.machines.values():
            stack.callback(machine.destroy)
        for machine in list(site.machines.values())[:3]:
            machine.boot()
        with site.laptop.inside():
            yield site


class Writer(Background):
    """Writes through the one address. Each write is a transaction that increments two new keys.

    ``acknowledged`` and ``failed`` have the common prefix of each write's keys.
    """

    def __init__(self, site: Site, prefix: str, *, retries: bool = False) -> None:
        super().__init__()
        self.acknowledged: list[str] = []
        self.failed: list[str] = []
        self.errors: list[str] = []
        self.longest_seconds = 0.0
        self._site = site
        self._prefix = prefix
        self._retries = retries

    def run(self) -> None:
        with self._site.laptop.inside(), self._connect() as write:
            for number in count():
                if self.stopping.wait(WRITE_INTERVAL_SECONDS):
                    return
                key, began = f"{self._prefix}:{number}", time.monotonic()
                if error := write(key):
                    self.errors.append(error)
                    self.failed.append(key)
                else:
                    self.acknowledged.append(key)
                self.longest_seconds = max(self.longest_seconds, time.monotonic() - began)

    @contextmanager
    def _connect(self) -> Iterator[Callable[[str], str]]:
        """Yield a function that makes one write, and returns its error or an empty string."""

        def write(key: str) -> str:
            transaction = client.pipeline()
            transaction.incr(f"{key}:a")
            transaction.incr(f"{key}:b")
            try:
                transaction.execute()
            except redis.RedisError as error:
                return repr(error)
            return ""

        with closing(self._site.connect(retries=self._retries, follows=True)) as client:
            yield write

    def await_writes(self) -> None:
        """Wait until further writes have been acknowledged."""
        wanted = len(self.acknowledged) + 20
        wait_until(lambda: len(self.acknowledged) >= wanted, "more writes", LIMIT_SECONDS)

    def verify(self) -> None:
        """Assert that acknowledged writes were applied once, and failed ones once or not at all."""
        assert set(read_writes(self._site, list(self.acknowledged))) == {(b"1", b"1")}
        assert set(read_writes(self._site, list(self.failed))) <= {(b"1", b"1"), (None, None)}


class IoredisWriter(Writer):
    """Makes the same writes with ioredis and its default settings."""

    @contextmanager
    def _connect(self) -> Iterator[Callable[[str], str]]:
        def write(key: str) -> str:
            assert process.stdout is not None
            print(key, file=process.stdin, flush=True)
            return str(json.loads(process.stdout.readline()))

        variables = {
            "NODE_PATH": str(self._site.npm_packages),
            "NODE_EXTRA_CA_CERTS": str(self._site.checkout / "sentrio-deployment/ca.crt"),
            "REDIS_URL": f"rediss://:{self._site.read_plan()['password']}@{ADDRESS}",
        }
        with subprocess.Popen(
            ["node", Path(__file__).with_name("writer.js")],
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            yield write


def read_writes(site: Site, writes: Sequence[str]) -> Iterator[tuple[Any, Any]]:
    """Yield the values of the two keys of each write."""
    # When HAProxy marks a lost router as down, it also closes the new connections assigned to it.
    with closing(site.connect(retries=True)) as client:
        for at in range(0, len(writes), 500):
            values: Any = client.mget(
                [f"{w}:{half}" for w in writes[at : at + 500] for half in "ab"]
            )
            yield from zip(values[::2], values[1::2], strict=True)
