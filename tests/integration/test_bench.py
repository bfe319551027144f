"""`./run bench`: its command line, failures of benchmarks, and the way from a run to the page."""

from __future__ import annotations

import xml.etree.ElementTree as ET
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from click.testing import Result as Outcome

from bench.__main__ import main
from bench.programs import Servers
from bench.registry import MODULES, PUBLISHED
from bench.results import Result, Run
from bench.runner import run_benchmark
from bench.slow_network import NOT_PERMITTED
from docgen.pages.performance.pages import PAGE, write_files
from sentrio.testing import scale_timeout
from tests.conftest import require_newest, require_valkey


@pytest.fixture(autouse=True)
def _require_peers() -> None:
    require_newest()
    require_valkey()


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file for the results. The benchmarks `first` and `second` exist, and can fail."""
    for name in ("first", "second"):
        monkeypatch.setitem(MODULES, name, "tests.support.samples.faulty_benchmark")
    return tmp_path / "run.json"


def bench(path: Path, words: str) -> Outcome:
    return CliRunner().invoke(main, ["--json", str(path), *words.split()], catch_exceptions=False)


def run_quickly(path: Path, name: str) -> None:
    outcome = bench(path, f"--quick {name}")
    if "is missing. Install it" in outcome.output or NOT_PERMITTED in outcome.output:
        pytest.skip(outcome.output)
    assert outcome.exit_code == 0, outcome.output


@pytest.mark.long_except("raise-RuntimeError: The server is gone.")
@pytest.mark.parametrize(
    ("fault", "error"),
    [("raise", "RuntimeError: The server is gone."), ("exit", "Its process ended unexpectedly.")],
)
def test_a_failure_loses_no_results(path: Path, fault: str, error: str) -> None:
    outcome = bench(path, f"--quick first --keys 500 --fault {fault} second")
    assert outcome.exit_code == 1
    assert f"FAILED: {error}" in outcome.output
    first, second = Run.load(path)
    assert (first.error, first["First"]["keys"].ours, first.count_targets()) == (error, 500, (0, 1))
    assert (second.error, second.options["keys"], second.count_targets()) == (None, 10, (1, 0))


@pytest.mark.usefixtures("path")
def test_a_benchmark_that_hangs_is_stopped() -> None:
    result = Result("first", "", {"keys": 1, "fault": "hang"})
    run_benchmark(result, Servers([], [], []), scale_timeout(1), lambda _: None)
    assert result.error is not None
    assert result.error.startswith("It did not finish")


@pytest.mark.long
def test_results_file_keeps_only_results_of_the_same_machine(path: Path) -> None:
    assert bench(path, "first").exit_code == 0  # although it misses its target
    bench(path, "second")
    assert list(Run.load(path).results) == ["first", "second"]
    replace(Run.load(path), machine={"cores": "0"}).save(path)
    bench(path, "second")
    assert list(Run.load(path).results) == ["second"]


@pytest.mark.long
def test_another_file_is_not_overwritten(path: Path) -> None:
    path.write_text("notes")
    assert "Name another file with --json." in bench(path, "first").output
    assert path.read_text() == "notes"


@pytest.mark.long
def test_a_missing_program_is_reported_first(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    assert "apt-get install redis-tools" in bench(path, "first throughput").output
    assert not path.exists()


@pytest.mark.long
def test_a_quick_run_is_not_published() -> None:
    outcome = CliRunner().invoke(main, ["--quick", "publish"])
    assert "A quick run is not published." in outcome.output


@pytest.mark.exclusive
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", ["sync-replication", "publish"])
def test_results_are_rendered_as_a_page_with_charts(tmp_path: Path, name: str) -> None:
    run_quickly(tmp_path / "run.json", name)
    run = Run.load(tmp_path / "run.json")
    files = write_files(run)
    page = files.pop(PAGE)
    assert run.results["sync-replication"].command in page
    section_count = page.count("\n## ")
    assert len(files) >= section_count > 0
    for chart, text in files.items():
        assert f"]({chart})" in page
        ET.fromstring(text)


@pytest.mark.exclusive
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", [name for name in MODULES if name not in PUBLISHED])
def test_an_unpublished_benchmark_works(tmp_path: Path, name: str) -> None:
    if name == "vectors":
        pytest.importorskip("onnxruntime", reason="only `./run bench vectors` installs the model")
    run_quickly(tmp_path / "run.json", name)
