"""Clients that use a release through its Service while a scenario changes it."""

from __future__ import annotations

import contextlib
import json
import secrets
import subprocess
import time
from collections.abc import Iterator
from typing import Final

from sentrio.testing import scale_timeout, wait_until
from tests.kubernetes.client_pod import NAME, PROGRAMS, Ask, run_client
from tests.kubernetes.release import Release
from tests.support.checkout.installation import ROOT
from tests.support.clients.background import Background

RESEND_SECONDS: Final = 5.0  # redis-py's default timeout
WRITERS: Final = {
    "redis-py": PROGRAMS / "writer.py",
    "ioredis": ROOT / "tests/production/writer.js",
}


class Writer(Background):
    """Sends transactions that each increment two new keys, which are mostly in different shards."""

    def __init__(self, name: str, ask: Ask) -> None:
        super().__init__()
        self.name = name
        self.acknowledged: list[str] = []  # the prefixes of the keys
        self.errors: list[str] = []
        self.max_wait_seconds = 0.0
        self._ask = ask
        error = ask("warm-up")
        assert not error, f"{name}: {error}"

    def run(self) -> None:
        while not self.stopping.wait(0.1):
            prefix, began = secrets.token_hex(8), time.monotonic()
            if error := self._ask(prefix):
                self.errors.append(error)
            else:
                self.acknowledged.append(prefix)
            seconds = time.monotonic() - began
            self.max_wait_seconds = max(self.max_wait_seconds, seconds)
            if seconds > 1:
                print(f"{time.strftime('%X')}: {self.name} has waited for {seconds:.2f} s")

    def go_on(self) -> None:
        """Wait for several more writes."""
        goal = len(self.acknowledged) + 10
        wait_until(lambda: self.has_failed or len(self.acknowledged) > goal, "further writes", 60)


@contextlib.contextmanager
def writing(release: Release, *, has_outage: bool = False) -> Iterator[list[Writer]]:
    """Write with redis-py and ioredis meanwhile, and check that nothing is lost or doubled.

    A client that has timed out may send a write twice. With ``has_outage``, errors are allowed.
    """
    with contextlib.ExitStack() as stack:
        writers = []
        for name, source in WRITERS.items():
            ask = stack.enter_context(run_client(release.namespace, source))
            writers.append(stack.enter_context(Writer(name, ask)))
        yield writers
        for writer in writers:
            writer.go_on()
    router = release.list_pods("router")[0]
    for writer in writers:
        keys = [f"{prefix}:{half}" for prefix in writer.acknowledged for half in "ab"]
        counts = [int(value or 0) for value in release.call(router, "MGET", *keys)]
        lost, doubled = counts.count(0), sum(count > 1 for count in counts)
        print(
            f"{writer.name}: {len(writer.acknowledged)} transactions, {lost} keys lost, {doubled} "
            f"doubled, longest wait {writer.max_wait_seconds:.2f} s, errors: {writer.errors}"
        )
        assert not lost
        assert not doubled or writer.max_wait_seconds >= RESEND_SECONDS
        assert has_outage or not writer.errors


@contextlib.contextmanager
def checking_history(release: Release) -> Iterator[None]:
    """Run `sentrio chaos --observe` through the routers meanwhile, and assert its verdict."""
    nodes = ",".join(f"{pod.name}.sentrio-nodes:6379" for pod in release.list_pods("node"))
    words = ("sentrio-container", "workload", "--router=sentrio:6379", "--rate=50", "--json")
    command = release.namespace.wrap(NAME, "env", f"NODES={nodes}", *words)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        master = release.find_master(0)
        wait_until(lambda: release.call(master, "KEYS", "chaos:*"), "the workload", 60, interval=1)
        yield
        report = json.loads(process.communicate(timeout=scale_timeout(120))[0])
    longest = report["clients"]["router"]["longest"]
    print(
        f"history: {report['writes']} writes, {report['reads']} reads, linearizable: "
        f"{report['linearizable']}, longest wait at the routers {longest:.2f} s"
    )
    assert report["ok"], report
