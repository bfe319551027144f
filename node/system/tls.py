"""TLS contexts and encrypted streams.

Redis's TLS directives are named after OpenSSL's options. Python's `ssl` exposes most of these
options. The others are set by direct calls into the OpenSSL library that Python has loaded
(node/native/__init__.py).
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import socket
import ssl
import time
import warnings
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import trio

from sentrio.node.system.certificates import read_validities, read_versions
from sentrio.node.system.task_watch import check_unread
from sentrio.node.system.tls_wire import TlsWire, describe_tls_error
from sentrio.node.system.version import IS_TESTED_PYTHON
from sentrio.node.system.wire import DescriptorWire

PROTOCOLS: Final = {
    "tlsv1": ssl.TLSVersion.TLSv1,
    "tlsv1.1": ssl.TLSVersion.TLSv1_1,
    "tlsv1.2": ssl.TLSVersion.TLSv1_2,
    "tlsv1.3": ssl.TLSVersion.TLSv1_3,
}
EXCLUSIONS: Final = {
    "tlsv1": ssl.OP_NO_TLSv1,
    "tlsv1.1": ssl.OP_NO_TLSv1_1,
    "tlsv1.2": ssl.OP_NO_TLSv1_2,
    "tlsv1.3": ssl.OP_NO_TLSv1_3,
}
DEFAULT_PROTOCOLS: Final = "TLSv1.2 TLSv1.3"
# From OpenSSL's ssl.h.
CTRL_SET_SESSION_CACHE_SIZE: Final = 42
CTRL_SET_SESSION_CACHE_MODE: Final = 44
CACHE_OFF: Final = 0
CACHE_SERVER: Final = 2


class TlsConfigError(Exception):
    """The TLS configuration is unusable. The message is the line that Redis would log."""


class Certificate(NamedTuple):
    """The files of a certificate and its private key, and the key's passphrase."""

    certificate: str
    key: str
    passphrase: str = ""


class Algorithms(NamedTuple):
    """Protocols and ciphers, in the syntax of Redis's directives. Empty: OpenSSL's defaults."""

    protocols: str = ""
    ciphers: str = ""
    suites: str = ""
    prefer_ours: bool = False


def make_context(
    *,
    is_server: bool,
    certificate: Certificate | None,
    authority_file: str,
    authority_folder: str,
    algorithms: Algorithms,
) -> ssl.SSLContext:
    """Return a context that requires the other side's certificate. Raises TlsConfigError.

    Without a CA file or directory, no certificate is trusted.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    _allow(context, algorithms.protocols or DEFAULT_PROTOCOLS)
    if certificate is not None:
        _load_certificate(context, certificate)
    if authority_file or authority_folder:
        try:
            context.load_verify_locations(authority_file or None, authority_folder or None)
        except OSError as error:
            raise TlsConfigError(
                f"Failed to configure CA certificate(s) file/directory: {describe_tls_error(error)}"
            ) from None
    context.verify_mode = ssl.CERT_REQUIRED
    try:
        context.set_ciphers(algorithms.ciphers or "DEFAULT")
    except ssl.SSLError:
        raise TlsConfigError(f"Failed to configure ciphers: {algorithms.ciphers}") from None
    if algorithms.suites:
        library = _Library(context)
        if not library.call("SSL_CTX_set_ciphersuites", algorithms.suites.encode()):
            raise TlsConfigError(f"Failed to configure ciphersuites: {algorithms.suites}")
    if algorithms.prefer_ours:
        context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
    else:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    return context


class ReloadingContext:
    """A TLS context that follows its files, for programs that are not servers.

    ``make`` builds a context from the file ``certificate``, which may be "", and from the files or
    folders in ``others``. The constructor passes on its errors: TlsConfigError or OSError.
    """

    def __init__(
        self, make: Callable[[], ssl.SSLContext], certificate: str, others: Sequence[str]
    ) -> None:
        self._make = make
        self._certificate = certificate
        self._paths = [certificate, *others]
        self._versions = read_versions(self._paths)
        self._context = make()

    def get(self) -> ssl.SSLContext:
        """Return the context for a new connection.

        The previous context stays in use while the files are incomplete, or their certificate is
        not valid.
        """
        versions = read_versions(self._paths)
        if versions != self._versions and all(
            each.not_before <= time.time() <= each.not_after
            for each in read_validities(self._certificate)[:1]
        ):
            with contextlib.suppress(TlsConfigError, OSError):
                self._context, self._versions = self._make(), versions
        return self._context


def _allow(context: ssl.SSLContext, text: str) -> None:
    wanted = text.lower().split()
    if not wanted or not set(wanted) <= set(PROTOCOLS):
        raise TlsConfigError(
            "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' "
            "and 'TLSv1.3'."
        )
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # the user has asked for old versions
        context.minimum_version = min(PROTOCOLS[name] for name in wanted)
        context.maximum_version = max(PROTOCOLS[name] for name in wanted)
        for name, exclusion in EXCLUSIONS.items():
            if name not in wanted:
                context.options |= exclusion


def _load_certificate(context: ssl.SSLContext, files: Certificate) -> None:
    for kind, path in (("certificate", files.certificate), ("private key", files.key)):
        try:
            with open(path, "rb"):  # noqa: PTH123 as cheap as it gets
                pass
        except OSError as error:
            raise TlsConfigError(f"Failed to load {kind}: {path}: {error.strerror}") from None
    try:
        # Always pass a passphrase, even an empty one, or OpenSSL would prompt at the terminal.
        context.load_cert_chain(files.certificate, files.key, files.passphrase)
    except OSError as error:
        kind, path = "certificate", files.certificate
        if _is_certificate(path):
            kind, path = "private key", files.key
        raise TlsConfigError(
            f"Failed to load {kind}: {path}: {describe_tls_error(error)}"
        ) from None


def _is_certificate(path: str) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(path)
    except OSError:
        return False
    return True


def load_parameters(context: ssl.SSLContext, path: str) -> None:
    """Load Diffie-Hellman parameters from a file. Raises TlsConfigError."""
    try:
        context.load_dh_params(path)
    except OSError as error:
        raise TlsConfigError(f"Failed to load {path}: {describe_tls_error(error)}") from None


def configure_session_cache(
    context: ssl.SSLContext, enabled: bool, size: int, seconds: int
) -> None:
    """Enable or disable the TLS session cache.

    The cache holds up to ``size`` sessions (0 means no limit), each for ``seconds``.
    """
    library = _Library(context)
    mode = CACHE_SERVER if enabled else CACHE_OFF
    library.control(CTRL_SET_SESSION_CACHE_MODE, mode)
    if enabled:
        library.control(CTRL_SET_SESSION_CACHE_SIZE, size)
        library.call("SSL_CTX_set_timeout", ctypes.c_long(seconds))


class _Library:
    """Direct calls into Python's OpenSSL, for settings that `ssl` does not expose.

    Raises TlsConfigError if this build of Python is untested, does not export OpenSSL's symbols, or
    keeps its pointer to OpenSSL's context in an unexpected place.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        # The first field of the SSLContext object is the pointer to OpenSSL's SSL_CTX.
        self._context = ctypes.c_void_p.from_address(id(context) + object.__basicsize__)
        if not (IS_TESTED_PYTHON and self._belongs_to(context)):
            raise TlsConfigError(
                "This build of Python cannot set TLS 1.3 cipher suites or the TLS session cache. "
                "Keep their defaults, or use a Python version that Sentrio supports."
            )

    def _belongs_to(self, context: ssl.SSLContext) -> bool:
        """Return whether ``_context`` points to the SSL_CTX of ``context``.

        The check is that OpenSSL reports the same option bits as ``context.options``.
        """
        get_options = _find("SSL_CTX_get_options")
        get_options.restype = ctypes.c_uint64
        return bool(get_options(self._context) == context.options)

    def call(self, name: str, value: Any) -> int:
        return int(_find(name)(self._context, value))

    def control(self, command: int, value: int) -> None:
        _find("SSL_CTX_ctrl")(self._context, command, ctypes.c_long(value), None)


