"""Checks of directives' values, with Redis's error messages.

Each function raises ConfigError for an invalid value.
"""

import re
from typing import Final

from sentrio.node.client.url import parse_address_or_url
from sentrio.node.config.directive import ConfigError
from sentrio.node.protocol.client_addresses import IPV4_BITS, IPV6_BITS, is_ip
from sentrio.node.protocol.ports import MAX_PORT

MAX_HOSTNAME_LENGTH: Final = 256
MAX_ADDRESS_LENGTH: Final = 46  # NET_IP_STR_LEN
TITLE_VARIABLES: Final = (
    "title",
    "listen-addr",
    "server-mode",
    "port",
    "tls-port",
    "unixsocket",
    "config-file",
)
_AUXILIARY: Final = frozenset("!#$%&()*+:;<>?@[]^{|}~,=\"'\\")


def check_snapshot_name(name: str) -> None:
    """Check `dbfilename`, which must not contain a folder."""
    if "/" in name or "\\" in name:
        raise ConfigError("dbfilename can't be a path, just a filename")


def check_log_name(name: str) -> None:
    """Check `appendfilename`, which must not be empty or contain a folder."""
    if not name:
        raise ConfigError("appendfilename can't be empty")
    if "/" in name or "\\" in name:
        raise ConfigError("appendfilename can't be a path, just a filename")


def check_log_folder(name: str) -> None:
    """Check `appenddirname`, which must be a folder's name and not a path."""
    if not name:
        raise ConfigError("appenddirname can't be empty")
    if "/" in name or "\\" in name:
        raise ConfigError("appenddirname can't be a path, just a dirname")


def check_host_name(name: str) -> None:
    """Check for letters, digits, hyphens and dots, fewer than 256 in total."""
    if len(name) >= MAX_HOSTNAME_LENGTH:
        raise ConfigError(f"Hostnames must be less than {MAX_HOSTNAME_LENGTH} characters")
    if not all(char.isascii() and (char.isalnum() or char in "-.") for char in name):
        raise ConfigError("Hostnames may only contain alphanumeric characters, hyphens or dots")


def check_address(address: str) -> None:
    """Check an IP address or a host name that is sent in packets and stored in nodes.conf.

    Redis accepts any text here, and may then be unable to read its own nodes.conf.
    """
    if len(address) >= MAX_ADDRESS_LENGTH:
        raise ConfigError(f"Addresses must be less than {MAX_ADDRESS_LENGTH} characters")
    if not all(char.isascii() and (char.isalnum() or char in ".:-_%") for char in address):
        raise ConfigError("An IP address or a host name is expected")


def check_client_ipv4(address: str) -> None:
    """Check that the value is an IPv4 address, or empty."""
    if address and not is_ip(address, IPV4_BITS):
        raise ConfigError("Invalid IPv4 address")


def check_client_ipv6(address: str) -> None:
    """Check that the value is an IPv6 address without an interface, or empty."""
    if address and not is_ip(address, IPV6_BITS):
        raise ConfigError("Invalid IPv6 address")


def check_nodes(text: str) -> None:
    """Check a list of URLs or of addresses with ports, separated by commas."""
    for word in text.split(",") if text else []:
        if "://" in word:
            try:
                parse_address_or_url(word)
            except ValueError as error:
                raise ConfigError(str(error)) from None
            continue
        host, _, port = word.rpartition(":")
        if not host or not port.isdecimal() or not 0 < int(port) <= MAX_PORT:
            raise ConfigError(f"'{word}' is not an address. Use host:port")


def check_node_name(name: str) -> None:
    """Check for printable ASCII that needs no quoting in nodes.conf and in messages."""
    if not all("!" <= char <= "~" and char not in _AUXILIARY for char in name):
        raise ConfigError("Announced human node name contained invalid character")
    if len(name) >= MAX_HOSTNAME_LENGTH:
        raise ConfigError(f"Hostnames must be less than {MAX_HOSTNAME_LENGTH} characters")


def check_title_template(template: str) -> None:
    """Check `proc-title-template`: only known variables may appear in braces.

    `{{` stands for a literal brace. The template must contain more than blanks and {title}.
    """
    rest = template
    valid = bool(template.replace("{title}", "").strip(" "))
    while valid and "{" in rest:
        _, _, rest = rest.partition("{")
        if rest.startswith("{"):
            rest = rest[1:]
            continue
        variable, closed, rest = rest.partition("}")
        valid = bool(closed) and variable in TITLE_VARIABLES
    if not valid:
        raise ConfigError("template format is invalid or contains unknown variables")


def check_shutdown_flags(flags: tuple[str, ...]) -> None:
    """Check that `save` and `nosave` are not combined."""
    if "save" in flags and "nosave" in flags:
        raise ConfigError("shutdown options SAVE and NOSAVE can't be used simultaneously")


def check_zone(name: str) -> None:
    """Check that `availability-zone` has no line break, because INFO prints it on one line."""
    if "\r" in name or "\n" in name:
        raise ConfigError("availability-zone must not contain a line break")


def check_version(text: str) -> None:
    """Check that `redis-version` has three numbers that fit into a script's REDIS_VERSION_NUM."""
    match = re.fullmatch(r"(\d{1,3})\.(\d{1,3})\.(\d{1,3})", text, re.ASCII)
    if match is None or max(map(int, match.groups())) > 255:
        raise ConfigError("redis-version must be three numbers up to 255, such as 7.4.0")


def check_import_mode(enabled: bool) -> None:
    """Refuse Valkey's import mode: a tool that relies on it would lose keys that expire."""
    if enabled:
        raise ConfigError("import-mode is not supported. Import by replication (REPLICAOF) instead")
