"""Parses the options of `sentrio up`, and builds the plan from them and the cluster's folder."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from difflib import get_close_matches
from itertools import pairwise
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from sentrio.cluster.operator.archive import S3_SCHEME
from sentrio.cluster.operator.archive.times import parse_duration
from sentrio.cluster.operator.model.local.directives import read_directives
from sentrio.cluster.operator.model.local.folder import SAVED_FIELDS, read_size
from sentrio.cluster.operator.model.local.plan import (
    ANY_PORT,
    DATABASES,
    FIRST_PORT,
    INSPECTED_DIRECTIVES,
    SECRET_NAME,
    ClusterPlan,
    find_directive,
)
from sentrio.cluster.operator.up.sentinels import read_directive
from sentrio.node.client.address import LOOPBACK
from sentrio.node.config import Config, ConfigFileError, make_config
from sentrio.node.config.modules import is_module_directive, resolve_module_options
from sentrio.node.config.settings import STATEMENTS
from sentrio.node.config.syntax import decode
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.redaction import redact_urls


def parse_port(_: click.Context, __: click.Parameter, value: str) -> int:
    """Return a port, or 0 for `auto`. Raises BadParameter."""
    if value == "auto":
        return 0
    if not value.isdecimal() or not 1 <= int(value) <= MAX_PORT:
        raise click.BadParameter(f"'{value}' is neither a port nor `auto`.")
    return int(value)


def parse_optional_port(_: click.Context, __: click.Parameter, value: str) -> int:
    """Return a port, 0 for `no`, or ANY_PORT for `auto`. Raises BadParameter."""
    if value in ("auto", "no"):
        return ANY_PORT if value == "auto" else 0
    if not value.isdecimal() or not 1 <= int(value) <= MAX_PORT:
        raise click.BadParameter(f"'{value}' is neither a port, `auto` nor `no`.")
    return int(value)


def parse_archive(_: click.Context, __: click.Parameter, value: str) -> str:
    """Return an s3:// URL or an absolute path. Raises BadParameter.

    A relative path would not work, because the archiver runs in a folder of its own.
    """
    if "://" not in value:
        return str(Path(value).absolute()) if value else ""
    if not value.startswith(S3_SCHEME):
        raise click.BadParameter(f"'{value}' is neither a folder nor an {S3_SCHEME} URL.")
    return value


def parse_retention(_: click.Context, __: click.Parameter, value: str) -> str:
    """Return a duration as it was given. Raises BadParameter."""
    try:
        parse_duration(value)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    return value


def parse_directives(_: click.Context, __: click.Parameter, words: Sequence[str]) -> Sequence[str]:
    """Return the directives with absolute paths, since nodes run in their own folders."""
    paths = {"--include", *(f"--{name}" for name in _list_path_directives(make_config()))}
    words = [
        str(Path(word).absolute()) if word and option.lower() in paths else word
        for option, word in zip(["", *words], words, strict=False)
    ]
    return tuple(resolve_module_options(words))


def _list_path_directives(config: Config) -> list[str]:
    return [directive.name for directive in config.directives() if directive.is_path]


def _resolve_included_paths(config: Config, words: Sequence[str]) -> list[str]:
    """Return directives that replace the relative paths in the files that ``words`` include.

    A path starts in the current folder, as for a single server, or else beside an included file.
    """
    included = [word for option, word in pairwise(words) if option.lower() == "--include"]
    folders = [Path.cwd(), *(Path(word).parent for word in included)]
    resolved = []
    for name in _list_path_directives(config):
        if (text := config.text(name)) and not Path(text).is_absolute():
            if found := [folder / text for folder in folders if (folder / text).exists()]:
                resolved += [f"--{name}", str(found[0])]
    return resolved


def find_given(context: click.Context, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the explicitly given options, which must match those of an existing cluster."""
    return {
        name: value
        for name, value in options.items()
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        # Leave out a port option whose value is `auto`, since any port matches it.
        and (name, value) not in (("port", 0), ("router", ANY_PORT), ("console", ANY_PORT))
    }