def _find(name: str) -> Any:
    module: Any = __import__("_ssl")
    for path in (getattr(module, "__file__", None), None):
        try:
            return getattr(ctypes.CDLL(path), name)
        except AttributeError, OSError:
            continue
    raise TlsConfigError(f"This build of Python hides {name} of its OpenSSL. Use another build.")


class SecureSocket(socket.socket):
    """A socket whose ``recv`` and ``send`` go through a TlsWire."""

    def __init__(self, descriptor: int, wire: TlsWire) -> None:
        super().__init__(fileno=descriptor)
        self.recv = wire.receive  # type: ignore[method-assign, assignment]
        self.send = wire.send  # type: ignore[method-assign, assignment]


class TlsStream(trio.abc.Stream):
    """An encrypted trio stream. ``socket`` is the underlying socket."""

    def __init__(self, stream: trio.SocketStream, wire: TlsWire) -> None:
        self.socket = stream.socket
        self.wire = wire
        # The first read does not wait, since data may have arrived with the end of the handshake.
        self._begun = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[self.wire.send(rest) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self.socket)
            except OSError as error:
                raise _explain(self.socket, error) from error

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.wait_writable(self.socket)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return decrypted data, possibly more than ``max_bytes`` (:class:`.tls_wire.TlsWire`)."""
        await trio.lowlevel.checkpoint_if_cancelled()
        while True:
            if self._begun:
                check_unread(self.socket.fileno())
                await trio.lowlevel.wait_readable(self.socket)
            self._begun = True
            try:
                return self.wire.receive(max_bytes or 65536)
            except BlockingIOError:
                continue
            except OSError as error:
                raise _explain(self.socket, error) from error

    async def aclose(self) -> None:
        if self.socket.fileno() >= 0:
            self.wire.close()
            self.socket.close()
        await trio.lowlevel.checkpoint()


def share(stream: TlsStream) -> SecureSocket:
    """Return another socket for the stream's connection, see `Connector.share_socket`."""
    shared = SecureSocket(os.dup(stream.socket.fileno()), stream.wire)
    shared.setblocking(False)
    return shared


def _explain(sock: trio.socket.SocketType, error: OSError) -> Exception:
    if sock.fileno() < 0:
        return trio.ClosedResourceError("this connection was closed")
    return trio.BrokenResourceError(describe_tls_error(error))


async def encrypt(
    stream: trio.SocketStream, context: ssl.SSLContext, *, is_server: bool = False, name: str = ""
) -> TlsStream:
    """Do the TLS handshake on a new connection. On failure, close it and raise OSError.

    On the client side, ``name`` is the server name to send (SNI), if any.
    """
    sock: Any = stream.socket
    try:
        wire = TlsWire(sock, DescriptorWire(sock.fileno()), context, is_server, name)
        while not wire.continue_handshake():
            if wire.wants_write:
                await trio.lowlevel.wait_writable(sock)
            else:
                await trio.lowlevel.wait_readable(sock)
    except ssl.SSLError as error:
        stream.socket.close()
        raise OSError(f"TLS: {describe_tls_error(error)}") from None
    except BaseException:
        stream.socket.close()
        raise
    return TlsStream(stream, wire)
