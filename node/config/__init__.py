"""Configuration: directives, the syntax of redis.conf, and an atomic CONFIG SET."""

from sentrio.node.config import directives
from sentrio.node.config import ignored as ignored
from sentrio.node.config.directive import (
    Bool,
    ConfigError,
    Directive,
    Enum,
    Flags,
    Integer,
    Memory,
    Octal,
    Scope,
    Text,
    Value,
)
from sentrio.node.config.settings import (
    Config,
    ConfigFileError,
    LoadingError,
    SetError,
    Statement,
    UnreadableFile,
)

__all__ = [
    "Bool",
    "Config",
    "ConfigError",
    "ConfigFileError",
    "Directive",
    "Enum",
    "Flags",
    "Integer",
    "LoadingError",
    "Memory",
    "Octal",
    "Scope",
    "SetError",
    "Statement",
    "Text",
    "UnreadableFile",
    "Value",
    "make_config",
]


def make_config(directory: str = "") -> Config:
    """Return a Config with all directives of a data node at their defaults."""
    config = Config(directory)
    for _, section in directives.SECTIONS + ignored.SECTIONS:
        config.declare(section)
    return config