def find_explicit(
    context: click.Context, folder: Path, options: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the options to remember: those from the command line or the environment."""
    sources = (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT)
    explicit = {
        name: value
        for name, value in options.items()
        if context.get_parameter_source(name) in sources and name not in SAVED_FIELDS
    }
    # An operator who has the cluster secret in SENTRIO_AUTH does not ask for a new password.
    secret = read_directive(folder / SECRET_NAME, b"cluster-secret")
    if secret and explicit.get("secret") == secret:
        del explicit["secret"]
    return explicit


def make_plan(
    context: click.Context, folder: Path, options: Mapping[str, Any], given: Mapping[str, Any]
) -> ClusterPlan:
    """Return the plan of the cluster to start.

    An existing cluster in the folder keeps its size and its ports, unless options override them.
    For a new cluster with `--port auto`, the plan's port is 0. Raises UsageError, Refused.
    """
    size = read_size(folder)
    kept = {name: value for name, value in size.items() if name in options and name not in given}
    plan = ClusterPlan(**{**options, **kept})
    check_directives(context, plan.directives)
    with suppress(ConfigFileError):  # the nodes report an invalid line when they start
        config = read_directives(["--cluster-databases", str(DATABASES), *plan.directives])
        check_applicable(config, plan)
        directives = (*plan.directives, *_resolve_included_paths(config, plan.directives))
        plan = replace(plan, directives=directives, resolved=_list_inspected(config))
        if plan.router == ANY_PORT and "port" in config.loaded:
            plan = replace(plan, router=config.integer("port") or ANY_PORT)
    if plan.user and not plan.secret:
        raise click.UsageError("--user needs a password. Set SENTRIO_AUTH, or use --password.")
    if "secret" in given and plan.password != plan.secret:
        raise click.UsageError("--password and --requirepass differ. Use one of them.")
    if plan.metrics_port:
        plan = replace(plan, later_metrics_port=plan.metrics_port + plan.nodes)
    check_size(replace(plan, port=plan.port or FIRST_PORT))
    return plan


def _list_inspected(config: Config) -> tuple[str, ...]:
    names = [name for name in INSPECTED_DIRECTIVES if name in config.loaded]
    return tuple(word for name in names for word in (f"--{name}", decode(config.formatted(name))))


def check_applicable(config: Config, plan: ClusterPlan) -> None:
    """Raise UsageError for directives that would not hold, or would break the cluster."""
    if config.boolean("daemonize"):
        raise click.UsageError(
            "`sentrio up` cannot supervise servers with `daemonize yes`. Remove that directive, "
            "and use --wait to run the cluster in the background."
        )
    # The usual `dir ./` leaves each node in its own folder.
    if plan.nodes > 1 and "dir" in config.loaded and Path(config.text("dir")) != Path.cwd():
        raise click.UsageError(
            "The nodes cannot share one `dir`. Remove that directive from the included file, and "
            "name the cluster's folder with --dir."
        )
    if plan.nodes > 1 and not plan.router and Path(config.text("unixsocket")).is_absolute():
        raise click.UsageError(
            "The nodes cannot share one `unixsocket`. Remove that directive, or let a router "
            "listen there with --router auto."
        )
    if "databases" in config.loaded and config.integer("databases") > config.integer(
        "cluster-databases"
    ):
        raise click.UsageError("A cluster ignores --databases. Use --cluster-databases.")
    if plan.router and "bind" in config.loaded:
        hosts = {host.lstrip("-") for host in config.values("bind")}
        for name in ("enable-debug-command", "enable-protected-configs"):
            if config.text(name) == "local" and hosts - {LOOPBACK, "::1", "localhost"}:
                raise click.UsageError(
                    f"--{name} local cannot be combined with this --bind, because the nodes take "
                    "all clients of the router to be local. Use `no` or `yes`."
                )


def check_size(plan: ClusterPlan) -> None:
    """Raise UsageError if the plan needs ports that do not exist, or one port twice."""
    if max(plan.ports) > MAX_PORT:
        raise click.UsageError(
            f"The cluster needs ports up to {max(plan.ports)}, and there are only {MAX_PORT}. "
            "Lower --port."
        )
    if max(plan.metrics_ports, default=0) > MAX_PORT:
        raise click.UsageError(f"The ports for metrics would exceed {MAX_PORT}.")
    used = [*plan.ports, *plan.metrics_ports]
    for option, port in (("--router", plan.router), ("--console", plan.console)):
        if port > 0 and port in used:
            raise click.UsageError(
                f"{option}: the cluster itself needs port {port}. Choose another port."
            )
        used.append(port)
    if taken := set(plan.ports) & set(plan.metrics_ports):
        raise click.UsageError(
            f"--metrics-port: the cluster itself needs port {min(taken)}. Choose other ports."
        )


def check_directives(context: click.Context, words: Sequence[str]) -> None:
    """Raise UsageError for stray arguments, and for unknown or unsuitable directives."""
    is_asynchronous = find_directive(words, "sync-replication").lower() == "no"
    if is_asynchronous or "--sync-sentinels" in map(str.lower, words):
        raise click.UsageError(
            "`sentrio up` runs only managed clusters, and sets --sync-replication and "
            "--sync-sentinels itself. For a plain cluster, start nodes with `sentrio node "
            "--cluster-enabled yes`, and run `sentrio cluster create`."
        )
    if words and not words[0].startswith("--"):
        raise click.UsageError(f"Unexpected argument '{redact_urls(words[0])}'.")
    config = make_config()
    for word in words:
        name = word[2:]
        if not word.startswith("--") or name in ("", *STATEMENTS):
            continue
        if config.find(name) is not None or is_module_directive(name):
            continue
        option, *value = re.split("[= ]", word, maxsplit=1)
        if value and config.find(option[2:]) is not None:
            raise click.UsageError(f"Give the value of {option} as a separate argument.")
        options = [known for each in context.command.params for known in each.opts]
        names = [f"--{directive.name}" for directive in config.directives()]
        close = get_close_matches(option, [*options, *names], 1)
        hint = f" Did you mean {close[0]}?" if close else ""
        raise click.UsageError(f"No such option or directive: {option}.{hint}")
