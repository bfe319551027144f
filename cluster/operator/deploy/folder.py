"""The folder that `sentrio deploy` writes. Only its owner may read it, since it has the secrets.

| name | content |
| --- | --- |
| `deployment.json` | the format version and the plan, from which hosts are added later |
| `admin.env` | variables with which `sentrio` and `redis-cli` reach the cluster |
| `ca.crt`, `ca.key` | with TLS: the CA certificate, and its key (never copied to a host) |
| `modules` | the modules for all nodes and routers, if there are any |
| `unapplied` | an empty file, from a change by --overwrite until a rollout has applied it |
| `10.0.0.1` ... | everything for one host |
"""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final
from urllib.parse import quote

from sentrio.cluster.operator.archive import RETENTION_VARIABLE, S3_SCHEME
from sentrio.cluster.operator.archive import variables as store
from sentrio.cluster.operator.deploy.address import list_address_files
from sentrio.cluster.operator.deploy.balancer import list_balancer_files
from sentrio.cluster.operator.deploy.compose import format_compose_file
from sentrio.cluster.operator.deploy.installer import INSTALLER_NAME, list_installer_files
from sentrio.cluster.operator.deploy.modules import copy_to_host
from sentrio.cluster.operator.deploy.plan import FIRST_NODE_PORT, DeploymentPlan, Host
from sentrio.cluster.operator.deploy.services import (
    STORE_AUTHORITY,
    format_archiver_environment,
    format_form_environment,
    list_services,
)
from sentrio.cluster.operator.deploy.systemd import format_units
from sentrio.cluster.operator.model.authority import (
    KeyPair,
    create_authority,
    issue_certificate,
)
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.node.client.address import Address
from sentrio.node.disk.files import SYSTEM_FILES
from sentrio.node.disk.replacement import replace_file
from sentrio.node.protocol.folder_format import DEPLOYMENT_FORMAT, NewerFormat
from sentrio.old_formats.deployment import complete_plan

PLAN_NAME: Final = "deployment.json"
ADMIN_NAME: Final = "admin.env"
UNAPPLIED_NAME: Final = "unapplied"
AUTHORITY_NAMES: Final = ("ca.crt", "ca.key")
CERTIFICATE_DAYS: Final = 2 * 365


def read_plan(folder: Path) -> DeploymentPlan | None:
    """Return the plan in a folder, or None if it has none. Raises Refused."""
    path = folder / PLAN_NAME
    try:
        fields = complete_plan(json.loads(path.read_bytes()))
        DEPLOYMENT_FORMAT.check(fields.pop("format", 1), folder)
        fields["hosts"] = tuple(Host(**host) for host in fields["hosts"])
        fields["retired"] = tuple(Host(**host) for host in fields["retired"])
        return DeploymentPlan(**fields)
    except FileNotFoundError:
        return None
    except NewerFormat as error:
        raise Refused(str(error)) from None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise Refused(f"{path} cannot be read: {error}. Correct it, or restore a copy.") from None


def write_folder(folder: Path, plan: DeploymentPlan, hosts: Sequence[Host]) -> None:
    """Write the plan, and a folder for each of ``hosts``. Raises Failed, Refused.

    An existing certificate authority is kept, so clients and other hosts trust the new
    certificates.
    """
    files = {".gitignore": b"*\n", ADMIN_NAME: _format_admin(folder, plan).encode()}
    authority = None
    if plan.tls:
        authority = _read_authority(folder)
        if authority is None:
            authority = create_authority("Sentrio deployment")
            files |= dict(zip(AUTHORITY_NAMES, authority, strict=True))
    for host in hosts:
        for name, content in _list_host_files(folder, plan, host, authority).items():
            files[f"{host.name}/{name}"] = content
    # Write the plan last, so that a failed run can be repeated.
    fields = {"format": DEPLOYMENT_FORMAT.version, **asdict(plan)}
    files[PLAN_NAME] = (json.dumps(fields, indent=2) + "\n").encode()
    _write_files(folder, files)
    for host in hosts:
        copy_to_host(folder, host.name)


def mark_unapplied(folder: Path) -> None:
    """Make the next rollout apply the plan's settings, even without --overwrite. Raises Failed."""
    _write_files(folder, {UNAPPLIED_NAME: b""})


def format_url(folder: Path, plan: DeploymentPlan, address: Address, login: str = "") -> str:
    """Return the URL of a server. ``login`` is empty, or ends in `@`."""
    if not plan.tls:
        return f"redis://{login}{address}"
    path = quote(str(folder.absolute() / AUTHORITY_NAMES[0]))
    return f"rediss://{login}{address}?ssl_ca_certs={path}"


