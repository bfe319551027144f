"""A release of the chart, operated with the commands of docs/how-to/kubernetes.md."""

from __future__ import annotations

import json
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import trustme

from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import parse_view
from sentrio.testing import scale_timeout, wait_until
from tests.kubernetes.client_pod import PROGRAMS, Ask, create_client_pod, run_client
from tests.kubernetes.control_plane import Object
from tests.kubernetes.namespaces import Namespace
from tests.support.checkout.installation import ROOT
from tests.support.checkout.pages import KUBERNETES_GUIDE, list_command_lines


class PodStatus(NamedTuple):
    """What the API says about a pod."""

    name: str
    uid: str
    ip: str
    is_ready: bool
    restarts: int


def _read_pod(pod: Object) -> PodStatus:
    metadata, status = pod["metadata"], pod["status"]
    conditions = {each["type"]: each["status"] for each in status.get("conditions", ())}
    restarts = sum(each["restartCount"] for each in status.get("containerStatuses", ()))
    is_ready = conditions.get("Ready") == "True"
    return PodStatus(metadata["name"], metadata["uid"], status.get("podIP", ""), is_ready, restarts)


class Release:
    """The release `sentrio`. ``stack`` ends the programs that run in its client pod."""

    def __init__(self, namespace: Namespace, folder: Path, stack: ExitStack) -> None:
        self.namespace = namespace
        repository, _, tag = namespace.image.rpartition(":")
        self.values: dict[str, Any] = {
            "image": {"repository": repository, "tag": tag},
            "shards": 3,
            "replicas": 1,
            # Readiness alone must make a rolling restart safe.
            "nodes": {"minReadySeconds": 0},
            "sentinels": {"downAfterMilliseconds": round(scale_timeout(2000))},
        }
        self._file = folder / "values.yaml"
        self._stack = stack
        self._relay: Ask | None = None

    def enable_tls(self) -> None:
        """Issue a certificate, and name it in the values."""
        authority = trustme.CA()
        domain = f"{self.namespace.name}.svc"
        services = ("sentrio", "sentrio-cluster", "*.sentrio-nodes")
        issued = authority.issue_cert("sentrio", *(f"{name}.{domain}" for name in services))
        files = {
            "ca.crt": authority.cert_pem,
            "tls.crt": issued.cert_chain_pems[0],
            "tls.key": issued.private_key_pem,
        }
        data = {name: blob.bytes().decode() for name, blob in files.items()}
        self.namespace.create("Secret", "certificate", stringData=data)
        self.values["tls"] = {"enabled": True, "existingSecret": "certificate"}

    def follow(self, heading: str, **values: Any) -> None:
        """Call :meth:`run_section`, and wait for good health."""
        self.run_section(heading, **values)
        self.wait_until_healthy()

    def run_section(self, heading: str, **values: Any) -> None:
        """Change values, and run the commands of a section of the page."""
        self.values |= values
        self._file.write_text(json.dumps(self.values))
        paths = {"values.yaml": self._file, "deploy/helm/sentrio": ROOT / "deploy/helm/sentrio"}
        lines = [line for line in list_command_lines(KUBERNETES_GUIDE) if line.heading == heading]
        assert lines
        for line in lines:
            program, *words = shlex.split(line.text)
            if words[0] == "install" and "--values" not in words:
                words += ["--values", "values.yaml"]
            if words[0] == "exec":
                self.execute(words[1], *words[3:])
            else:
                self.namespace.run(program, *(paths.get(word, word) for word in words))

    def execute(self, pod: str, *words: str) -> str:
        """Run a command in a pod. Assert success, and return its output."""
        done = subprocess.run(
            self.namespace.wrap(pod, *words),
            input="",
            capture_output=True,
            text=True,
            timeout=scale_timeout(120),
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def call(self, pod: PodStatus, *words: str | int, port: int = 6379) -> Any:
        """Send a request to a pod. Raises ConnectionError, also for an error reply."""
        if self._relay is None:
            create_client_pod(self.namespace)
            client = run_client(self.namespace, PROGRAMS / "relay.py")
            self._relay = self._stack.enter_context(client)
        error, reply = self._relay(json.dumps([pod.ip, port, *words]))
        if error:
            raise ConnectionError(f"{pod.name}: {error}")
        return reply

    def list_pods(self, *components: str) -> list[PodStatus]:
        """Return the pods of these components that have not been deleted."""
        selector = f"--selector=app.kubernetes.io/component in ({','.join(components)})"
        pods = self.namespace.get("pods", selector)["items"]
        return [_read_pod(pod) for pod in pods if "deletionTimestamp" not in pod["metadata"]]

    def find_pod(self, name: str) -> PodStatus:
        return _read_pod(self.namespace.get("pod", name))

    def find_master(self, shard: int) -> PodStatus:
        pods = [pod for pod in self.list_pods("node") if f"-shard-{shard}-" in pod.name]
        (master,) = (pod for pod in pods if self.call(pod, "ROLE")[0] == "master")
        return master

    def promote(self, name: str) -> None:
        """Make a pod the master of its shard."""
        pod = self.find_pod(name)
        if self.call(pod, "ROLE")[0] != "master":
            self.call(pod, "CLUSTER", "FAILOVER")
        wait_until(lambda: self.call(pod, "ROLE")[0] == "master", f"the promotion of {name}")
        self.wait_until_healthy()

    def replace(self, *pods: PodStatus, lose_volumes: bool = False) -> None:
        """Delete pods without a grace period, and wait for their successors and for good health."""
        names = [pod.name for pod in pods]
        if lose_volumes:
            claims = [f"data-{name}" for name in names]
            self.namespace.run("kubectl", "delete", "pvc", "--wait=false", *claims)
        self.namespace.run("kubectl", "delete", "pod", "--grace-period=0", "--force", *names)
        self.wait_until_healthy()

    def wait_until_healthy(self) -> None:
        problems = [""]

        def is_healthy() -> bool:
            try:
                self._check_health()
            except (AssertionError, OSError, ValueError) as error:
                problems.append(repr(error))
                return False
            return True

        try:
            wait_until(is_healthy, "a healthy cluster", 180, interval=2)
        except BaseException as error:
            error.add_note(problems[-1])
            raise

    def _check_health(self) -> None:
        shards, replicas = self.values["shards"], self.values["replicas"]
        nodes, sentinels = map(self.list_pods, ("node", "sentinel"))
        assert (len(nodes), len(sentinels)) == (shards * (replicas + 1), 3)
        assert not [pod.name for pod in (*nodes, *sentinels) if not pod.is_ready]
        assert any(pod.is_ready for pod in self.list_pods("router"))
        for pod in nodes:
            lines = parse_view(self.call(pod, "CLUSTER", "NODES")).lines.values()
            assert sorted(line.host for line in lines) == sorted(each.ip for each in nodes)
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
