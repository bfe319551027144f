"""Where a scenario runs: in the cluster that `--kubeconfig` names, or else on the stand-in."""

from __future__ import annotations

import contextlib
import json
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.applications.packages import MISSING, install_packages
from tests.kubernetes.control_plane import ControlPlane, Object, run_program
from tests.kubernetes.kubelet import Kubelet
from tests.kubernetes.programs import locate_program
from tests.support.machines.hosts import find_obstacle


class Namespace:
    """A namespace that enforces the `restricted` standard, and in which ``image`` is available."""

    def __init__(self, name: str, config: Path, image: str, kubelet: Kubelet | None = None) -> None:
        self.name = name
        self.image = image
        self._config = config
        self.kubelet = kubelet

    def run(self, program: str, *words: str | Path, given: str = "") -> str:
        """Run helm or kubectl, and return its output. Raises RuntimeError."""
        option = f"--namespace={self.name}"
        return run_program(program, option, *words, given=given, config=self._config)

    def create(self, kind: str, name: str, **fields: Object) -> None:
        """Create an object of the core API."""
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.run("kubectl", "create", "--filename=-", given=json.dumps(manifest))

    def get(self, *words: str) -> Object:
        """Return the result of `kubectl get`."""
        found: Object = json.loads(self.run("kubectl", "get", "--output=json", *words))
        return found

    def wrap(self, pod: str, *words: str) -> list[str]:
        """Return a command that runs this one in a pod, with its standard input and output."""
        if self.kubelet is not None:
            # Like a pod, it gets its own share of the cores where Linux schedules by session.
            return ["setsid", *self.kubelet.pods[pod].wrap(words)]
        options = (f"--kubeconfig={self._config}", f"--namespace={self.name}")
        return [str(locate_program("kubectl")), *options, "exec", "--stdin", pod, "--", *words]


@contextlib.contextmanager
def open_namespace(config: pytest.Config, folder: Path) -> Iterator[Namespace]:
    """Yield an empty namespace, and delete it afterwards. The ambient kubeconfig is never used."""
    image = config.getoption("kube_image")
    if kubeconfig := config.getoption("kubeconfig"):
        namespace = Namespace(f"sentrio-test-{secrets.token_hex(4)}", kubeconfig, image)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        metadata = {"name": namespace.name, "labels": labels}
        namespace.create("Namespace", namespace.name, metadata=metadata)
        try:
            yield namespace
        finally:
            with contextlib.suppress(RuntimeError):
                options = ("--prefix", "--tail=200", "--ignore-errors")
                print(namespace.run("kubectl", "logs", "-lapp.kubernetes.io/name", *options))
            namespace.run("kubectl", "delete", "namespace", namespace.name)
        return
    if obstacle := find_obstacle(translation=True) if shutil.which("node") else MISSING:
        pytest.skip(obstacle)
    packages = install_packages(config.cache.mkdir("applications"))
    with ControlPlane(folder) as plane, Kubelet(plane, packages) as kubelet:
        print(f"The logs of the pods are in {folder}")
        yield Namespace("default", plane.config, image, kubelet)
