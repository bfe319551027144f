"""The patches of `./run removals` keep up with the code and the tests."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from tests.removals.package_copy import Inconclusive, PackageCopy
from tests.removals.rules import read_rules
from tests.support.checkout.installation import ROOT

RULES: Final = read_rules()


def test_each_patch_applies() -> None:
    for rule in RULES:
        source = (ROOT / rule.file).read_text(encoding="utf-8")
        assert rule.remove_from(source) != source, rule.name


def test_each_rule_names_a_test_and_says_what_it_observes() -> None:
    assert len({rule.name for rule in RULES}) == len(RULES) > 0
    for rule in RULES:
        path, _, name = rule.test.partition("[")[0].partition("::")
        assert f"def {name}(" in (ROOT / path).read_text(encoding="utf-8"), rule.name
        assert bool(rule.symptom) != bool(rule.internal), rule.name


def test_a_patch_ignores_line_breaks_but_must_match_exactly_once() -> None:
    rule = replace(RULES[0], patch=[["a and b", "a"]])
    assert rule.remove_from("(a\n    and b)") == "(a)"
    for source in ("a or b", "a and b, a and b"):
        with pytest.raises(ValueError, match="instead of once"):
            rule.remove_from(source)


@pytest.mark.long
def test_a_removal_is_noticed_by_a_client_and_not_by_an_assertion_or_a_crash(
    tmp_path: Path,
) -> None:
    package = PackageCopy(tmp_path)
    (rule,) = (each for each in RULES if each.name == "accepted-value")
    assert "lacks the writes" in package.run_without(rule)
    with pytest.raises(Inconclusive):
        package.run_without(replace(rule, patch=[[rule.patch[0][0], "undefined"]]))
    assert package.run_tests([rule.test]) == ""
