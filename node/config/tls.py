"""The directives of TLS."""

from typing import Final

from sentrio.node.config.directive import INT_MAX, Bool, Directive, Enum, Integer, Scope, Text
from sentrio.node.protocol.ports import MAX_PORT


def _file(name: str, help: str) -> Directive:
    """Return a directive for a file that CONFIG SET reloads even if the name is unchanged."""
    return Text(
        name,
        "",
        help,
        absent_if_empty=True,
        volatile=True,
        is_path=True,
        scope=Scope.ENDPOINT,
        needs_secret=True,
    )


def _text(name: str, help: str, *, sensitive: bool = False) -> Directive:
    return Text(name, "", help, absent_if_empty=True, sensitive=sensitive, scope=Scope.ENDPOINT)


TLS: Final[list[Directive]] = [
    Integer(
        "tls-port",
        0,
        0,
        MAX_PORT,
        "Port for TLS connections; 0 for none.",
        scope=Scope.ENDPOINT,
        needs_secret=True,
    ),
    _file("tls-cert-file", "Certificate of the server, in PEM format."),
    _file("tls-key-file", "Its private key."),
    _text("tls-key-file-pass", "Passphrase of that key.", sensitive=True),
    _file(
        "tls-client-cert-file",
        "Certificate for connections that the server opens; without it, `tls-cert-file`.",
    ),
    _file("tls-client-key-file", "Its private key."),
    _text("tls-client-key-file-pass", "Passphrase of that key.", sensitive=True),
    _file("tls-dh-params-file", "Diffie-Hellman parameters, for old clients."),
    _file("tls-ca-cert-file", "Certificates of the trusted authorities."),
    _file("tls-ca-cert-dir", "Folder with certificates of trusted authorities."),
    Integer(
        "tls-auto-reload-interval",
        1,
        0,
        INT_MAX,
        "Seconds between checks for changes to these files; 0 for none, as in Valkey.",
        scope=Scope.ENDPOINT,
    ),
    Enum(
        "tls-auth-clients-user",
        "off",
        ("CN", "off"),
        "`CN`: log a client in as the user named in its certificate's common name (Redis 8.6).",
        synonyms=(("cn", "CN"),),
        scope=Scope.NODE,
    ),
    Enum(
        "tls-auth-clients",
        "yes",
        ("no", "yes", "optional"),
        "Whether clients must present a certificate from a trusted authority.",
        scope=Scope.ENDPOINT,
    ),
    Bool(
        "tls-replication",
        False,
        "Use TLS for connections to the master; on a sentinel, for all outgoing connections.",
        scope=Scope.PROCESS,
        needs_secret=True,
    ),
    Bool(
        "tls-cluster",
        False,
        "Use TLS between the nodes of a cluster.",
        scope=Scope.PROCESS,
        needs_secret=True,
    ),
    _text("tls-protocols", "Allowed versions of TLS; without it, `TLSv1.2 TLSv1.3`."),
    _text("tls-ciphers", "Ciphers up to TLS 1.2, in OpenSSL's format."),
    _text("tls-ciphersuites", "Ciphers of TLS 1.3, in OpenSSL's format."),
    Bool(
        "tls-prefer-server-ciphers",
        False,
        "Prefer the server's cipher order to the client's.",
        scope=Scope.ENDPOINT,
    ),
    Bool(
        "tls-session-caching",
        True,
        "Let clients resume sessions, which saves most of a handshake.",
        scope=Scope.ENDPOINT,
    ),
    Integer(
        "tls-session-cache-size",
        20 * 1024,
        0,
        INT_MAX,
        "Number of cached sessions; 0 for no limit.",
        scope=Scope.ENDPOINT,
    ),
    Integer(
        "tls-session-cache-timeout",
        300,
        0,
        INT_MAX,
        "Seconds after which a session cannot be resumed.",
        scope=Scope.ENDPOINT,
    ),
]

SECTIONS: Final[list[tuple[str, list[Directive]]]] = [("TLS", TLS)]
