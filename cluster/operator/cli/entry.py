"""Finds the server that a command connects to first, and the login for that server.

The first of these that applies is used:

1. The argument ENTRY.
2. The `sentrio up` cluster in the folder that --dir names.
3. The environment variable SENTRIO_URL.
4. The cluster that `sentrio up` runs in the working directory.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Any, Final

import click
import trio
from click.core import ParameterSource

from sentrio.cluster.operator.model.errors import EXIT_UNREACHABLE, EXPECTED_ERRORS
from sentrio.cluster.operator.model.local.certificates import list_client_files
from sentrio.cluster.operator.model.local.control import fetch_plan
from sentrio.cluster.operator.model.local.folder import require_cluster
from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.client.url import ServerUrl, parse_address_or_url

URL_VARIABLE: Final = "SENTRIO_URL"
"""The environment variable with one or more URLs, separated by spaces. The first server that
answers is used.
"""
FILE_PARAMETERS: Final = {"ssl_ca_certs": "cacert", "ssl_certfile": "cert", "ssl_keyfile": "key"}
"""Maps redis-py's URL parameters for TLS files to the equivalent command-line options."""
FALSE_WORDS: Final = ("0", "f", "false", "n", "no")
"""The values with which a URL for redis-py turns a parameter off."""


class _NoCluster(click.ClickException):
    exit_code = EXIT_UNREACHABLE


def choose_entries(
    entry: Address | None,
    options: dict[str, Any],
    fallback: Address | None,
    *,
    prefers_router: bool = False,
) -> list[Address]:
    """Return the addresses to try, and add their login and TLS files to ``options``.

    If ``entry`` is a plain address on a host that SENTRIO_URL names, the login and TLS files of
    that URL are used. If it is a server of `sentrio up`, and the command line has no
    login, those of that cluster are. ``fallback`` is used if nothing else names a server. With
    ``prefers_router``, the router of `sentrio up` comes before its nodes. Raises ClickException.
    """
    folder = options.pop("up_folder")
    if isinstance(entry, ServerUrl):
        adopt_url(entry, options)
        return [entry]
    source = click.get_current_context().get_parameter_source("up_folder")
    if entry is None and source is ParameterSource.COMMANDLINE:
        return _find_local_cluster(folder, options, prefers_router)
    urls = _read_variable()
    options["typed_entries"] = urls if entry is None else [entry] if entry.host else []
    if entry is not None:
        entry = entry.on(LOOPBACK)
        urls = [url for url in urls if url.host == entry.host]
        if not urls:
            _adopt_login_if_local(entry, folder, options)
    elif not urls:
        if fallback is not None and not folder.exists():
            return [fallback]
        return _find_local_cluster(folder, options, prefers_router)
    if urls:
        adopt_url(urls[0], options)
    return urls if entry is None else [entry]


def adopt_url(url: Address, options: dict[str, Any]) -> None:
    """Copy a URL's login and TLS settings into ``options``.

    A password in the URL overrides one from the environment.
    """
    if not isinstance(url, ServerUrl):
        return
    user, password = url.credentials.user, url.credentials.password
    options["has_url_password"] = bool(password)
    options["user"] = user or options["user"]
    options["password"] = password or options["password"]
    if url.is_secure:
        options["tls"] = True
        options["insecure"] |= url.parameters.get("ssl_cert_reqs") == "none"
        check = url.parameters.get("ssl_check_hostname", "")
        options["skip_name_check"] |= check.lower() in FALSE_WORDS
        for parameter, option in FILE_PARAMETERS.items():
            options[option] = options[option] or url.parameters.get(parameter, "")


def _read_variable() -> list[Address]:
    try:
        words = os.environ.get(URL_VARIABLE, "").split()
        return [parse_address_or_url(word).on(LOOPBACK) for word in words]
    except ValueError as error:
        raise click.UsageError(f"{URL_VARIABLE}: {error}") from None


def _find_local_cluster(
    folder: Path, options: dict[str, Any], prefers_router: bool
) -> list[Address]:
    try:
        require_cluster(folder)
        plan = trio.run(fetch_plan, folder)
    except EXPECTED_ERRORS as error:
        raise _NoCluster(
            f"{error} For any other deployment, give the address of one of its servers, or set "
            f"{URL_VARIABLE}."
        ) from None
    _adopt_login(plan, folder, options)
    routers = [Address(LOOPBACK, plan.router)] if prefers_router and plan.router else []
    return [*routers, *plan.addresses]


def _adopt_login_if_local(entry: Address, folder: Path, options: dict[str, Any]) -> None:
    source = click.get_current_context().get_parameter_source("password")
    if source is ParameterSource.COMMANDLINE or options["tls"] or not folder.exists():
        return
    with contextlib.suppress(*EXPECTED_ERRORS):
        plan = trio.run(fetch_plan, folder)
        ports = [each.port for each in (*plan.addresses, *plan.sentinel_addresses)]
        if entry.host in (LOOPBACK, "localhost") and entry.port in (*ports, plan.router):
            _adopt_login(plan, folder, options)


def _adopt_login(plan: ClusterPlan, folder: Path, options: dict[str, Any]) -> None:
    options["local_login"] = plan.credentials
    if plan.tls:
        options |= {"tls": True, **list_client_files(folder)}
