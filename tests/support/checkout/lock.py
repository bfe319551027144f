"""Reads constraints.txt, the versions that `./run` and the image install."""

from __future__ import annotations

from packaging.requirements import Requirement

from tests.support.checkout.installation import ROOT


def read_lock() -> dict[Requirement, list[str]]:
    """Return each pinned version, with the names of the packages that depend on it.

    A package has several pins if their markers differ. Raises InvalidRequirement for a line that
    is no requirement, such as the address of an index.
    """
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    parts = [line.partition("# via ") for line in lines if not line.startswith("#")]
    return {Requirement(pin): users.replace(",", "").split() for pin, _, users in parts}
