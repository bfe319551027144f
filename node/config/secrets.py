"""Tells whether a new version of a config or ACL file has a secret that the old one lacks.

Such a file must become private. Otherwise it keeps its mode, which its owner has chosen for the
secrets that it had. A password's hash counts too, because it lets a reader try out passwords.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.config.settings import Config
from sentrio.node.config.syntax import decode
from sentrio.node.protocol.lines import split_lines
from sentrio.node.protocol.words import split_words

# The catalog of a managed cluster has its users and its shared settings.
_SENTINEL_SECRETS: Final = (b"auth-pass", b"sentinel-pass", b"sync-catalog")


def adds_secret(config: Config, old: bytes, new: bytes) -> bool:
    """Return whether the content ``new`` has a password or a hash that ``old`` lacks."""
    old_lines = set(split_lines(old))
    added = _find_secrets(config, set(split_lines(new)) - old_lines)
    return bool(added) and not added <= _find_secrets(config, old_lines)


def _find_secrets(config: Config, lines: set[bytes]) -> set[bytes]:
    secrets: set[bytes] = set()
    for line in lines:
        name, *words = split_words(line) or [b""]
        directive = config.find(decode(name))
        if name.lower() == b"user":
            secrets.update(word[1:] for word in words[1:] if word.startswith((b"#", b">")))
        elif name.lower() == b"sentinel" and words and words[0].lower() in _SENTINEL_SECRETS:
            secrets.add(words[-1])
        elif directive is not None and directive.sensitive:
            secrets.update(words)
    return secrets - {b""}
