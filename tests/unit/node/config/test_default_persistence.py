"""A node is durable unless its operator says otherwise, also after CONFIG REWRITE."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.node.config import Config, make_config
from sentrio.node.config.durability import REDIS_DEFAULTS
from sentrio.node.config.rewriting import rewrite_text

MANAGED: Final = b"cluster-enabled yes\nsync-sentinels 127.0.0.1:26379\n"


def start(content: bytes, *, as_redis: bool = False) -> Config:
    config = make_config()
    if as_redis:
        config.change_defaults(REDIS_DEFAULTS)
    config.read_text(content, "test")
    config.check()
    return config


def get_persistence(config: Config) -> tuple[bool, str]:
    return config.boolean("appendonly"), config.text("appendfsync")


@pytest.mark.parametrize(
    ("content", "has_log"),
    [
        (b"", True),
        (b"save 60 1", True),
        (b"appendonly no", False),
        (b'save ""', False),
        (b'save ""\ncluster-enabled yes', False),
        (b'appendonly yes\nsave ""', True),
        (MANAGED + b'save ""', True),
    ],
)
def test_the_log_is_on_unless_the_operator_wants_none(content: bytes, has_log: bool) -> None:
    assert get_persistence(start(content)) == (has_log, "always")


def test_the_defaults_of_redis_apply_to_one_configuration_only() -> None:
    assert get_persistence(start(b"", as_redis=True)) == (False, "everysec")
    assert get_persistence(start(b"")) == (True, "always")


@pytest.mark.parametrize("as_redis", [False, True])
@pytest.mark.parametrize("content", [b"", b'save ""', b"appendonly no", MANAGED])
@pytest.mark.parametrize(
    "change",
    [
        ("hz", "20"),
        ("save", ""),
        ("save", "60 1"),
        ("appendonly", "yes"),
        ("appendonly", "no"),
        ("appendfsync", "always"),
        ("appendfsync", "everysec"),
    ],
)
def test_a_restart_after_config_rewrite_keeps_the_persistence(
    content: bytes, change: tuple[str, str], as_redis: bool
) -> None:
    config = start(content, as_redis=as_redis)
    config.set([change])
    restarted = start(rewrite_text(config, content), as_redis=as_redis)
    assert get_persistence(restarted) == get_persistence(config)


@pytest.mark.parametrize(("save", "has_log"), [("", True), ("60 1", False)])
def test_config_rewrite_drops_appendonly_no_only_if_it_makes_a_cache(
    save: str, has_log: bool
) -> None:
    content = MANAGED + b"appendonly no"
    config = start(content)
    config.implicit.add("appendonly")
    config.set([("save", save)])
    assert start(rewrite_text(config, content)).boolean("appendonly") == has_log
