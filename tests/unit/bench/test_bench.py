"""The benchmarks' declarations, their results, and the charts that are drawn from them."""

from __future__ import annotations

import doctest
import inspect
import json
import math
import re
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest

import bench.results
from bench.registry import MODULES, PUBLISHED, load_benchmark
from bench.results import (
    PUBLISHED_RUN,
    Measurement,
    Result,
    Run,
    Table,
    Target,
    max_difference,
    max_ratio,
    max_value,
    min_ratio,
)
from docgen.pages.performance.blocks import IMAGES, MEAN
from docgen.pages.performance.charts import Curve, draw_bars, draw_curves, draw_ratios
from docgen.pages.performance.excerpts import EXCERPTS, update_excerpt
from docgen.pages.performance.pages import PAGE, SECTIONS, write_files
from docgen.pages.performance.rounding import format_figure

OUTAGES = Table(
    "Outages",
    [
        Measurement("one <master>", "ms", 150, 6000, max_value(250)),
        Measurement("two masters", "ms", 300, math.inf, max_value(250)),
    ],
)


def make_run(*results: Result) -> Run:
    machine = {"cores": "2", "processor": "Z80", "memory": "1 GiB", "system": "Linux 6.1"}
    versions = {"Sentrio": "v=0.1 python=3.11", "Redis": "R v=8.8.0", "Valkey": "V v=9.1.0"}
    return Run(machine, versions, {each.name: each for each in results})


@pytest.mark.slow
@pytest.mark.parametrize("name", MODULES)
def test_benchmark_takes_its_options_and_describes_its_method(name: str) -> None:
    benchmark = load_benchmark(name)
    _, *parameters = inspect.signature(benchmark.measure).parameters
    assert set(parameters) == {option.name for option in benchmark.options}
    assert "\n\n" in benchmark.description


def test_each_published_benchmark_has_a_section() -> None:
    assert [name for each in SECTIONS for name in each.benchmarks] == list(PUBLISHED)


@pytest.mark.parametrize(
    ("ours", "theirs", "target", "text", "is_missed"),
    [
        (3, 2, max_ratio(1.5), "≤ 1.5×", False),
        (3.1, 2, max_ratio(1.5), "≤ 1.5×", True),
        (1, 2, min_ratio(0.6), "≥ 0.6×", True),
        (3, None, max_value(3), "≤ 3 ms", False),
        (3, 2, max_difference(0.5), "≤ +0.5 ms", True),
        (3, math.inf, max_ratio(0.1), "≤ 0.1×", False),
        (math.inf, math.inf, max_ratio(0.1), "≤ 0.1×", True),
        (3, 0, min_ratio(1), "≥ 1×", True),
    ],
)
def test_targets(
    ours: float, theirs: float | None, target: Target, text: str, is_missed: bool
) -> None:
    cells = Measurement("wait", "ms", ours, theirs, target).format_cells()
    assert cells[-2:] == [text, "missed" if is_missed else "met"]


def test_examples_of_formatting() -> None:
    assert doctest.testmod(bench.results) == (0, 2)


def test_a_run_survives_as_standard_json(tmp_path: Path) -> None:
    run = make_run(Result("failover", "What.\n\nHow.", {"kills": 3}, [OUTAGES], 7))
    run.save(tmp_path / "run.json")
    json.loads((tmp_path / "run.json").read_text(), parse_constant=pytest.fail)
    assert Run.load(tmp_path / "run.json") == run


def test_bars_have_one_scale() -> None:
    chart = ET.fromstring(draw_bars("Title", OUTAGES.rows, ("A", "B")))
    widths = [float(each.attrib["width"]) for each in chart.findall("{*}rect[@height='14']")]
    assert [each / widths[1] for each in widths] == pytest.approx([0.025, 1, 0.05, 0], abs=0.001)
    texts = [each.text for each in chart.findall("{*}text")]
    assert texts[3:] == [
        *("one <master>", "150 ms", "6,000 ms"),
        *("two masters", "300 ms", "never"),
    ]


def test_dots_do_not_overlap_or_leave_the_axis() -> None:
    rows = [Measurement("GET", "µs", ours, 1) for ours in (0.01, 0.25, 1, 1, 100)]
    dots = ET.fromstring(draw_ratios("Title", {"A": rows}, "B")).findall("{*}circle")
    places = [(float(dot.attrib["cx"]), dot.attrib["cy"]) for dot in dots]
    assert len(set(places)) == len(rows)
    assert 0 < places[0][0] == places[1][0] < places[2][0] < places[4][0] < 760


def test_points_of_a_curve_lie_at_the_labels_of_their_values() -> None:
    curve = Curve("A", "ours", [(1000, 0.1), (3000, 10)], limit=10_000)
    chart = ET.fromstring(draw_curves("Title", {"Median": [curve]}))
    labels = {each.text: each.attrib for each in chart.findall("{*}text")}
    dots = [each.attrib for each in chart.findall("{*}g/{*}circle")]
    assert [dot["cx"] for dot in dots] == [labels[text]["x"] for text in ("1,000", "3,000")]
    heights = [float(labels[text]["y"]) for text in ("0.1 ms", "10 ms")]
    assert [float(dot["cy"]) for dot in dots] == pytest.approx(heights, abs=5)
    assert [each.attrib["x1"] for each in chart.findall("{*}g/{*}line")] == [labels["10,000"]["x"]]


def test_page_admits_a_failed_benchmark() -> None:
    failed = Result("failover", "What.\n\nHow.", {"kills": 3}, [OUTAGES], 7, "No server.")
    files = write_files(make_run(failed))
    assert "`No server.`" in files[PAGE]
    assert "**Method of the benchmark `failover`.** How." in files[PAGE]
    assert "./run bench failover --kills 3" in files[PAGE]


def test_published_run_is_complete() -> None:
    errors = {result.name: result.error for result in Run.load(PUBLISHED_RUN)}
    assert errors == dict.fromkeys(PUBLISHED)


def test_pages_and_charts_are_fresh() -> None:
    docs = PUBLISHED_RUN.parent
    paths = [docs / PAGE, *(docs / IMAGES).iterdir()]
    found = {str(path.relative_to(docs)): path.read_text(encoding="utf-8") for path in paths}
    assert found == write_files(Run.load(PUBLISHED_RUN)), "run python -m docgen.pages"


@pytest.mark.parametrize("name", EXCERPTS)
def test_excerpts_are_fresh(name: str) -> None:
    page = (PUBLISHED_RUN.parent / name).read_text(encoding="utf-8")
    stale = re.sub(r"(\d)/s( \(| \|)", r"\1/h\2", page)
    assert stale != page == update_excerpt(name, stale, Run.load(PUBLISHED_RUN)), (
        "run python -m docgen.pages"
    )


def test_limits_in_the_readme_are_the_measured_ones() -> None:
    results = Run.load(PUBLISHED_RUN).results
    readme = (PUBLISHED_RUN.parents[1] / "README.md").read_text(encoding="utf-8")
    cost = results["cost"]["3 shards"]
    assert f"[{cost[MEAN].ratio:.1f} times the CPU time]" in readme
    assert f" {max(row.ratio for row in cost.rows):.0f} times at worst" in readme
    assert f" {format_figure(results['memory']['Empty server'].rows[-1].ours)} MiB " in readme
