"""Kubernetes manifests: what they refer to exists, and is consistent."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from sentrio.node.config import make_config
from tests.containers import record
from tests.installation import ROOT

Object = dict[str, Any]
FOLDER: Final = ROOT / "deploy" / "kubernetes"
VERSIONS: Final = {
    **dict.fromkeys(("ConfigMap", "Secret", "Service"), "v1"),
    "PodDisruptionBudget": "policy/v1",
    "StatefulSet": "apps/v1",
    "Job": "batch/v1",
}
NAME: Final = "app.kubernetes.io/name"
# The fields that we use in kinds that kubectl cannot check without a server.
FIELDS: Final = {
    "Service": {"clusterIP", "publishNotReadyAddresses", "selector", "ports"},
    "PodDisruptionBudget": {"minAvailable", "maxUnavailable", "selector"},
}


def objects() -> list[Object]:
    """Return all objects of the manifests."""
    names = yaml.safe_load((FOLDER / "kustomization.yml").read_text())["resources"]
    assert {path.name for path in FOLDER.iterdir()} == {"kustomization.yml", *names}
    return [item for name in names for item in yaml.safe_load_all((FOLDER / name).read_text())]


def of_kind(kind: str) -> dict[str, Object]:
    return {item["metadata"]["name"]: item for item in objects() if item["kind"] == kind}


def workloads() -> Iterator[tuple[Object, Object]]:
    """Yield the StatefulSets and jobs, each with the template of its pods."""
    for item in objects():
        if "template" in item.get("spec", {}):
            yield item, item["spec"]["template"]


def labels(item: Object) -> Object:
    found: Object = item["metadata"]["labels"]
    return found


def test_objects() -> None:
    seen = set()
    for item in objects():
        kind, name = item["kind"], item["metadata"]["name"]
        assert item["apiVersion"] == VERSIONS[kind]
        assert (kind, name) not in seen
        seen.add((kind, name))
        assert labels(item)[NAME]
        assert set(item.get("spec", {})) <= FIELDS.get(kind, set(item.get("spec", {}))), name


def test_selectors_find_their_pods() -> None:
    pods = {labels(pod)[NAME]: pod for _, pod in workloads()}
    for workload, pod in workloads():
        if workload["kind"] == "StatefulSet":
            assert workload["spec"]["selector"]["matchLabels"] == labels(pod)
            service = of_kind("Service")[workload["spec"]["serviceName"]]
            assert service["spec"]["clusterIP"] == "None"
            # DNS must list pods that are not ready: none is ready before the cluster is formed.
            assert service["spec"]["publishNotReadyAddresses"] is True
            assert workload["spec"]["podManagementPolicy"] == "Parallel"
            rules = json.dumps(pod["spec"]["affinity"]["podAntiAffinity"])
            assert json.dumps(labels(pod)) in rules
            budget = of_kind("PodDisruptionBudget")[workload["metadata"]["name"]]
            assert budget["spec"]["selector"]["matchLabels"] == labels(pod)
    for service in of_kind("Service").values():
        container = pods[service["spec"]["selector"][NAME]]["spec"]["containers"][0]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        for port in service["spec"]["ports"]:
            # The router has the port at which clients look for a server.
            wanted = 6379 if port["targetPort"] == "router" else ports[port["targetPort"]]
            assert port["port"] == wanted


def test_pods() -> None:
    for workload, pod in workloads():
        spec = pod["spec"]
        assert spec["securityContext"]["runAsNonRoot"] is True
        assert spec["automountServiceAccountToken"] is False
        claims = workload["spec"].get("volumeClaimTemplates", [])
        volumes = {volume["name"] for volume in spec["volumes"]}
        volumes |= {claim["metadata"]["name"] for claim in claims}
        (container,) = spec["containers"]
        mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
        assert set(mounts) == volumes
        assert container["securityContext"]["readOnlyRootFilesystem"] is True
        assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
        assert container["resources"]["limits"]["memory"]
        for source in container["envFrom"]:
            assert source["configMapRef"]["name"] in of_kind("ConfigMap")
        for variable in container["env"]:
            secret = variable.get("valueFrom", {}).get("secretKeyRef")
            if secret is not None:
                assert secret["key"] in of_kind("Secret")[secret["name"]]["stringData"]
        if workload["kind"] == "StatefulSet":
            assert mounts["data"] == "/data"
            paths = {
                name: container[name]["httpGet"]["path"]
                for name in ("startupProbe", "livenessProbe", "readinessProbe")
            }
            assert list(paths.values()) == ["/healthz", "/healthz", "/readyz"]


def test_nodes_are_the_pods() -> None:
    for name, item in of_kind("StatefulSet").items():
        settings = of_kind("ConfigMap")[name]["data"]
        if "NODES" in settings:
            expected = [f"{name}-{n}.{name}:6379" for n in range(item["spec"]["replicas"])]
            assert settings["NODES"].split() == expected
            each = int(settings["REPLICAS"]) + 1
            assert item["spec"]["replicas"] % each == 0
            assert item["spec"]["replicas"] // each >= 3


def test_command_line_is_that_of_a_node() -> None:
    container = of_kind("StatefulSet")["sentrio"]["spec"]["template"]["spec"]["containers"][0]
    settings = dict(of_kind("ConfigMap")["sentrio"]["data"])
    settings["NODES"] = ""
    settings |= {"NODE_NAME": "sentrio-0.sentrio", "PASSWORD": ""}
    arguments, text = record(container["args"], settings)
    config = make_config()
    config.read_text(text.encode(), "the file and standard input")
    config.read_options([os.fsencode(word) for word in arguments[2:-1]])
    config.check()
    assert config.integer("port") == 6379
    assert config.text("cluster-announce-hostname") == "sentrio-0.sentrio"
    assert config.boolean("sync-replication")
    sentinels = of_kind("StatefulSet")["sentrio-sentinel"]["spec"]
    assert list(config.values("sync-sentinels")) == [
        f"sentrio-sentinel-{n}.{sentinels['serviceName']}:26379"
        for n in range(sentinels["replicas"])
    ]


def require(name: str) -> str:
    """Return the program's path. Skip the test if it is not installed."""
    path = shutil.which(name)
    if path is None:
        pytest.skip(f"needs {name}")
    return path


