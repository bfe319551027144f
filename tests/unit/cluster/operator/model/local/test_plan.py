"""The command lines that `sentrio up` gives its processes."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.local.directives import read_directives
from sentrio.cluster.operator.model.local.folder import SAVED_FIELDS, write_size
from sentrio.cluster.operator.model.local.plan import ClusterPlan, find_directive
from sentrio.cluster.operator.up.command import up
from sentrio.cluster.operator.up.options import check_applicable, find_given, make_plan
from sentrio.cluster.operator.up.secret import add_cluster_secret
from tests.support.saved_text import NAMES_ENCODING, Save, each_readable_form, each_utf16_form

DIRECTIVES = ("--router-order", "full", "--save", "60", "5", "--ROUTER-TIMEOUT", "9", "--hz", "20")


def test_the_router_gets_its_directives() -> None:
    plan = ClusterPlan(3, 1, 7000, router=6379, directives=DIRECTIVES)
    words = plan.router_words()
    assert find_directive(words, "router-order") == "full"
    assert find_directive(words, "router-timeout") == "9"
    assert "--save" not in words


def test_the_addresses_in_an_included_file_are_the_routers(tmp_path: Path) -> None:
    (tmp_path / "redis.conf").write_text("bind *\nport 6400\nunixsocket /run/r.sock\ntimeout 7\n")
    directives = "--include", str(tmp_path / "redis.conf")
    plan = ClusterPlan(3, 1, 7000, router=6400, directives=directives)
    router = read_directives(plan.router_words()[3:])
    node = read_directives(plan.node_words(plan.addresses[0])[3:])
    names = "bind", "port", "unixsocket", "timeout", "protected-mode"
    assert list(map(router.value, names)) == [("*",), 6400, "/run/r.sock", 7, True]
    assert list(map(node.value, names)) == [("127.0.0.1",), 7000, "", 7, True]


def test_new_folders_begin_at_7001_and_others_keep_their_ports(tmp_path: Path) -> None:
    def list_first_ports() -> tuple[int, int]:
        context = up.make_context("up", [])
        options = {name: context.params[name] for name in SAVED_FIELDS}
        plan = make_plan(context, tmp_path, options, find_given(context, options))
        return plan.addresses[0].port, plan.sentinel_addresses[0].port

    assert list_first_ports() == (7001, 27001)
    write_size(tmp_path, ClusterPlan(3, 1, 7000))
    assert list_first_ports() == (7000, 27000)


def plan_with_file(folder: Path, text: str) -> ClusterPlan:
    """Return the plan of `sentrio up --include` for a file with this text."""
    (folder / "redis.conf").write_text(text)
    directives = "--include", str(folder / "redis.conf")
    options = {"shards": 3, "replicas": 1, "port": 7000, "router": 6379, "directives": directives}
    return make_plan(click.Context(click.Command("up")), folder, options, {})


def test_secrets_in_an_included_file_are_used_and_stay_off_command_lines(tmp_path: Path) -> None:
    password, secret = "open sesame", "s" * 32
    text = f"requirepass '{password}'\ncluster-secret {secret}\ndir ./\ndaemonize no\n"
    plan = add_cluster_secret(plan_with_file(tmp_path, text), tmp_path)
    assert (plan.password, plan.credentials.secret) == (password, secret)
    assert not {password, secret} & {*plan.node_words(plan.addresses[0]), *plan.router_words()}


@pytest.mark.parametrize(
    ("plan", "protection"),
    [
        (ClusterPlan(1, 1, 7000, router=6379), "no"),
        (ClusterPlan(1, 1, 7000, router=6379, secret="a"), "yes"),
        (ClusterPlan(1, 1, 7000, router=6379, secret="a", user="admin"), "no"),
        (ClusterPlan(1, 1, 7000, secret="a", directives=("--protected-control", "no")), "no"),
    ],
)
def test_servers_and_tools_always_log_in_with_the_secret(
    plan: ClusterPlan, protection: str, tmp_path: Path
) -> None:
    plan = add_cluster_secret(plan, tmp_path)
    assert plan.credentials[:3] == ("", "", (tmp_path / "secret.conf").read_text().split()[1])
    for words in (plan.node_words(plan.addresses[0]), plan.router_words()):
        assert find_directive(words, "include") == "../secret.conf"
        assert find_directive(words, "protected-control") == protection
        assert not {"--masterauth", "--masteruser", "--sync-sentinel-pass"} & set(words)


@each_readable_form
def test_a_saved_secret_is_kept_however_it_is_saved(tmp_path: Path, save: Save) -> None:
    (tmp_path / "secret.conf").write_bytes(save("cluster-secret sesame\n# Changed in May\n"))
    assert add_cluster_secret(ClusterPlan(1, 1, 7000), tmp_path).cluster_secret == "sesame"


@each_utf16_form
def test_a_secret_in_utf16_is_not_replaced(tmp_path: Path, save: Save) -> None:
    (tmp_path / "secret.conf").write_bytes(save("cluster-secret sesame\n"))
    with pytest.raises(Refused, match=NAMES_ENCODING):
        add_cluster_secret(ClusterPlan(1, 1, 7000), tmp_path)


def test_the_password_cannot_be_the_secret(tmp_path: Path) -> None:
    plan = ClusterPlan(1, 1, 7000, secret="a", directives=("--cluster-secret", "a"))
    with pytest.raises(Refused, match="also the password"):
        add_cluster_secret(plan, tmp_path)


@pytest.mark.parametrize(("line", "remedy"), [("daemonize yes", "--wait"), ("dir /", "--dir")])
def test_directives_for_a_single_server_are_refused(line: str, remedy: str, tmp_path: Path) -> None:
    with pytest.raises(click.UsageError, match=remedy):
        plan_with_file(tmp_path, line)


@pytest.mark.parametrize("line", ["--databases 32", "--bind * --enable-debug-command local"])
def test_directives_that_would_not_hold_are_refused(line: str) -> None:
    with pytest.raises(click.UsageError):
        check_applicable(read_directives(line.split()), ClusterPlan(3, 1, 7000, router=6379))


def test_the_router_has_as_many_databases_as_the_nodes() -> None:
    plan = ClusterPlan(3, 1, 7000, router=6379, directives=("--cluster-databases", "32"))
    assert find_directive(plan.router_words(), "databases") == "32"


@pytest.mark.parametrize(
    "name", ["aclfile", "ACLFILE", "tls-key-file", "tls-ca-cert-dir", "unixsocket", "include"]
)
def test_paths_start_in_the_folder_of_the_command(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    unchanged = "--logfile", "own.log", "--cluster-config-file", "own.conf", f"--{name}", ""
    directives = up.make_context("up", [f"--{name}", "a*", *unchanged]).params["directives"]
    assert directives == (f"--{name}", str(tmp_path / "a*"), *unchanged)


def test_paths_in_an_included_file_are_found_beside_it(tmp_path: Path) -> None:
    (tmp_path / "users.acl").touch()
    plan = plan_with_file(tmp_path, "aclfile users.acl\n")
    node = read_directives(plan.node_words(plan.addresses[0])[3:])
    assert node.text("aclfile") == str(tmp_path / "users.acl")


def test_nodes_cannot_share_a_unix_socket() -> None:
    with pytest.raises(click.UsageError, match="--router"):
        check_applicable(read_directives(["--unixsocket", "/r.sock"]), ClusterPlan(3, 1, 7000))
