"""What `sentrio up` takes from the variables of the shell that starts it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.local.plan import SECRET_NAME, ClusterPlan
from sentrio.cluster.operator.model.local.saved_options import write_options
from sentrio.cluster.operator.up import command


class Folder:
    """A folder in which `sentrio up` runs up to the point where it would start the supervisor."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.plans: list[ClusterPlan] = []

    def launch(self, plan: ClusterPlan, *rest: Any) -> None:
        _, _, options, _, check_start = rest
        check_start()
        write_options(self.path, options)
        self.plans.append(plan)
        raise Failed("The test starts no process.")

    def up(self, words: str = "", **variables: str) -> Result:
        unset = dict.fromkeys(("SENTRIO_AUTH", "REDISCLI_AUTH", "SENTRIO_ARCHIVE_RETENTION"))
        return CliRunner().invoke(command.up, words.split(), env=unset | variables)


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    made = Folder(tmp_path / "sentrio-cluster")
    made.path.mkdir()
    (made.path / SECRET_NAME).write_text("cluster-secret operators\n")
    (tmp_path / "shop.conf").write_text("requirepass shop\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(command, "launch", made.launch)
    monkeypatch.setattr(command, "set_title", print)
    return made


SOURCES = ["--password shop", "--requirepass shop", "--include shop.conf"]


@pytest.mark.parametrize("second", ["", "--unset password"], ids=["bare", "unset"])
@pytest.mark.parametrize("first", ["", *SOURCES], ids=["open", "option", "directive", "file"])
def test_the_password_of_another_server_is_refused(folder: Folder, first: str, second: str) -> None:
    folder.up(first)
    done = folder.up(second, REDISCLI_AUTH="sesame")
    assert (done.exit_code, len(folder.plans)) == (4, 1)
    assert "SENTRIO_AUTH" in done.output
    assert "sesame" not in done.output


def test_a_new_cluster_neither_takes_the_variable_nor_starts_open(tmp_path: Path) -> None:
    variables = {"REDISCLI_AUTH": "sesame", "SENTRIO_AUTH": ""}
    done = CliRunner().invoke(command.up, ["--dir", str(tmp_path), "--wait"], env=variables)
    assert (done.exit_code, "SENTRIO_AUTH" in done.output) == (4, True)
    assert not (tmp_path / "up.json").exists()


@pytest.mark.parametrize("source", SOURCES)
def test_the_variable_yields_to_another_source_and_may_repeat_it(
    folder: Folder, source: str
) -> None:
    folder.up(source, REDISCLI_AUTH="sesame")
    folder.up(REDISCLI_AUTH="shop")
    folder.up(REDISCLI_AUTH="operators")
    folder.up(REDISCLI_AUTH="sesame", SENTRIO_AUTH="shop")
    assert [plan.password for plan in folder.plans] == ["shop"] * 4


def test_the_retention_outlasts_the_shell_that_has_set_it(folder: Folder) -> None:
    folder.up("--archive archive", SENTRIO_ARCHIVE_RETENTION="90d")
    folder.up()
    assert folder.up(SENTRIO_ARCHIVE_RETENTION="90").exit_code == 2
    folder.up("--retention 30d")
    folder.up()
    folder.up("--unset retention")
    used = [plan.archiver_words()[-3].removeprefix("--retention=") for plan in folder.plans]
    assert used == ["90d", "90d", "30d", "30d", "7d"]