def contains(whole: Any, part: Any) -> bool:
    """Return whether ``whole`` contains everything in ``part``."""
    if isinstance(part, dict):
        return isinstance(whole, dict) and all(
            name in whole and contains(whole[name], value) for name, value in part.items()
        )
    if isinstance(part, list):
        return (
            isinstance(whole, list)
            and len(whole) == len(part)
            and all(contains(a, b) for a, b in zip(whole, part, strict=True))
        )
    return bool(whole == part)


def test_kubernetes_knows_every_field(tmp_path: Path) -> None:
    """Without a server, kubectl parses a workload by its types, and drops unknown fields."""
    kubectl = require("kubectl")
    for number, (item, _) in enumerate(workloads()):
        path = tmp_path / f"{number}.json"
        path.write_text(json.dumps(item))
        done = subprocess.run(
            [kubectl, "set", "image", "--local", "-f", path, "*=other", "-o", "json"],
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        item["spec"]["template"]["spec"]["containers"][0]["image"] = "other"
        assert contains(json.loads(done.stdout), item), item["metadata"]["name"]


def test_kustomization_is_built() -> None:
    done = subprocess.run(
        [require("kubectl"), "kustomize", FOLDER], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert len(list(yaml.safe_load_all(done.stdout))) == len(objects())


def test_each_pod_has_a_port_for_clients_outside() -> None:
    done = subprocess.run(
        [require("kubectl"), "kustomize", FOLDER.with_name("kubernetes-outside")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    built = {
        (each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout)
    }
    workload = built["StatefulSet", "sentrio"]["spec"]
    container = workload["template"]["spec"]["containers"][0]
    settings = {each["name"]: each.get("value", "") for each in container["env"]}
    for number in range(workload["replicas"]):
        service = built["Service", f"sentrio-outside-{number}"]["spec"]
        pod = f"sentrio-{number}"
        assert service["selector"] == {"statefulset.kubernetes.io/pod-name": pod}
        (port,) = service["ports"]
        variables = {**settings, "OUTSIDE_ADDRESS": "203.0.113.5", "HOSTNAME": pod}
        variables["NODE_NAME"] = f"{pod}.sentrio"
        arguments, _ = record(container["args"], variables)
        config = make_config()
        config.read_options([os.fsencode(word) for word in arguments[2:-1]])
        announced = config.formatted("cluster-announce-for").decode()
        assert announced.endswith(f" 0.0.0.0/0 203.0.113.5 {port['nodePort']}")
        assert " 10.0.0.0/8 * * " in f" {announced} "
