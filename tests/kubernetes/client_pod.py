"""A pod beside a release, from which the scenarios reach it as applications and operators do."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from tests.kubernetes.namespaces import Namespace

NAME: Final = "clients"
PROGRAMS: Final = Path(__file__).with_name("clients")

Ask = Callable[[str], Any]


def create_client_pod(namespace: Namespace) -> None:
    """Start the pod with the image, secrets and certificates of the release's manager."""
    spec = namespace.get("deployment/sentrio-manager")["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    container["args"] = ["sleep", "infinity"]
    del container["resources"]
    has_tls = any(variable["name"] == "TLS" for variable in container["env"])
    variables = {"REDIS_URL": f"{'rediss' if has_tls else 'redis'}://:$(PASSWORD)@sentrio"}
    if has_tls:
        variables["NODE_EXTRA_CA_CERTS"] = "$(TLS)/ca.crt"
    container["env"] += [{"name": name, "value": value} for name, value in variables.items()]
    namespace.create("Pod", NAME, spec=spec)
    namespace.run("kubectl", "wait", "--for=condition=Ready", "--timeout=5m", f"pod/{NAME}")


@contextlib.contextmanager
def run_client(namespace: Namespace, source: Path) -> Iterator[Ask]:
    """Run a program in the pod. Yield a function that sends it a line, and parses its answer."""
    interpreter = ("node", "-e") if source.suffix == ".js" else ("python3", "-c")
    command = namespace.wrap(NAME, *interpreter, source.read_text())
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:

        def ask(line: str) -> Any:
            assert process.stdout is not None
            print(line, file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        try:
            yield ask
        finally:
            process.kill()
