"""The life of a release, with the commands of docs/how-to/kubernetes.md, under a client's writes.

Helm and the control plane are real, and the pods run their own commands (:mod:`tests.kubernetes`).
"""

from __future__ import annotations

import base64
import contextlib
import json
import shlex
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import trustme

from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.client.topology import parse_view
from sentrio.testing import scale_timeout, wait_until
from tests.kubernetes.control_plane import NAMESPACE, ControlPlane
from tests.kubernetes.kubelet import Kubelet, Pod
from tests.support.checkout.installation import ROOT
from tests.support.checkout.pages import KUBERNETES_GUIDE, list_command_lines
from tests.support.machines.hosts import find_obstacle

LIBRARY: Final = "#!lua name=shop\nredis.register_function('greet', function() return 'hi' end)"
COUNTERS: Final = 50
# A cluster client that checks the host names in certificates.
CLUSTER_CLIENT: Final = """
import os, redis
tls = {"ssl": True, "ssl_ca_certs": os.environ["TLS"] + "/ca.crt", "ssl_check_hostname": True}
host = "sentrio-cluster.default.svc"
client = redis.RedisCluster(host, 6379, password=os.environ["PASSWORD"], **tls)
print(all(client.set(f"direct:{number}", number) for number in range(20)))
"""


class Release:
    """The release `sentrio`, as an operator and an application see it."""

    def __init__(self, kubelet: Kubelet, *, tls: bool) -> None:
        self.kubelet = kubelet
        self.plane = kubelet.plane
        self.values: dict[str, Any] = {
            "shards": 3,
            "replicas": 1,
            "nodes": {"minReadySeconds": round(scale_timeout(3))},
            "sentinels": {"downAfterMilliseconds": round(scale_timeout(2000))},
        }
        self._tls = self._issue_certificate() if tls else None
        self._password = ""
        # By counter, the increments that were acknowledged, and those with an unknown outcome.
        self._acknowledged = [0] * COUNTERS
        self._unknown = [0] * COUNTERS

    def _issue_certificate(self) -> ssl.SSLContext:
        authority = trustme.CA()
        issued = authority.issue_cert("sentrio-cluster.default.svc", "*.sentrio-nodes.default.svc")
        files = {
            "ca.crt": authority.cert_pem,
            "tls.crt": issued.cert_chain_pems[0],
            "tls.key": issued.private_key_pem,
        }
        data = {name: blob.bytes().decode() for name, blob in files.items()}
        secret = {"metadata": {"name": "certificate"}, "stringData": data}
        self.plane.request("POST", f"{NAMESPACE}/secrets", secret)
        self.values["tls"] = {"enabled": True, "existingSecret": "certificate"}
        context = ssl.create_default_context(cadata=data["ca.crt"])
        context.check_hostname = False
        return context

    def follow(self, heading: str, **values: Any) -> None:
        """Change values, run the commands of a section of the page, and wait for good health."""
        self.values |= values
        file = self.plane.folder / "values.yaml"
        file.write_text(json.dumps(self.values))
        paths = {"values.yaml": file, "deploy/helm/sentrio": ROOT / "deploy/helm/sentrio"}
        lines = [line for line in list_command_lines(KUBERNETES_GUIDE) if line.heading == heading]
        assert lines
        for line in lines:
            program, *words = shlex.split(line.text)
            if words[0] == "exec":
                self.kubelet.pods[words[1]].execute(*words[3:])
            else:
                self.plane.run(program, *(paths.get(word, word) for word in words))
        encoded = self.plane.list("secrets")["sentrio"]["data"]["cluster-secret"]
        self._password = base64.b64decode(encoded).decode()
        self.wait_until_healthy()

    def call(self, pod: Pod, *words: str | int, port: int = 6379) -> Any:
        """Send a request to a pod. Raises OSError and ErrorReply."""
        with self.kubelet.client.inside(), contextlib.closing(self._connect(pod, port)) as client:
            return client.call(*words)

    def _connect(self, pod: Pod, port: int = 6379) -> BlockingConnection:
        login = Credentials(password=self._password)
        address = Address(pod.host.ip, port)
        return BlockingConnection(address, login, scale_timeout(20), tls=self._tls, decode=True)

    def find_master(self, shard: int) -> Pod:
        nodes = self.kubelet.list_running("node")
        pods = [pod for pod in nodes if pod.labels["sentrio/shard"] == str(shard)]
        (master,) = (pod for pod in pods if self.call(pod, "ROLE")[0] == "master")
        return master

    def promote(self, name: str) -> None:
        """Make a pod the master of its shard."""
        pod = self.kubelet.pods[name]
        if self.call(pod, "ROLE")[0] != "master":
            self.call(pod, "CLUSTER", "FAILOVER")
        wait_until(lambda: self.call(pod, "ROLE")[0] == "master", f"the promotion of {name}")
        self.wait_until_healthy()

    def replace(self, *pods: Pod, lose_volumes: bool = False) -> None:
        """Kill pods and delete them, and wait for their successors and for good health."""
        if lose_volumes:
            claims = [f"data-{pod.name}" for pod in pods]
            self.plane.run("kubectl", "delete", "pvc", "--wait=false", *claims)
        for pod in pods:
            pod.deleted.set()
            pod.kill()
        self.wait_until_healthy()

    def wait_until_healthy(self) -> None:
        problems = [""]

        def is_healthy() -> bool:
            try:
                self._check_health()
            except (AssertionError, ErrorReply, OSError, ValueError) as error:
                problems.append(repr(error))
                return False
            return True

        try:
            wait_until(is_healthy, "a healthy cluster", 120, interval=1)
        except BaseException as error:
            error.add_note(problems[-1])
            raise

    def _check_health(self) -> None:
        shards, replicas = self.values["shards"], self.values["replicas"]
        nodes, sentinels = map(self.kubelet.list_running, ("node", "sentinel"))
        assert (len(nodes), len(sentinels)) == (shards * (replicas + 1), 3)
        assert not [pod.name for pod in (*nodes, *sentinels) if not pod.is_ready]
        assert any(pod.is_ready for pod in self._list_routers())
        for pod in nodes:
            lines = parse_view(self.call(pod, "CLUSTER", "NODES")).lines.values()
            assert sorted(line.host for line in lines) == sorted(each.host.ip for each in nodes)
        for shard in range(shards):
            master = self.find_master(shard)
            report = parse_info(self.call(master, "INFO", "replication"))
            assert (report["sync_replicas"], report["sync_sentinels_ok"]) == (str(replicas), "3")
            view = parse_view(self.call(master, "CLUSTER", "NODES"))
            own, lines = view.own, view.lines.values()
            assert own.slots.bit_count() == pytest.approx(16384 / shards, 0.02)
            followers = [line.hostname for line in lines if line.master == own.id]
            assert all(name.startswith(f"sentrio-shard-{shard}-") for name in followers)
        for pod in sentinels:
            rows = self.call(pod, "SENTINEL", "MASTERS", port=26379)
            masters = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
            masters = [master for master in masters if "router" not in master["flags"]]
            found = [(m["flags"], m["num-slaves"], m["num-other-sentinels"]) for m in masters]
            assert found == [("master", str(replicas), "2")] * shards, pod.name

    def _list_routers(self) -> list[Pod]:
        return self.kubelet.list_running("router")

    @contextlib.contextmanager
    def writing(self) -> Iterator[list[str]]:
        """Increment counters through a router meanwhile, and check them afterwards.

        Yield the list of the errors that the application sees.
        """
        errors: list[str] = []
        before = sum(self._acknowledged)
        stop = threading.Event()
        thread = threading.Thread(target=self._write, args=(stop, errors))
        thread.start()
        try:
            yield errors
        finally:
            stop.set()
            thread.join()
        assert sum(self._acknowledged) > before
        router = self._list_routers()[0]
        values = self.call(router, "MGET", *(f"counter:{at}" for at in range(COUNTERS)))
        for value, certain, unknown in zip(values, self._acknowledged, self._unknown, strict=True):
            assert certain <= int(value or 0) <= certain + unknown
        print(f"{sum(self._acknowledged)} writes so far; errors: {errors}")

    def _write(self, stop: threading.Event, errors: list[str]) -> None:
        at = 0
        while not stop.wait(0.1):
            routers = [pod for pod in self._list_routers() if pod.is_ready]
            if not routers:
                continue
            router = routers[0]
            with self.kubelet.client.inside(), contextlib.closing(self._connect(router)) as client:
                while not stop.wait(0.02) and not router.deleted.is_set():
                    at = (at + 1) % COUNTERS
                    try:
                        client.call("INCR", f"counter:{at}")
                    except (ErrorReply, OSError) as error:
                        self._unknown[at] += 1
                        errors.append(str(error))
                        break
                    self._acknowledged[at] += 1


