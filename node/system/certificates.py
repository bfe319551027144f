"""Reads the validity periods of TLS certificates, and detects changes to their files."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

FileVersions = dict[Path, tuple[int, ...]]


class Validity(NamedTuple):
    """A certificate's serial number in hexadecimal, and its validity period in Unix seconds."""

    serial: str
    not_before: int
    not_after: int


def read_validities(path: str) -> list[Validity]:
    """Return the validity of each certificate in a PEM file, or in a folder's files, in order.

    Files that cannot be read or parsed are skipped.
    """
    # Import lazily, so that servers without TLS spend no time or memory on the library.
    from cryptography import x509

    found = []
    for file in _list_files(path):
        # Ignore the library's warnings about old root certificates, since OpenSSL accepts them.
        with (
            contextlib.suppress(OSError, ValueError, x509.InvalidVersion),
            warnings.catch_warnings(action="ignore"),
        ):
            for certificate in x509.load_pem_x509_certificates(file.read_bytes()):
                digits = f"{certificate.serial_number:X}"
                found.append(
                    Validity(
                        digits.zfill(len(digits) + len(digits) % 2),  # whole bytes, as in OpenSSL
                        int(certificate.not_valid_before_utc.timestamp()),
                        int(certificate.not_valid_after_utc.timestamp()),
                    )
                )
    return found


def read_versions(paths: Iterable[str]) -> FileVersions:
    """Return a value that changes whenever a file in ``paths``, or in such a folder, changes.

    Symbolic links are followed, since Kubernetes and certbot renew files by replacing links.
    """
    versions: FileVersions = {}
    for path in paths:
        for file in _list_files(path):
            with contextlib.suppress(OSError):
                status = file.stat()
                versions[file] = status.st_ino, status.st_size, status.st_ctime_ns
    return versions


def _list_files(path: str) -> list[Path]:
    try:
        return sorted(Path(path).iterdir()) if path else []
    except OSError:
        return [Path(path)]
