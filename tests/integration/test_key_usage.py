"""`sentrio cluster memory`, and the names of Sentrio's own connections."""

from __future__ import annotations

import json
import os
import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
import redis
import trio

from sentrio.cluster.operator.admin.key_usage import KeyScan, KeyUsage, measure_keys
from sentrio.cluster.operator.cli.display import EventDisplay
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import SENTRIO, Cluster, Server, free_port_range, wait_until
from tests.conftest import require_newest, require_oracle
from tests.support.operator.consoles import running_up


def run(*words, password=""):
    environment = {**os.environ, "SENTRIO_AUTH": password}
    command = [*SENTRIO, *words]
    return subprocess.run(command, capture_output=True, text=True, env=environment, check=False)


def test_the_report_as_tables_and_as_json():
    with Cluster(shards=2, replicas=0) as cluster:
        keys = {f"cart:{n}": n for n in range(500)} | {b"\x1b[2J:\xff": os.urandom(300_000), "x": 1}
        cluster.cluster_client().mset_nonatomic(keys)
        done = run("cluster", "memory", cluster.router.endpoint)
        assert done.returncode == 0, done.stderr
        assert "\x1b" not in done.stdout
        assert re.search(r'"\\x1b\[2J:"\* +1 .*\ncart:\* +500 .*\n\(other keys\) +1 ', done.stdout)
        assert re.search(r"OK  Database 0 has [\d.]+K in 502 keys.\n$", done.stdout)
        words = ["cluster", "memory", cluster[0].endpoint, "--json"]
        report = json.loads(run(*words, "--top", "1").stdout)
        assert [each["key"] for each in report["biggest"]] == [r'"\x1b[2J:\xff"']
        assert report["bytes"] > report["biggest"][0]["bytes"] > 300_000
        assert json.loads(run(*words, "--db", "3").stdout)["keys"] == 0
        assert "DB index is out of range" in json.loads(run(*words, "--db", "99").stdout)["error"]


@pytest.mark.long_except("many slots")
@pytest.mark.parametrize("kind", ["many slots", "one slot", "redis"])
def test_each_key_counts_once_although_its_master_restarts(kind):
    """The restart comes after the second page."""
    engine = require_newest() if kind == "redis" else ""
    deployment = Server(engine=engine) if engine else Cluster(shards=2, replicas=0)
    with deployment:
        tag = "{b}" if kind == "one slot" else ""
        client = deployment.client()
        client.mset({f"cart:{tag}{n}": n for n in range(3000)})
        master = deployment[0] if engine else deployment.master_of("b")
        master.call("SAVE")
        lines, restarts = [], []

        class InterruptedUsage(KeyUsage):
            def add(self, batch):
                super().add(batch)
                if self.totals.keys > 300 and not restarts:
                    restarts.append(self.totals.keys)
                    master.kill()
                    master.start()

        async def measure():
            pool = NodePool(SystemNetwork(), Address(*master.address), Credentials(), 10)
            with closing(pool):
                await measure_keys(pool, KeyScan(0, 30), usage, EventDisplay(lines.append))

        usage = InterruptedUsage(5)
        trio.run(measure)
        assert any(line.startswith("Waiting: ") for line in lines)
        assert [(each.name, each.keys) for each in usage.prefixes] == [(b"cart:", 3000)]


@pytest.mark.long
def test_all_own_connections_have_names(tmp_path: Path):
    words = ["--shards=1", f"--port={free_port_range(3)}", "--archive", str(tmp_path / "archive")]
    with running_up(tmp_path / "up", *words) as up:

        def list_names():
            names = set()
            for node in up["nodes"]:
                with redis.Redis(port=node["port"], client_name="test") as client:
                    names |= {
                        re.sub(r"-\w{8}-", "-", each["name"]) for each in client.client_list()
                    }
            return names

        own = {"up", "router", "server", "master", "console", "cluster-backup"}
        expected = {"test", "sentinel-cmd", "sentinel-pubsub", *(f"sentrio-{n}" for n in own)}
        try:
            wait_until(lambda: list_names() == expected, "the names")
        except TimeoutError:
            assert list_names() == expected


@pytest.mark.parametrize("engine", ["sentrio", "redis 7"])
def test_a_name_needs_no_right_and_hides_no_refusal(engine):
    with Server(engine=require_oracle() if engine == "redis 7" else "") as server:
        node = server[0]
        node.call("ACL", "SETUSER", "ann", "on", ">pen", "+client|getname")
        url = f"redis://ann:pen@{node.endpoint}"
        done = run("cli", "-u", url, "CLIENT", "GETNAME")
        assert done.stdout == "sentrio-cli\n", done.stderr
        assert not [entry for entry in node.call("ACL", "LOG") if "etname" in str(entry)]
        with redis.Redis(*node.address, single_connection_client=True) as only:
            only.config_set("maxclients", 1)
            assert "max number of clients" in run("cli", "-p", str(node.port), "PING").stderr
