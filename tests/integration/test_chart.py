"""The Helm chart: what it renders, and what a real Kubernetes control plane makes of that."""

from __future__ import annotations

import json
import os
import runpy
import socketserver
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import takewhile
from pathlib import Path
from subprocess import PIPE, CompletedProcess, Popen
from typing import Any, Final

import pytest
import yaml

from docgen.pages.configuration import write_names
from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.login import Credentials
from sentrio.node.config import Config, make_config
from sentrio.node.protocol.peer_version import PROTOCOL_VERSION
from sentrio.node.system.memory_budget import find_maxmemory
from sentrio.node.system.version import SENTRIO_VERSION
from sentrio.testing import Cluster, scale_timeout, wait_until
from tests.kubernetes.control_plane import ControlPlane, Object, run_program
from tests.support.checkout.installation import ROOT
from tests.support.machines.containers import CONTAINER, Programs, record

CHART: Final = ROOT / "deploy" / "helm" / "sentrio"
REQUIRED: Final = "requiredDuringSchedulingIgnoredDuringExecution"
AWAY_FROM_BATCH: Final = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "batch"}}}
EVERYTHING: Final = {
    "shards": 4,
    "replicas": 2,
    "image": {"pullSecrets": ["registry"]},
    "nodes": {"storage": {"className": "fast"}},
    "sentinels": {"count": 5},
    "routers": {"count": 1, "service": {"type": "LoadBalancer", "annotations": {"a": "b"}}},
    "tls": {"enabled": True},
    "archive": {"url": "s3://backups/shop", "existingSecret": "store", "restoreFrom": "s3://old"},
    "modules": {"shop": 'module = Module("shop")\n'},
    "outside": {"enabled": True},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "database", "operator": "Exists"}],
    "priorityClassName": "system-cluster-critical",
    "podAnnotations": {"team": "shop"},
    "podLabels": {"tier": "data", "app.kubernetes.io/name": "ignored"},
    "commonLabels": {"owner": "ada"},
    "commonAnnotations": {"ticket": "7"},
    "affinity": {"podAntiAffinity": {REQUIRED: [AWAY_FROM_BATCH]}},
    "serviceAccount": {"annotations": {"role": "archiver"}},
    "auth": {"usersSecret": "users"},
}
CUSTOM_KINDS: Final = ("Issuer", "Certificate", "ServiceMonitor")


def render(**values: Any) -> dict[str, Object]:
    """Return the objects of the release `shop`, by `Kind/name`."""
    text = run_program("helm", "template", "shop", CHART, "--values=-", given=json.dumps(values))
    items = [item for item in yaml.safe_load_all(text) if item]
    objects = {f"{item['kind']}/{item['metadata']['name']}": item for item in items}
    assert len(objects) == len(items)
    return objects


def read_config(workload: Object, **variables: str) -> Config:
    """Return the configuration with which a workload's container starts its server."""
    (container,) = workload["spec"]["template"]["spec"]["containers"]
    given = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    given |= {"NODE_NAME": "pod", "PASSWORD": "secret", **variables}
    arguments, text = record(container["args"], given)
    config = make_config()
    config.read_text(text.encode(), "the file and standard input")
    config.read_options([os.fsencode(word) for word in arguments[2:-1]])
    config.check()
    return config


