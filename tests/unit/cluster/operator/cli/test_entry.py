"""Where a command begins: its argument, SENTRIO_URL, or the cluster of `sentrio up`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
import pytest

from sentrio.cluster.operator.admin.commands import cluster
from sentrio.cluster.operator.cli.entry import choose_entries
from sentrio.cluster.router.directives import read_seeds
from sentrio.node.client.address import Address
from sentrio.node.config import make_config


def make_context(line: str) -> click.Context:
    name, *words = line.split()
    return cluster.commands[name].make_context(name, words)


def parse(line: str) -> dict[str, Any]:
    return make_context(line).params


@pytest.mark.parametrize(
    ("line", "entry", "other"),
    [
        ("check", None, {}),
        ("check --strict 7000", Address("", 7000), {"strict": True}),
        ("del-node 7001 --yes", None, {"node": "7001", "yes": True}),
        ("del-node 7000 7001", Address("", 7000), {"node": "7001"}),
        ("add-node 7006", None, {"new": Address("", 7006)}),
        ("failover 3c3a0c74", None, {"replica": "3c3a0c74"}),
        ("backup folder", None, {"destination": "folder"}),
        ("backup ../new", None, {"destination": "../new"}),
        ("backup /saved/03:00", None, {"destination": "/saved/03:00"}),
        ("backup /saved/03:30", None, {"destination": "/saved/03:30"}),
        ("call --only-masters GET a:1", None, {"words": ("GET", "a:1")}),
        ("call redis://db PING", Address("db", 6379), {"words": ("PING",)}),
    ],
)
def test_entry_is_optional(line: str, entry: Address | None, other: dict[str, Any]) -> None:
    assert parse(line).items() >= {"entry": entry, **other}.items()


@pytest.mark.parametrize(
    "line",
    [
        "call db:70000 FLUSHALL",
        "call 10.0.0.1 FLUSHALL",
        "call http://db FLUSHALL",
        "call db.example.com FLUSHALL",
        "backup redis://db",
        "backup 7000",
        "check db",
        "del-node",
    ],
)
def test_a_mistyped_entry_does_not_select_the_local_cluster(line: str) -> None:
    with pytest.raises(click.UsageError):
        parse(line)


def test_sentrio_url_login_applies_only_to_its_own_hosts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("SENTRIO_URL", "rediss://ada:secret@a?ssl_ca_certs=ca.crt rediss://b")
    for entry, entries, expected in (
        (None, ["a:6379", "b:6379"], ("ada", "secret", True, "ca.crt")),
        (Address("a", 7001), ["a:7001"], ("ada", "secret", True, "ca.crt")),
        (Address("c", 7001), ["c:7001"], ("", "", False, "")),
    ):
        with make_context("check") as context:
            options = context.params
            assert list(map(str, choose_entries(entry, options, None))) == entries
        assert tuple(options[name] for name in ("user", "password", "tls", "cacert")) == expected


@pytest.mark.parametrize("folder", ["sentrio-cluster", "other"])
def test_a_named_folder_wins_over_the_variable(
    folder: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SENTRIO_URL", "redis://production")
    context = make_context(f"call --dir {folder} FLUSHALL")
    with context, pytest.raises(click.ClickException, match=f"No cluster in {folder}"):
        choose_entries(None, context.params, Address("fallback", 7000))


def test_a_router_takes_its_login_from_a_url() -> None:
    config = make_config()
    config.read_options([b"--cluster", b"rediss://ada:secret@a?ssl_ca_certs=ca.crt,b:7000"])
    assert read_seeds(config) == [("a", 6379), ("b", 7000)]
    names = ("cluster", "masteruser", "masterauth", "tls-ca-cert-file")
    assert list(map(config.text, names)) == ["a:6379,b:7000", "ada", "secret", "ca.crt"]
    assert config.boolean("tls-cluster")
