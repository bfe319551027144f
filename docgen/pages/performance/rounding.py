"""Figures with two significant digits, since no benchmark repeats more exactly than that."""

from __future__ import annotations

from bench.results import format_quantity


def format_figure(value: float, unit: str = "") -> str:
    """Return a figure with its unit."""
    return format_quantity(float(f"{value:.2g}"), unit)


def format_factor(ratio: float) -> str:
    """Return a ratio, with a final zero if that is its second digit."""
    return f"{ratio:.1f}×" if 0.995 <= ratio < 9.95 else format_figure(ratio, "×")