def test_routers_are_replicated_and_spread_across_hosts() -> None:
    objects = render()
    routers = objects["Deployment/shop-sentrio-router"]["spec"]
    labels, pod = routers["selector"]["matchLabels"], routers["template"]["spec"]
    assert routers["replicas"] >= 2
    assert objects["Service/shop-sentrio"]["spec"]["selector"] == labels
    assert pod["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/readyz"
    assert "kubernetes.io/hostname" in [c["topologyKey"] for c in pod["topologySpreadConstraints"]]
    budget = objects["PodDisruptionBudget/shop-sentrio-router"]["spec"]
    assert budget == {"maxUnavailable": 1, "selector": {"matchLabels": labels}}


def test_handovers_get_the_grace_period_and_sentinels_the_weight_of_a_node() -> None:
    objects = render()
    shard, sentinels = (objects[f"StatefulSet/shop-sentrio-{n}"] for n in ("shard-0", "sentinel"))
    assert read_config(shard).integer("shutdown-timeout") == 90
    node, sentinel = (
        each["spec"]["template"]["spec"]["containers"][0] for each in (shard, sentinels)
    )
    assert sentinel["resources"]["requests"]["cpu"] == node["resources"]["requests"]["cpu"]


def test_the_chart_has_the_version_of_the_program() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == SENTRIO_VERSION
    run_program("helm", "lint", "--strict", CHART)


def test_the_values_can_make_a_cache() -> None:
    objects = render(nodes={"config": {"appendonly": False, "save": ""}})
    config = read_config(objects["StatefulSet/shop-sentrio-shard-0"])
    assert "appendonly" in config.loaded
    assert (config.boolean("appendonly"), config.save_points()) == (False, [])


def test_directives_reach_the_servers() -> None:
    directives = {"maxclients": 2_000_000, "lazyfree-lazy-expire": True, "save": "900 1"}
    objects = render(nodes={"config": directives}, routers={"config": {"timeout": 60}})
    config = read_config(objects["StatefulSet/shop-sentrio-shard-2"])
    assert config.integer("maxclients") == 2_000_000
    assert config.boolean("lazyfree-lazy-expire")
    assert config.formatted("save") == b"900 1"
    assert not config.boolean("cluster-require-full-coverage")
    assert config.text("cluster-secret") == "secret"  # for a Secret with a password alone
    assert list(config.values("sync-sentinels")) == [
        f"shop-sentrio-sentinel-{number}.shop-sentrio-sentinel.default.svc:26379"
        for number in range(3)
    ]
    assert read_config(objects["Deployment/shop-sentrio-router"]).integer("timeout") == 60


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ({"shards": 0}, "shards"),
        ({"shard": 4}, "shard"),
        ({"sentinels": {"count": 2}}, "count"),
        ({"nodes": {"config": {"requirepass": "x"}}}, "sets the directive requirepass itself"),
        ({"nodes": {"config": {"maxmemroy": "1gb"}}}, "nodes.config .* directive maxmemroy"),
        ({"routers": {"config": {"timout": 1}}}, "routers.config .* directive timout"),
        ({"nodes": {"config": {"router-timeout": 5}}}, "router-timeout .* to routers.config"),
        ({"nodes": {"config": {"carts.prefix": "a"}}}, "unsupported directive carts.prefix"),
        ({"nodes": {"config": {"shutdown-on-sigterm": "now"}}}, "shutdown-on-sigterm itself"),
        ({"nodes": {"config": {"daemonize": True}}}, "daemonize itself"),
        ({"nodes": {"config": {"appenddirname": "other"}}}, "appenddirname itself"),
        ({"routers": {"config": {"logfile": "/var/log/router"}}}, "logfile itself"),
        ({"nodes": {"resources": {"limits": {"memory": "1536Mi"}}}}, "request more memory"),
        ({"nodes": {"config": {"maxmemory": "1Gi"}}}, "maxmemory .* is not a size"),
        ({"nodes": {"config": {"maxmemory": "1.5gb"}}}, "maxmemory .* is not a size"),
        ({"nodes": {"config": {"maxmemory": 0}}}, "maxmemory is unlimited"),
        ({"nodes": {"config": {"maxmemory": None}}}, "maxmemory is unlimited"),
        ({"nodes": {"config": {"maxmemory": "2500MB"}}}, "maxmemory .* exceeds"),
        ({"nodes": {"config": {"maxmemory": 4 << 30}}}, "maxmemory .* exceeds"),
        ({"nodes": {"resources": {"limits": {"memory": "1.05G"}}}}, "maxmemory .* exceeds"),
        ({"archive": {"url": "s3://a", "restoreFrom": "s3://a/"}}, "a new archive.url"),
    ],
)
def test_wrong_values_are_refused(values: Object, complaint: str) -> None:
    with pytest.raises(RuntimeError, match=f"(?s)Error: .*{complaint}"):
        render(**values)


@pytest.mark.parametrize("release", ["my.cache", "1cache"])
def test_a_release_name_must_suit_a_service(release: str) -> None:
    with pytest.raises(RuntimeError, match="cannot be the name of a Service"):
        run_program("helm", "template", release, CHART)