@contextlib.contextmanager
def installed(folder: Path, *, tls: bool, **values: Any) -> Iterator[Release]:
    if obstacle := find_obstacle():
        pytest.skip(obstacle)
    with ControlPlane(folder) as plane, Kubelet(plane) as kubelet:
        print(f"The logs of the pods are in {folder}")
        release = Release(kubelet, tls=tls)
        release.follow("Install", **values)
        yield release
        assert not [pod.name for pod in kubelet.pods.values() if pod.restarts]


@pytest.mark.long
@pytest.mark.timeout(0)
def test_scaling_and_upgrading(tmp_path: Path) -> None:
    with installed(tmp_path, tls=False) as release:
        release.follow("Check the cluster")
        release.call(release.kubelet.list_running("router")[0], "FUNCTION", "LOAD", LIBRARY)
        first = set(release.kubelet.list_running("node"))
        with release.writing() as errors:
            release.follow("Scale", shards=4)
            assert release.call(release.find_master(3), "FCALL", "greet", 0) == "hi"
            release.follow("Scale", shards=2)
            release.follow("Scale", shards=3, replicas=2)  # onto the volumes of before
            release.promote("sentrio-shard-0-2")
            release.follow("Scale", replicas=1)
        assert not errors
        assert len(first & set(release.kubelet.list_running("node"))) == 4
        with release.writing() as errors:
            release.follow("Upgrade", podAnnotations={"version": "next"})
        assert not errors
        assert not first & set(release.kubelet.list_running("node"))


