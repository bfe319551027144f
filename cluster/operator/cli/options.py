"""The options for connecting to servers. The TLS options are named as in redis-cli.

Shell completion imports this module, so the network modules are imported only on use.
"""

from __future__ import annotations

import copy
import os
import re
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click
from click.core import ParameterSource

from sentrio.help import CliCommand

if TYPE_CHECKING:
    from sentrio.node.client.address import Address
    from sentrio.node.client.login import Credentials
    from sentrio.node.system.network import Connector

F = TypeVar("F", bound=Callable[..., Any])
SECRET_VARIABLE: Final = "SENTRIO_SECRET"


class ParsedType(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.5
    """A click parameter type parsed by ``read``, which raises ValueError for invalid text."""

    def __init__(self, name: str, read: Callable[[str], Any]) -> None:
        self.name = name
        self._read = read

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the parsed value, or the text itself while a shell completes a command line."""
        if ctx is not None and ctx.resilient_parsing:
            return value
        try:
            return self._read(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def _parse_address(text: str) -> Address:
    from sentrio.node.client.url import parse_address_or_url

    return parse_address_or_url(text)


ADDRESS: Final = ParsedType("address", _parse_address)
DEFAULT_FOLDER: Final = Path("sentrio-cluster")
"""The default data folder of `sentrio up`."""


class EntryCommand(CliCommand):
    """A command whose argument ENTRY may be left out, even if other arguments follow it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments with ENTRY. If that fails, try again without ENTRY."""
        try:
            return super().parse_args(ctx, list(args))
        except click.BadParameter as error:
            shorter = copy.copy(self)
            shorter.params = [each for each in self.params if each.name != "entry"]
            if len(shorter.params) == len(self.params) or _is_mistyped_entry(error, args):
                raise
            if _lacks_path(error, ctx.params.get("entry")):
                raise
            try:
                rest = CliCommand.parse_args(shorter, ctx, args)
            except click.UsageError:
                raise error from None
            ctx.params["entry"] = None
            return rest

    def format_usage(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Show ENTRY as optional."""
        words = self.collect_usage_pieces(ctx)
        usage = " ".join("[ENTRY]" if word == "ENTRY" else word for word in words)
        formatter.write_usage(ctx.command_path, usage)


def _is_mistyped_entry(error: click.BadParameter, args: Sequence[str]) -> bool:
    """Return whether the word in ENTRY's position looks like a mistyped address.

    After such a typo, the command must fail rather than fall back to the default cluster. A path
    never counts as a mistyped address.
    """
    if isinstance(error, click.MissingParameter) or not error.param or error.param.name != "entry":
        return False
    if "'s3'" in error.message:  # an s3:// URL names an archive, not a server
        return False
    word = next((each for each in args if f"'{each}'" in error.message), ":")
    is_path = ("/" in word and "://" not in word) or Path(word).exists()
    return word.isdecimal() or (re.search(r"[:.]", word) is not None and not is_path)


def _lacks_path(error: click.BadParameter, entry: Address | None) -> bool:
    """Return whether ENTRY was given, but the path argument after it is missing or invalid.

    The arguments must not be parsed again without ENTRY then, or the address would be taken as the
    path.
    """
    needs_path = error.param is not None and isinstance(error.param.type, click.Path)
    return needs_path and entry is not None and "/" not in entry.host


def describe_folder(folder: Path) -> str:
    """Return the --dir option that names ``folder``, or "" for the default folder."""
    return "" if folder == DEFAULT_FOLDER else f" --dir {shlex.quote(str(folder))}"


def add_options(function: F, options: Sequence[Callable[[F], F]]) -> F:
    """Add options to a command. Its help lists them in this order."""
    for option in reversed(options):
        function = option(function)
    return function


def auth_options(function: F) -> F:
    """Add the options for a user and its password."""
    options = [
        click.option("--user", default="", help="The user to authenticate as."),
        click.option(
            "-a",
            "--password",
            "--pass",
            default="",
            envvar=["SENTRIO_AUTH", "REDISCLI_AUTH"],
            help="The nodes' password. It is safer to set SENTRIO_AUTH or REDISCLI_AUTH, or "
            f"{SECRET_VARIABLE} for the cluster secret.",
        ),
    ]
    return add_options(function, options)


def take_credentials(options: dict[str, Any]) -> Credentials:
    """Remove the user and its password from ``options``, and return the login. Raises UsageError.

    A password from the command line or a URL comes first. Next is the cluster secret, from the
    folder of `sentrio up` or from SECRET_VARIABLE, and last a password from the environment.
    """
    from sentrio.node.client.login import Credentials

    user, password = options.pop("user"), options.pop("password")
    local: Credentials | None = options.pop("local_login", None)
    source = click.get_current_context().get_parameter_source("password")
    is_explicit = options.pop("has_url_password", False) or source is ParameterSource.COMMANDLINE
    if user and not password and not options.get("askpass"):
        raise click.UsageError("--user needs a password: -a, --askpass or SENTRIO_AUTH.")
    if local is not None and not user:
        return local
    secret = os.environ.get(SECRET_VARIABLE, "")
    if secret and not user and not is_explicit:
        return Credentials(secret=secret)
    return (local or Credentials()).as_user(user, password)


def json_option(function: F) -> F:
    """Add --json."""
    text = "Print one JSON document to standard output."
    return click.option("--json", "as_json", is_flag=True, help=text)(function)


def common_options(function: F) -> F:
    """Add the connection options and --json."""
    return connection_options(json_option(function))


def connection_options(function: F) -> F:
    """Add the options that say how to find a server and log in to it."""
    options = [
        click.option("--askpass", is_flag=True, help="Ask for the password."),
        click.option(
            "--timeout",
            type=click.FloatRange(min=0, min_open=True),
            default=5.0,
            show_default=True,
            metavar="SECONDS",
            help="How long to wait for a node's answer.",
        ),
        click.option(
            "--dir",
            "up_folder",
            type=click.Path(path_type=Path, file_okay=False),
            default=DEFAULT_FOLDER,
            show_default=True,
            help="The `sentrio up` folder to use if no address is given.",
        ),
    ]
    return auth_options(add_options(tls_options(function), options))


def tls_options(function: F) -> F:
    """Add redis-cli's options for TLS."""
    options = [
        click.option("--tls", is_flag=True, help="Connect with TLS."),
        click.option("--cacert", default="", metavar="FILE", help="The CA certificate to trust."),
        click.option("--cacertdir", default="", metavar="DIR", help="A folder of trusted CAs."),
        click.option("--cert", default="", metavar="FILE", help="The certificate to present."),
        click.option("--key", default="", metavar="FILE", help="The certificate's private key."),
        click.option("--insecure", is_flag=True, help="Do not verify the server's certificate."),
        click.option(
            "--sni",
            default="",
            metavar="HOST",
            help="The name that the certificate must have, if it is not the host's.",
        ),
        click.option(
            "--skip-name-check",
            is_flag=True,
            help="Accept a certificate for any name, if the CA has signed it.",
        ),
        click.option("--tls-ciphers", default="", metavar="LIST", help="Ciphers up to TLS 1.2."),
        click.option("--tls-ciphersuites", default="", metavar="LIST", help="TLS 1.3 suites."),
    ]
    return add_options(function, options)


def take_network(options: dict[str, Any], entries: Sequence[Address]) -> Connector:
    """Remove the options for TLS from ``options``, and return the network to use.

    ``entries`` are the servers that the command starts from. Raises UsageError.
    """
    from sentrio.cluster.operator.model.encryption import open_network
    from sentrio.node.system.network import SystemNetwork

    names = ("cacert", "cacertdir", "cert", "key", "insecure", "sni", "skip_name_check")
    values = {name: options.pop(name) for name in names}
    ciphers = options.pop("tls_ciphers"), options.pop("tls_ciphersuites")
    typed = options.pop("typed_entries", ())
    if not options.pop("tls"):
        if any(values.values()) or any(ciphers):
            raise click.UsageError("The options for certificates and ciphers need --tls.")
        return SystemNetwork()
    if bool(values["cert"]) != bool(values["key"]):
        raise click.UsageError("--cert and --key are only useful together.")
    # A port alone names no host, so there is a name to check only if --sni gives one.
    named = {*typed, *_list_typed_addresses(), *(entries if values["sni"] else ())}
    return open_network(ciphers=ciphers, named=named, **values)


def _list_typed_addresses() -> set[Address]:
    """Return the addresses with a host among the arguments and options of the running command."""
    from sentrio.node.client.address import Address

    given: list[object] = []
    for value in click.get_current_context().params.values():
        is_many = isinstance(value, (list, tuple)) and not isinstance(value, Address)
        given += value if is_many else [value]
    return {each for each in given if isinstance(each, Address) and each.host}


def confirmation_options(function: F) -> F:
    """Add `--yes` and `--dry-run` to a command that changes the cluster."""
    options = [
        click.option("--yes", is_flag=True, help="Carry out the plan without asking."),
        click.option("--dry-run", is_flag=True, help="Show the plan without carrying it out."),
    ]
    return add_options(function, options)


def journal_option(function: F) -> F:
    """Add `--journal` to a command that can resume an interrupted run."""
    return click.option(
        "--journal",
        "folder",
        type=click.Path(path_type=Path, file_okay=False),
        show_default="~/.local/state/sentrio",
        help="Where to record the work until it is complete.",
    )(function)


def skip_option(function: F) -> F:
    """Add `--skip-unsupported` to a command that copies the data of another server."""
    return click.option(
        "--skip-unsupported",
        is_flag=True,
        help="Leave out the keys of unknown types and the search indexes that the target cannot "
        "take, and accept what cannot be verified, instead of refusing. The output names them.",
    )(function)
