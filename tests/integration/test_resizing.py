"""`sentrio up --shards` on a cluster that exists, and the tools that need no address beside it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import redis

from sentrio.testing import SENTRIO, free_port, free_port_range, scale_timeout, wait_until
from tests.support.clients.background import Background
from tests.support.operator.local_clusters import LIMIT


class LocalCluster:
    """A directory with a cluster of `sentrio up` that has a password and TLS."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.folder = directory / "sentrio-cluster"
        self.port = free_port_range(6)
        self.router = free_port()
        self.url = f"rediss://:sesame@127.0.0.1:{self.router}?ssl_ca_certs={self.folder}/tls/ca.crt"

    def run(self, *words: str, code: int = 0) -> str:
        done = subprocess.run(
            [*SENTRIO, *words],
            cwd=self.directory,
            capture_output=True,
            text=True,
            check=False,
            timeout=scale_timeout(LIMIT),
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    def start(self, *words: str) -> Any:
        access = ("--tls", "--password", "sesame", "--router", str(self.router))
        return json.loads(
            self.run("up", "--wait", "--json", "--port", str(self.port), *access, *words)
        )

    def connect(self) -> redis.Redis:
        return redis.Redis.from_url(self.url, socket_timeout=None)


class Incrementer(Background):
    """Increments a hundred keys in turn. Any error ends it."""

    def __init__(self, client: redis.Redis) -> None:
        super().__init__()
        self._client = client

    def run(self) -> None:
        for number in count():
            if self.stopping.wait(0.005):
                return
            assert self._client.incr(f"counter:{number % 100}") == number // 100 + 1


@pytest.fixture
def place(tmp_path: Path) -> Iterator[LocalCluster]:
    place = LocalCluster(tmp_path)
    yield place
    place.run("down")


def count_masters(document: Any) -> tuple[int, int]:
    """Return how many nodes have slots, and how many there are."""
    return sum(bool(node["slots_count"]) for node in document["nodes"]), len(document["nodes"])


@pytest.mark.timeout(scale_timeout(600))
# In CI, the commands of docs/tutorial/shop.md resize a cluster.
@pytest.mark.long
def test_a_cluster_grows_and_shrinks(place: LocalCluster) -> None:
    place.start("--shards", "1")
    secret = (place.folder / "secret.conf").read_text().split()[1]
    data = {f"key:{number}".encode(): os.urandom(2000) for number in range(2000)}
    with place.connect() as client, Incrementer(client):
        client.mset(data)
        assert count_masters(json.loads(place.run("up", "--shards", "2", "--json"))) == (2, 4)
        place.run(
            "cluster",
            "failover",
            str(place.port + 3),
            "--yes",
            "--tls",
            "-a",
            secret,
            "--insecure",
        )
        # The nodes that will go become the masters.
        place.run(
            "cluster", "add-node", str(place.port + 1), "--master-id", str(place.port + 3), "--yes"
        )
        place.run(
            "cluster", "add-node", str(place.port + 2), "--master-id", str(place.port), "--yes"
        )
        place.run("status", "--wait", "60")
        url = place.url.replace("sesame", secret)
        place.run("cluster", "failover", url, str(place.port + 2), "--yes")
        assert count_masters(json.loads(place.run("up", "--shards", "1", "--json"))) == (1, 2)
        assert not (place.folder / str(place.port + 2)).exists()
    assert place.run("status", "--wait", "60").startswith("Healthy: 1 shard, 2,100 keys")

    # A resize is interrupted, and continues at the next start.
    with subprocess.Popen(
        [*SENTRIO, "up", "--shards", "3"], cwd=place.directory, stdout=subprocess.PIPE
    ) as resize:
        assert resize.stdout is not None
        assert any(b"becomes a replica" in line for line in resize.stdout)
        place.run("down")
        resize.communicate()
    place.run("status", code=3)
    assert count_masters(place.start()) == (3, 6)
    place.run("down")
    document = place.start("--shards", "2")
    assert count_masters(document) == (2, 4)
    place.run("cluster", "call", "CONFIG", "SET", "maxmemory", "3500kb")
    assert "would exceed" in place.run("up", "--shards", "1", code=4)
    place.run("cluster", "call", "CONFIG", "SET", "maxmemory", "0")
    with place.connect() as client:
        assert client.mget(list(data)) == list(data.values())

    # The router still leads the tools to the nodes when a shard is gone.
    master = next(node for node in document["nodes"] if node["slots_count"])
    (replica,) = [node for node in document["nodes"] if node["master"] == master["id"]]
    os.kill(replica["process_id"], signal.SIGKILL)
    assert f"Replica {replica['address']}: down" in place.run("status", place.url, code=1)
    wait_until(lambda: "killed" in place.run("up", "--json"), "the supervisor to notice")
    assert "cannot be resized" in place.run("up", "--shards", "3", code=4)
    os.kill(master["process_id"], signal.SIGKILL)
    assert place.run("status", place.url, code=6).startswith("Down: 2 shards")
