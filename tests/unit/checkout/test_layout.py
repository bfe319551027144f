"""The layout of the repository: where files belong."""

from __future__ import annotations

import re

from tests.support.checkout.installation import ROOT

UNIT = ROOT / "tests/unit"
# These folders test the repository's own files and the test harness, not a folder of that name.
UNMIRRORED = ("checkout", "harness")


def test_every_unit_test_is_in_a_folder_that_the_checkout_has() -> None:
    tests = [path.relative_to(UNIT) for path in UNIT.rglob("test_*.py")]
    mirrored = [test for test in tests if test.parts[0] not in UNMIRRORED]
    misplaced = [
        test for test in mirrored if not (test.parent.name and (ROOT / test.parent).is_dir())
    ]
    assert misplaced == [], "move each test to the folder of the code that it tests"


def test_nothing_imports_a_test_file() -> None:
    statement = re.compile(r"^ *(?:from \S+ )?import (?:\([^)]*|.*)", re.MULTILINE)
    importers = [
        str(path.relative_to(ROOT))
        for folder in ("bench", "docgen", "tests")
        for path in (ROOT / folder).rglob("*.py")
        if re.search(r"\btest_", " ".join(statement.findall(path.read_text())))
    ]
    assert importers == [], "move what they import into a support module"
