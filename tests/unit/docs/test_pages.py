"""The pages: their links, code fences, and the names of directives and metrics."""

from __future__ import annotations

import re
from pathlib import Path
from types import ModuleType

import click
import pytest

from docgen.pages import command_line, commands, compatibility, configuration, metrics, python_api
from docgen.site.navigation import DOCS, list_pages, read_menu
from sentrio import testing
from sentrio.node.config import make_config
from sentrio.node.telemetry.catalogue import METRICS, PREFIX
from tests.support.checkout.files import list_files
from tests.support.checkout.installation import ROOT
from tests.support.checkout.pages import list_commands

COMMANDS = list_commands()
MANUAL = sorted(DOCS.rglob("*.md"))
PAGES = [*sorted([*ROOT.glob("*.md"), *ROOT.glob("examples/*/*.md")]), *MANUAL]
PAGES.append(ROOT / "tests/guarantees.md")
HISTORY = re.compile(
    r"commit `?[0-9a-f]{7}|earlier (?:build|commit)|targets? missed|missed target|project's target",
    re.IGNORECASE,
)
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
FENCE = re.compile(r"```.*?```", re.DOTALL)
pages = pytest.mark.parametrize("path", PAGES, ids=lambda path: str(path.relative_to(ROOT)))


def anchors(path: Path) -> set[str]:
    """Return the anchors that GitHub generates from a page's headings."""
    headings = re.findall(r"^#+ (.*)$", FENCE.sub("", path.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-") for text in headings}


@pytest.mark.slow
@pytest.mark.parametrize(
    "page", [command_line, commands, configuration, metrics, python_api], ids=lambda page: page.NAME
)
def test_generated_pages_are_fresh(page: ModuleType) -> None:
    found = (ROOT / "docs" / page.NAME).read_text(encoding="utf-8")
    assert found == page.write(), "run python -m docgen.pages"


@pytest.mark.slow
def test_page_of_applications_is_fresh() -> None:
    """A new release of an application changes its version on the page, which is no failure."""
    found = (ROOT / "docs" / compatibility.NAME).read_text(encoding="utf-8")
    hide = compatibility.hide_versions
    assert hide(found) == hide(compatibility.write()), "run python -m docgen.pages"


def test_hide_versions_hides_only_versions() -> None:
    row = "| [Celery](https://docs.celeryq.dev) | {} | runs tasks | {} | works |\n"
    hide = compatibility.hide_versions
    assert hide(row.format("5.7.0", "works")) == hide(row.format("99.0", "works"))
    assert hide(row.format("5.7.0", "works")) != hide(row.format("5.7.0", "not yet"))


@pages
def test_links(path: Path) -> None:
    for target in LINK.findall(FENCE.sub("", path.read_text())):
        if target.startswith(("https://", "http://")):
            continue
        name, _, anchor = target.partition("#")
        found = (path.parent / name).resolve() if name else path
        assert found.exists(), target
        if anchor:
            assert anchor in anchors(found), target


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [*sorted(DOCS.glob("internals/*.md")), ROOT / "CONTRIBUTING.md"],
    ids=lambda path: path.name,
)
def test_source_files_exist(page: Path) -> None:
    """A path in a page about the code is the end of a real one. The example type is in tests/."""
    tops = ("bench", "cluster", "deploy", "docgen", "docs", "node", "sentinel", "sentrio", "tests")
    paths = [*ROOT.glob("*.py"), *(path for top in tops for path in list_files(ROOT / top))]
    known = "".join(f"{path.relative_to(ROOT.parent)}/\n" for path in paths)
    text = FENCE.sub("", page.read_text()).replace("node/types/tally", "tests/tally")
    named = re.findall(r"`([\w/]+(?:\.py|\.c|\.h|/\w+/))`", text)
    assert [each for each in named if f"/{each.rstrip('/')}/" not in known] == []


@pages
def test_fences_are_closed(path: Path) -> None:
    assert path.read_text().count("```") % 2 == 0


@pages
def test_pages_tell_no_history(path: Path) -> None:
    """Only the paragraph that says what was measured, when and where may name a commit."""
    paragraphs = (" ".join(each.split()) for each in path.read_text().split("\n\n"))
    prose = "\n".join(each for each in paragraphs if not each.lstrip("*").startswith("Measured on"))
    assert HISTORY.findall(prose) == []


def test_every_page_is_in_the_menu() -> None:
    assert set(MANUAL) - set(list_pages(read_menu())) == set(), "add a line to docs/README.md"


@pytest.mark.slow
def test_the_source_names_only_pages_that_exist() -> None:
    """Comments, help texts and error messages send their readers to pages."""
    tops = ("bench", "cluster", "deploy", "docgen", "node", "sentinel", "sentrio", "tests")
    paths = [ROOT / name for name in ("run", "setup.py", ".env.example", "docker-compose.yml")]
    paths += [path for top in tops for path in list_files(ROOT / top) if path.is_file()]
    named = {
        name
        for path in paths
        for name in re.findall(r"(?<![\w/])docs/[\w/-]+\.md", path.read_text(errors="replace"))
    }
    assert [name for name in sorted(named) if not (ROOT / name).exists()] == []


def test_python_api_is_complete() -> None:
    page = python_api.write()
    assert [name for name in testing.__all__ if not re.search(f"### {name}\n|`{name}`", page)] == []


def test_tutorial_shows_the_code_of_the_example() -> None:
    """`test_command_lines.py` runs the tutorial's commands."""
    blocks = re.findall(r"```python\n(.*?)```", (DOCS / "tutorial/shop.md").read_text(), re.DOTALL)
    source = (ROOT / "examples/shop/shop.py").read_text()
    assert blocks
    assert [block for block in blocks if block not in source] == []


@pages
def test_commands_and_options_exist(path: Path) -> None:
    """Every `sentrio ...` in the text names a command, and options that it has."""
    text = FENCE.sub("", path.read_text())
    directives = {f"--{directive.name}" for directive in make_config().directives()}
    directives.add("--loadmodule")
    for words in map(str.split, re.findall(r"`(sentrio [^`]+)`", text)):
        name = " ".join(words[:4])
        while name not in COMMANDS:
            name = name.rpartition(" ")[0]
        command = COMMANDS[name]
        if isinstance(command, click.Group):
            unknown = [word for word in words[len(name.split()) :] if not word.startswith("-")]
            assert not unknown, " ".join(words)
        known = {option for each in command.params for option in each.opts + each.secondary_opts}
        if name in ("sentrio node", "sentrio sentinel", "sentrio up"):
            known |= directives | {"--sentinel"}
        elif name == "sentrio router":
            known |= directives | {"--cluster"}
        options = set(re.findall(r"--[a-z-]+", " ".join(words)))
        assert options <= known, f"{name} has no {options - known}"


@pages
def test_directives_and_metrics_exist(path: Path) -> None:
    """What looks like a directive with a value, or like a metric, is the name of one."""
    config = make_config()
    text = path.read_text()
    for name in re.findall(r"`(redis_[a-z_]+)`", text):
        # `redis_version` is a field of INFO.
        assert name == "redis_version" or name.removeprefix(PREFIX) in METRICS, name
    if path.name in NAMING_DIRECTIVES:
        for name in re.findall(r"`((?:[a-z]+-)+[a-z]+)(?: [^`]*)?`", text):
            if name not in NO_DIRECTIVES:
                assert config.find(name) is not None, name


# Pages on which every hyphenated word in code is a directive, except for NO_DIRECTIVES.
NAMING_DIRECTIVES = {
    *("getting-started.md", "guarantees.md", "migrating.md", "monitor.md"),
    *("scale.md", "troubleshoot.md", "upgrade.md"),
}
NO_DIRECTIVES = {
    *("redis-cli", "redis-server", "redis-check-rdb", "redis-check-aof", "docker-compose"),
    *("sentrio-container", "add-node", "redis-sentinel", "sentrio-cluster"),
    *(f"sentrio-{name}" for name in ("router", "server", "master", "console", "cluster-backup")),
    "bitmap-default-roaring",  # a directive of Redis 8.12
    "down-after-milliseconds",  # a statement of sentinels
    "read-only",  # a value of sync_state
    "no-writes",  # a flag of scripts
}
