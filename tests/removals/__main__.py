"""Remove each safety rule from a copy of Sentrio, and check that its test then fails."""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from tests.removals.package_copy import Inconclusive, PackageCopy
from tests.removals.rules import SafetyRule, read_rules


def check(rules: list[SafetyRule], package: PackageCopy) -> None:
    """Print how each rule's test fails. Exit with an error if one does not."""
    print("Running the tests with all rules in place.", flush=True)
    if failure := package.run_tests(sorted({rule.test for rule in rules})):
        sys.exit(f"A test fails although no rule is removed: {failure}")
    missed = []
    for rule in rules:
        try:
            failure = package.run_without(rule)
            print(f"{rule.name}\n    {failure or 'NOT NOTICED':.200}", flush=True)
        except (Inconclusive, SyntaxError, ValueError) as error:
            failure = ""
            print(f"{rule.name}\n    INCONCLUSIVE\n{error}", flush=True)
        if not failure:
            missed.append(rule.name)
    if missed:
        sys.exit(f"{len(missed)} of {len(rules)} removals were not noticed: {' '.join(missed)}")
    visible = sum(bool(rule.symptom) for rule in rules)
    print(f"All {len(rules)} removals were noticed, {visible} of them by what a client sees.")


def main() -> None:
    parser = argparse.ArgumentParser(prog="./run removals", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a rule or an area; default: all")
    parser.add_argument("--list", action="store_true", help="only print the rules")
    options = parser.parse_args()
    rules, names = read_rules(), set(options.names)
    if unknown := names - {name for rule in rules for name in (rule.name, rule.area)}:
        parser.error(f"no rule or area is named {min(unknown)}. --list shows them")
    rules = [rule for rule in rules if not names or names & {rule.name, rule.area}]
    if options.list:
        for rule in rules:
            print(f"{rule.name} ({rule.area})\n    {rule.rule}")
            print(f"    Without it: {rule.symptom}" if rule.symptom else f"    {rule.internal}")
        return
    with tempfile.TemporaryDirectory() as folder:
        try:
            check(rules, PackageCopy(Path(folder)))
        except Inconclusive as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main()