def _format_admin(folder: Path, plan: DeploymentPlan) -> str:
    urls = [format_url(folder, plan, node) for node in plan.nodes if node.port == FIRST_NODE_PORT]
    return (
        "# Source this file, and `sentrio status`, `top` and `cluster` need no address.\n"
        f"export SENTRIO_SECRET={plan.cluster_secret}\n"
        "export REDISCLI_AUTH=$SENTRIO_SECRET\n"
        f"export SENTRIO_APP_PASSWORD={plan.password}\n"
        f"export SENTRIO_URL={shlex.quote(' '.join(urls))}\n"
    )


def _read_authority(folder: Path) -> KeyPair | None:
    paths = [folder / name for name in AUTHORITY_NAMES]
    if not any(path.exists() for path in paths):
        return None
    try:
        return KeyPair(*(path.read_bytes() for path in paths))
    except OSError as error:
        raise Refused(
            f"{error.filename}: {error.strerror}. Certificates that the other hosts trust cannot "
            "be issued without it. Restore it from a copy."
        ) from None


def _list_archiver_files(folder: Path, plan: DeploymentPlan) -> dict[str, str]:
    """Return the archiver's variables from the environment, and its store's CA. Raises Refused.

    Those of the newest `archiver.env` are the defaults. The archiver thus keeps the access keys for
    its object store when it moves to another host.
    """
    paths = sorted(folder.glob("*/archiver.env"), key=lambda path: path.stat().st_mtime)
    lines = paths[-1].read_text().splitlines() if paths else []
    saved = {name: value.strip("'") for name, _, value in (line.partition("=") for line in lines)}
    authority_name = Path(STORE_AUTHORITY).name
    if saved.get(store.CA_VARIABLE) == STORE_AUTHORITY:
        saved[store.CA_VARIABLE] = str(paths[-1].with_name(authority_name))
    if "AWS_ACCESS_KEY_ID" in os.environ:  # a token is valid only with its own key
        saved |= dict.fromkeys(store.TOKEN_VARIABLES, "")
    wanted = (RETENTION_VARIABLE, *([store.PREFIX] if plan.archive.startswith(S3_SCHEME) else []))
    variables = {
        name: value
        for name, value in sorted((saved | os.environ).items())
        if value and name.startswith(wanted) and name.isidentifier()
    }
    store.check_variables(variables)
    if authority := store.read_authority(variables):
        variables[store.CA_VARIABLE] = STORE_AUTHORITY
    for name, value in variables.items():
        if "'" in value:  # which neither systemd nor Compose can have within single quotes
            raise Refused(f"{name} has an apostrophe, which the hosts cannot take. Remove it.")
    lines = [f"{name}={shlex.quote(value)}" for name, value in variables.items()]
    return {"archiver.env": format_archiver_environment(plan, lines), authority_name: authority}


def _list_host_files(
    folder: Path, plan: DeploymentPlan, host: Host, authority: KeyPair | None
) -> dict[str, bytes]:
    services = list_services(plan, host)
    texts = {Path(each.config_path).name: each.config for each in services if each.config}
    texts["form.env"] = format_form_environment(plan)
    if any(service.kind == "archiver" for service in services):
        texts |= _list_archiver_files(folder, plan)
    texts |= list_installer_files(plan, host, services)
    if plan.image:
        texts["compose.yml"] = format_compose_file(plan, services)
    else:
        texts |= {f"systemd/{name}": text for name, text in format_units(services).items()}
    if plan.address:
        texts |= list_address_files(plan, host) | list_balancer_files(plan)
    files = {name: text.encode() for name, text in texts.items()}
    if authority is not None:
        names = dict.fromkeys(filter(None, (host.ip, host.name, plan.address, *plan.client_names)))
        try:
            issued = issue_certificate(authority, host.ip, names, CERTIFICATE_DAYS)
        except (ValueError, TypeError) as error:
            raise Refused(
                f"{' and '.join(AUTHORITY_NAMES)} in {folder} cannot be used: {error} Restore them "
                "from a copy."
            ) from None
        files["tls/ca.crt"] = authority.certificate
        files["tls/tls.crt"], files["tls/tls.key"] = issued
    return files


def _write_files(folder: Path, files: Mapping[str, bytes]) -> None:
    try:
        SYSTEM_FILES.make_folder(folder)
        for name, content in files.items():
            path = folder / name
            SYSTEM_FILES.make_folder(path.parent)
            replace_file(str(path), content, 0o700 if path.name == INSTALLER_NAME else 0o600)
    except OSError as error:
        raise Failed(f"{error.filename or folder}: {error.strerror}") from None
