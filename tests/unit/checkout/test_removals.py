"""The patches of `./run removals` keep up with the code and the tests."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import pytest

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
