"""What the files of certificates contain, and whether they have changed."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

FileVersions = dict[Path, tuple[int, ...]]


class Validity(NamedTuple):
    """A certificate's serial number in hexadecimal, and its period in Unix seconds."""

    serial: str
    not_before: int
    not_after: int


def read_validities(path: str) -> list[Validity]:
    """Return those of the certificates in a PEM file, in order, or in the files of a folder.

    Files that cannot be read or parsed are skipped.
    """
    # Servers without TLS do not spend time and memory on importing the library.
    from cryptography import x509

    found = []
    for file in _list_files(path):
        # The library warns of old root certificates, which OpenSSL accepts.
        with (
            contextlib.suppress(OSError, ValueError, x509.InvalidVersion),
            warnings.catch_warnings(action="ignore"),
        ):
            for certificate in x509.load_pem_x509_certificates(file.read_bytes()):
                digits = f"{certificate.serial_number:X}"
                found.append(
                    Validity(
                        digits.zfill(len(digits) + len(digits) % 2),  # whole bytes, as OpenSSL's
                        int(certificate.not_valid_before_utc.timestamp()),
                        int(certificate.not_valid_after_utc.timestamp()),
                    )
                )
    return found


def read_versions(paths: Iterable[str]) -> FileVersions:
    """Return a value that changes when one of the files, or a file in one of the folders, does.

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
