"""The files on the operator's machine that hold a cluster's password or secret."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.local.plan import SECRET_NAME
from sentrio.node.config.credentials import PASSWORD, SECRET
from sentrio.node.protocol.words import split_words
from sentrio.node.system.replacement import replace_file

PLAN_NAME: Final = "deployment.json"
PLAN_FIELDS: Final = {PASSWORD: "password", SECRET: "cluster_secret"}
TEXT_SUFFIXES: Final = (".conf", ".env")


@dataclass(frozen=True, slots=True)
class CredentialFiles:
    """A folder whose files contain the password or cluster secret ``value``.

    The folder belongs to `sentrio deploy` if ``has_hosts`` is set, and otherwise to `sentrio up`.
    """

    folder: Path
    has_hosts: bool
    value: str

    @property
    def readable(self) -> Path:
        """The file from which the operator can read the password or secret."""
        return self.folder / ("admin.env" if self.has_hosts else SECRET_NAME)

    def replace_value(self, new: str) -> None:
        """Replace ``value`` in all files by ``new``, which must not need quoting. Raises Failed."""
        try:
            if not self.has_hosts:
                replace_file(str(self.readable), f"cluster-secret {new}\n".encode(), 0o600)
                return
            # Edit the files in place, because regenerating the folder would issue new certificates
            # and lose the archiver's access keys for its object store. `deployment.json` is changed
            # last, since a repeated run reads the old value from it.
            paths = [path for path in self.folder.rglob("*") if path.suffix in TEXT_SUFFIXES]
            for path in (*filter(Path.is_file, paths), self.folder / PLAN_NAME):
                content = path.read_bytes()
                if self.value.encode() in content:
                    replace_file(
                        str(path), content.replace(self.value.encode(), new.encode()), 0o600
                    )
        except OSError as error:
            raise Failed(
                f"{error.filename or self.folder}: {error.strerror}. Run this command again once "
                "the file can be written."
            ) from None


def find_files(folders: Sequence[Path], kind: str) -> list[CredentialFiles]:
    """Return the folders that contain a credential of this ``kind``. Raises Refused."""
    found = []
    for folder in folders:
        try:
            if (folder / PLAN_NAME).exists():
                value = json.loads((folder / PLAN_NAME).read_bytes())[PLAN_FIELDS[kind]]
                found.append(CredentialFiles(folder, True, value))
            elif kind == SECRET and (folder / SECRET_NAME).exists():
                word = (split_words((folder / SECRET_NAME).read_bytes().strip()) or [])[1]
                found.append(CredentialFiles(folder, False, word.decode(errors="surrogateescape")))
        except (OSError, ValueError, LookupError, TypeError) as error:
            raise Refused(f"The files in {folder} cannot be read: {error}. Restore them.") from None
    return found