def test_right_values_are_accepted() -> None:
    assert (CHART / "directives.txt").read_text() == write_names(), "run python -m docgen.pages"
    render(enabled=True)
    render(nodes={"resources": {"limits": {"memory": "1.35Gi"}, "requests": {"memory": "1Gi"}}})
    render(nodes={"resources": {"limits": None}, "config": {"maxmemory": "64gb"}})


def test_the_chart_and_the_node_agree_on_a_node_s_peak() -> None:
    def limit(megabytes: int) -> dict[str, object]:
        return {"resources": {"limits": {"memory": f"{megabytes}Mi"}}, "config": config}

    config = {"maxmemory": find_maxmemory(12144 << 20)}
    render(nodes=limit(12144))
    with pytest.raises(RuntimeError, match="needs 12144Mi"):
        render(nodes=limit(12143))


def run_job(job: Object, folder: Path, **variables: str) -> CompletedProcess[str]:
    """Run a job's command while no pod exists. ``folder`` takes the place of all its volumes."""
    (container,) = job["spec"]["template"]["spec"]["containers"]
    given = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    given |= {"DATA": str(folder), "FORM_LIMIT": "0", "POD_HOSTS": "127.9.{shard}.{pod}"}
    words = [str(folder / Path(w).name) if w.startswith("/") else w for w in container["args"]]
    return Programs().run(*words, **(given | variables))


@pytest.mark.long_except("values0-", "values1-ACL errors")
@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ({"modules": {"limiter": "#"}, "auth": {"usersSecret": "users"}}, ""),
        ({"auth": {"usersSecret": "users"}}, "ACL errors"),
        ({"modules": {"carts": "#"}, "nodes": {"config": {"carts.prefix": "a"}}}, ""),
        ({"modules": {"carts": "#"}, "nodes": {"config": {"carts.prefx": "a"}}}, "carts.prefx"),
        ({"nodes": {"config": {"maxmemory-policy": "allkeys-lur"}}}, "The nodes would not start"),
        ({"routers": {"config": {"maxmemory": "1gb"}}}, "The routers would not start"),
    ],
)
def test_an_upgrade_first_tries_its_values(values: Object, complaint: str, tmp_path: Path) -> None:
    (tmp_path / "limiter.py").symlink_to(ROOT / "examples/modules/limiter.py")
    (tmp_path / "carts.py").write_text(
        "from sentrio.modules import Module\n"
        "module = Module('carts')\n"
        "module.directive('carts.prefix', 'cart:', 'The prefix of the keys.')\n"
    )
    (tmp_path / "users.acl").write_text("user shop on >sesame +limiter.allow\n")
    done = run_job(render(**values)["Job/shop-sentrio-check"], tmp_path, APPLIED_SHARDS="3")
    assert done.returncode == bool(complaint), done.stderr
    assert complaint in done.stderr


@pytest.mark.parametrize(("protocols", "code"), [("TLSv1.3", 0), ("TLSv1.2,TLSv1.3", 1)])
def test_an_upgrade_first_tries_its_tls_settings(protocols: str, code: int, tmp_path: Path) -> None:
    objects = render(tls=EVERYTHING["tls"], nodes={"config": {"tls-protocols": protocols}})
    Programs().run("certificates", "node", TLS=str(tmp_path)).check_returncode()
    job = objects["Job/shop-sentrio-check"]
    done = run_job(job, tmp_path, APPLIED_SHARDS="3", TLS=str(tmp_path))
    assert done.returncode == code, done.stderr
    assert ("The nodes would not start" in done.stderr) == bool(code)


def test_the_hooks_pass_before_the_first_installation(tmp_path: Path) -> None:
    """That is when Argo CD runs them, while none of the release's other objects exist."""
    objects = render(**EVERYTHING)
    hooks = {
        name: item
        for name, item in objects.items()
        if "pre-" in item["metadata"]["annotations"].get("helm.sh/hook", "")
    }
    for job in (item for item in hooks.values() if item["kind"] == "Job"):
        pod = job["spec"]["template"]["spec"]
        assert "serviceAccountName" not in pod
        variables = [each.get("valueFrom", {}) for each in pod["containers"][0]["env"]]
        for source in (*pod["volumes"], *variables):
            for kind in source.keys() - {"name", "emptyDir", "fieldRef"}:
                assert source[kind].get("optional") or f"ConfigMap/{source[kind]['name']}" in hooks
        done = run_job(job, tmp_path)
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("shards", "replicas", "code"), [(3, 1, 0), (4, 1, 1), (3, 2, 1)])
def test_a_cluster_that_is_down_can_be_upgraded_but_not_shrunk(
    shards: int, replicas: int, code: int, tmp_path: Path
) -> None:
    job = render()["Job/shop-sentrio-drain"]
    done = run_job(job, tmp_path, APPLIED_SHARDS=str(shards), APPLIED_REPLICAS=str(replicas))
    assert (done.returncode, done.stderr) == (code, "")