@pytest.mark.long
@pytest.mark.timeout(0)
def test_lost_volumes_and_changed_addresses(tmp_path: Path) -> None:
    with installed(tmp_path, tls=True, shards=2) as release:
        kubelet = release.kubelet
        assert (
            kubelet.pods["sentrio-shard-0-0"].execute("python3", "-c", CLUSTER_CLIENT) == "True\n"
        )
        with release.writing() as errors:
            release.replace(release.find_master(0), lose_volumes=True)
            release.promote("sentrio-shard-1-0")
            release.follow("Replace a lost volume")
            release.replace(kubelet.pods["sentrio-sentinel-0"], lose_volumes=True)
            release.replace(release.find_master(1))
        assert not errors
        with release.writing():
            components = ("node", "sentinel", "manager")
            release.replace(*(pod for each in components for pod in kubelet.list_running(each)))
        with release.writing() as errors:
            release.replace(release.find_master(0))
        assert not errors


@pytest.mark.long
@pytest.mark.timeout(0)
def test_nodes_and_routers_load_the_modules(tmp_path: Path) -> None:
    modules = {"limiter": (ROOT / "examples/modules/limiter.py").read_text()}
    with installed(tmp_path, tls=False, shards=1, replicas=0, modules=modules) as release:
        router = next(pod for pod in release.kubelet.list_running("router") if pod.is_ready)
        assert [release.call(router, "LIMITER.ALLOW", "ada", 1) for _ in range(2)] == [1, 0]


@pytest.mark.long
@pytest.mark.timeout(0)
def test_a_shard_whose_keys_fit_nowhere_else_stays(tmp_path: Path) -> None:
    with installed(tmp_path, tls=False, shards=2, replicas=0) as release:
        with release.writing():
            wait_until(lambda: release.call(release.find_master(1), "DBSIZE") > 10, "some keys")
        release.call(release.find_master(0), "CONFIG", "SET", "maxmemory", 1)
        with pytest.raises(RuntimeError, match="pre-upgrade hooks failed"):
            release.follow("Scale", shards=1)
        release.call(release.find_master(0), "CONFIG", "SET", "maxmemory", 0)
        assert release.call(release.find_master(1), "DBSIZE") > 10
        with release.writing():
            release.follow("Scale")