@pytest.mark.parametrize("is_old", [False, True])
def test_an_upgrade_to_another_protocol_version_is_refused(is_old: bool, tmp_path: Path) -> None:
    fields = b"sentrio_version:0.1.0\r\n"
    fields += b"" if is_old else b"sentrio_protocol:%d\r\n" % PROTOCOL_VERSION

    class Pod(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            while data := self.request.recv(4096):
                reply = b"$%d\r\n%b\r\n" % (len(fields), fields) if b"INFO" in data else b"+OK\r\n"
                self.request.sendall(b"-ERR no cluster\r\n" if b"CLUSTER" in data else reply)

    job = render()["Job/shop-sentrio-drain"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,pre-rollback"
    with socketserver.TCPServer((f"127.8.{os.getpid() % 250}.1", 6379), Pod) as pod:
        threading.Thread(target=pod.serve_forever, daemon=True).start()
        hosts = f"127.8.{os.getpid() % 250}.{{pod}}"
        done = run_job(job, tmp_path, POD_HOSTS=hosts)
        pod.shutdown()
    assert done.returncode == is_old, done.stdout + done.stderr
    assert ("app.kubernetes.io/instance=shop`" in done.stdout) is is_old


def test_only_what_runs_the_restore_records_it_as_completed() -> None:
    objects = render(**EVERYTHING)
    restoring, recording = (
        objects[name]["metadata"]["annotations"]["helm.sh/hook"]
        for name in ("Job/shop-sentrio-restore", "ConfigMap/shop-sentrio-completed")
    )
    assert recording == restoring


def test_rendering_again_cannot_replace_the_passwords() -> None:
    first, second = render(), render()
    assert [name for name in first if first[name] != second[name]] == ["Secret/shop-sentrio"]
    assert first["Secret/shop-sentrio"]["immutable"]


def test_labels_annotations_and_affinity_add_to_those_of_the_chart() -> None:
    objects = render(**EVERYTHING)
    assert objects["ServiceAccount/shop-sentrio"]["metadata"]["annotations"]["role"] == "archiver"
    for item in objects.values():
        assert item["metadata"]["labels"]["owner"] == "ada"
        assert item["metadata"]["annotations"]["ticket"] == "7"
        if pod := item.get("spec", {}).get("template"):
            labels = {"owner": "ada", "tier": "data", "app.kubernetes.io/name": "sentrio"}
            assert labels.items() <= pod["metadata"]["labels"].items()
            *own, added = pod["spec"]["affinity"]["podAntiAffinity"][REQUIRED]
            assert (len(own), added) == (item["kind"] == "StatefulSet", AWAY_FROM_BATCH)
    for item in render(serviceAccount={"existingName": "mine"}).values():
        assert item["kind"] != "ServiceAccount"
        if pod := item.get("spec", {}).get("template"):
            assert pod["spec"]["serviceAccountName"] == "mine"


def test_pods_fit_on_a_single_host() -> None:
    for item in render(singleHost=True).values():
        if pod := item.get("spec", {}).get("template"):
            assert "affinity" not in pod["spec"]
            requests = pod["spec"]["containers"][0]["resources"]["requests"]
            assert requests == {"cpu": "50m", "memory": "64Mi"}


def test_the_manager_reports_missing_sentinels() -> None:
    programs = Programs()
    layout = {"SHARDS": "1", "REPLICAS": "0", "POD_HOSTS": "127.9.{shard}.{pod}"}
    variables = programs.environment(**layout, SENTINELS="127.9.0.1:1", SINGLE_HOST="yes")
    with Popen([CONTAINER / "sentrio-container", "manager"], env=variables, stdout=PIPE) as manager:
        try:
            lines = list(takewhile(lambda line: b"not covered" not in line, manager.stdout or ()))
        finally:
            manager.kill()
    assert lines[-1].startswith(b"waiting for 127.9.0.1:1")


def test_the_manager_applies_a_changed_acl_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(CONTAINER)
    apply_users = runpy.run_path(str(CONTAINER / "shards.py"))["apply_users"]
    path = tmp_path / "users.acl"
    path.touch()
    directives = {"aclfile": str(path)}
    with Cluster(shards=1, replicas=0, sentinels=1, directives=directives, secret="s") as cluster:
        (node,) = cluster.nodes
        login = Credentials("default", "s")
        with closing(BlockingConnection(Address(*node.address), login, scale_timeout(20))) as pod:
            assert apply_users({"pod": pod}) == []
            path.write_text("user shop on >sesame\n")
            assert apply_users({"pod": pod})[0].endswith("has changed: shop")
            assert node.call("ACL", "USERS") == ["default", "shop"]
            assert apply_users({"pod": pod}) == []


def test_a_node_forgets_what_config_rewrite_has_saved(tmp_path: Path) -> None:
    """A saved user would keep it from starting once the values name an ACL file."""
    pod = render()["StatefulSet/shop-sentrio-shard-0"]["spec"]["template"]["spec"]
    assert {"name": "KEEP_CONFIG", "value": "no"} in pod["containers"][0]["env"]
    (tmp_path / "sentrio.conf").write_text("user shop on\n")
    Programs(recorded=True).run("node", DATA=str(tmp_path), KEEP_CONFIG="no")
    assert "user shop" not in (tmp_path / "sentrio.conf").read_text()


@pytest.mark.parametrize(("has_tls", "scheme"), [(False, "HTTP"), (True, "HTTPS")])
def test_the_console_is_probed_with_its_scheme(has_tls: bool, scheme: str) -> None:
    pod = render(tls={"enabled": has_tls})["Deployment/shop-sentrio-console"]["spec"]["template"]
    (container,) = pod["spec"]["containers"]
    assert container["readinessProbe"]["httpGet"]["scheme"] == scheme
    assert ({"name": "TLS", "value": "/tls"} in container["env"]) == has_tls


def test_one_value_starts_the_archiver() -> None:
    assert not [name for name in render() if "archiver" in name]
    objects = render(archive={"url": "s3://backups/shop"})
    (pod,) = [each["spec"]["template"] for name, each in objects.items() if "archiver" in name]
    (container,) = pod["spec"]["containers"]
    assert container["args"] == ["archiver"]
    assert {"name": "ARCHIVE", "value": "s3://backups/shop"} in container["env"]


def test_a_new_module_restarts_the_nodes_and_routers() -> None:
    before, after = render(modules={"shop": "# one\n"}), render(modules={"shop": "# two\n"})
    assert after["ConfigMap/shop-sentrio-modules"]["data"] == {"shop.py": "# two\n"}
    changed = [
        name
        for name, item in after.items()
        if "spec" in item and item["spec"] != before[name]["spec"]
    ]
    assert sorted(changed) == [
        "Deployment/shop-sentrio-router",
        *(f"StatefulSet/shop-sentrio-shard-{number}" for number in range(3)),
    ]
    for name in changed:
        (statement,) = read_config(after[name]).statements("loadmodule")
        assert list(statement.words) == ["/modules/shop.py"]


@pytest.mark.long
def test_scaling_restarts_only_the_manager() -> None:
    before, after = render(), render(shards=5, replicas=2)
    changed = [
        name
        for name, item in before.items()
        if item["kind"] in ("StatefulSet", "Deployment")
        and item["spec"]["template"] != after[name]["spec"]["template"]
    ]
    assert changed == ["Deployment/shop-sentrio-manager"]


@pytest.mark.long
def test_each_pod_has_a_port_for_clients_outside() -> None:
    objects = render(outside={"enabled": True})
    for shard, number in ((0, 0), (2, 1)):
        pod = f"shop-sentrio-shard-{shard}-{number}"
        service = objects[f"Service/shop-sentrio-outside-{shard}-{number}"]["spec"]
        assert service["selector"] == {"statefulset.kubernetes.io/pod-name": pod}
        workload = objects[f"StatefulSet/shop-sentrio-shard-{shard}"]
        config = read_config(workload, OUTSIDE_ADDRESS="203.0.113.5", HOSTNAME=pod)
        announced = f" {config.formatted('cluster-announce-for').decode()} "
        assert f" 0.0.0.0/0 203.0.113.5 {service['ports'][0]['nodePort']} " in announced
        assert " 10.0.0.0/8 * * " in announced


def test_only_the_release_reaches_the_bus() -> None:
    nobody: Object = {"networkPolicy": {"clients": [], "monitoring": []}}
    for values in (EVERYTHING, nobody):
        own, *others = render(**values)["NetworkPolicy/shop-sentrio"]["spec"]["ingress"]
        (source,) = own["from"]
        assert source["podSelector"]["matchLabels"]["app.kubernetes.io/instance"] == "shop"
        for rule in others:
            assert rule["from"]
            assert rule["ports"]
            assert {"port": 16379} not in rule["ports"]


@pytest.mark.long
def test_custom_resources_refer_to_what_exists() -> None:
    objects = render(**EVERYTHING)
    for name in ("shop-sentrio", "shop-sentrio-authority"):
        assert f"Issuer/{objects[f'Certificate/{name}']['spec']['issuerRef']['name']}" in objects
    authority = objects["Certificate/shop-sentrio-authority"]["spec"]["secretName"]
    assert objects["Issuer/shop-sentrio"]["spec"]["ca"]["secretName"] == authority
    volumes = objects["StatefulSet/shop-sentrio-shard-0"]["spec"]["template"]["spec"]["volumes"]
    issued = objects["Certificate/shop-sentrio"]["spec"]["secretName"]
    assert [each["secret"]["secretName"] for each in volumes if each["name"] == "tls"] == [issued]
    monitor, service = (
        objects["ServiceMonitor/shop-sentrio"],
        objects["Service/shop-sentrio-metrics"],
    )
    wanted = monitor["spec"]["selector"]["matchLabels"]
    assert wanted.items() <= service["metadata"]["labels"].items()
    assert monitor["spec"]["endpoints"][0]["port"] == service["spec"]["ports"][0]["name"]
    own_secrets = render(tls={"enabled": True, "existingSecret": "a"}, auth={"existingSecret": "b"})
    assert not [item for item in own_secrets.values() if item["kind"] in (*CUSTOM_KINDS, "Secret")]


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")) as started:
        yield started


@pytest.mark.long
@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_the_api_server_accepts_every_field(plane: ControlPlane, values: Object) -> None:
    """Warnings count, such as that of a template whose pods the namespace would refuse."""
    items = [item for item in render(**values).values() if item["kind"] not in CUSTOM_KINDS]
    options = ("--dry-run=server", "--validate=strict", "--warnings-as-errors")
    plane.run("kubectl", "create", *options, "--filename=-", given=yaml.safe_dump_all(items))


@pytest.mark.long
def test_pods_spread_across_nodes_and_the_secret_survives_upgrades(plane: ControlPlane) -> None:
    """There are three Kubernetes nodes, so the fourth pod of a shard has nowhere to go."""
    plane.run("helm", "install", "sentrio", CHART, "--set=shards=2")
    secret = plane.list("secrets")["sentrio"]["data"]
    assert secret["password"] != secret["cluster-secret"]
    assert "immutable" not in plane.list("secrets")["sentrio"]
    plane.run("helm", "upgrade", "sentrio", CHART, "--set=shards=2,replicas=3", "--no-hooks")
    assert plane.list("secrets")["sentrio"]["data"] == secret

    def list_places() -> list[tuple[str, str]]:
        """Return the StatefulSet and the Kubernetes node of each pod that has been considered."""
        places = []
        for name, pod in plane.list("pods").items():
            is_refused = "anti-affinity" in json.dumps(pod["status"])
            if "hostname" in pod["spec"] and (is_refused or "nodeName" in pod["spec"]):
                places.append((name.rpartition("-")[0], pod["spec"].get("nodeName", "")))
        return places

    def are_considered() -> bool:
        plane.provision_volumes()
        return len(list_places()) == 2 * 4 + 3

    wait_until(are_considered, "the scheduler", 120)
    places = list_places()
    assert len(set(places)) == len(places)
    assert Counter(machine for _, machine in places)[""] == 2
