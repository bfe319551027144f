"""Draws measurements as SVG. The same measurements always give the same bytes.

A chart has its own background and follows the reader's color scheme, so it is legible on any page.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from html import escape
from typing import Final, NamedTuple

from bench.results import Measurement
from docgen.pages.performance.rounding import format_factor, format_figure

WIDTH: Final = 760
MARGIN: Final = 16
HEADER_HEIGHT: Final = 62
CHARACTER_WIDTH: Final = 7.2  # an upper estimate, since the font is the reader's
BAR_HEIGHT: Final = 14
VALUE_WIDTH: Final = 170  # to the right of the longest bar
DOT_SPACING: Final = 7
MAX_OCTAVES: Final = 2  # ratios beyond a factor of four are drawn at the edge
PANEL_HEIGHT: Final = 240
AXIS_WIDTH: Final = 62  # to the left of a panel

_STYLE: Final = (
    "svg{--paper:#fff;--ink:#1f2328;--faint:#59636e;--rule:#d1d9e0;"
    "--ours:#0969da;--theirs:#a5aeb8}"
    "@media(prefers-color-scheme:dark){svg{--paper:#161b22;--ink:#e6edf3;--faint:#9da7b3;"
    "--rule:#3d444d;--ours:#4493f8;--theirs:#6e7681}}"
    "text{font:13px system-ui,-apple-system,'Segoe UI',Helvetica,Arial,sans-serif;fill:var(--ink)}"
    ".paper{fill:var(--paper);stroke:var(--rule)}.title{font-size:15px;font-weight:600}"
    ".note{font-size:12px;fill:var(--faint)}.value{font-size:12px}"
    ".end{text-anchor:end}.middle{text-anchor:middle}"
    ".ours{fill:var(--ours)}.theirs{fill:var(--theirs)}"
    "line{stroke:var(--rule)}line.parity{stroke:var(--faint)}"
)
_CURVE_STYLE: Final = (
    ".ours{color:var(--ours)}.theirs{color:var(--theirs)}"
    ".second{color:#1b9e77}.third{color:#d9730d}.second,.third{fill:currentColor}"
    "g polyline{fill:none;stroke:currentColor;stroke-width:2}"
    "g line{stroke:currentColor;stroke-dasharray:4 4}"
)


class Curve(NamedTuple):
    """A server's pairs of requests per second and latency in ms, and its highest rate.

    ``color`` is "ours", "second", "third" or "theirs".
    """

    name: str
    color: str
    points: Sequence[tuple[float, float]]
    limit: float


def draw_bars(title: str, rows: Sequence[Measurement], legend: Sequence[str]) -> str:
    """Return a pair of bars for each row, on one linear scale. ``legend`` names the two."""
    left = _measure_labels(row.name for row in rows)
    values = [value for row in rows for value in (row.ours, row.theirs or 0) if value < math.inf]
    scale = (WIDTH - left - VALUE_WIDTH) / (max(values, default=0) or 1)
    shapes = _draw_legend({"ours": legend[0], "theirs": legend[1]})
    y = HEADER_HEIGHT
    for row in rows:
        shapes.append(_draw_text(left - 10, y + BAR_HEIGHT + 5, row.name, "end"))
        for kind, value in (("ours", row.ours), ("theirs", row.theirs or 0)):
            length = max(value * scale, 1) if value < math.inf else 0
            shapes.append(_draw_box(left, y, length, BAR_HEIGHT, kind))
            text, style = format_figure(value, row.unit), "value" if kind == "ours" else "note"
            shapes.append(_draw_text(left + length + 6, y + 11.5, text, style))
            y += BAR_HEIGHT + 1
        y += 10
    return _frame(title, y + 6, shapes)


def draw_ratios(title: str, groups: Mapping[str, Sequence[Measurement]], legend: str) -> str:
    """Return a dot for the ratio of each row, stacked along a logarithmic axis for each group."""
    left = _measure_labels(groups) + 20
    octave = (WIDTH - left - 50) / (2 * MAX_OCTAVES)
    parity = left + MAX_OCTAVES * octave
    shapes: list[str] = []
    y = HEADER_HEIGHT
    for name, rows in groups.items():
        ranked = sorted(rows, key=lambda row: row.ratio)
        octaves = [max(-MAX_OCTAVES, min(math.log2(row.ratio), MAX_OCTAVES)) for row in ranked]
        columns = [round(each * octave / DOT_SPACING) for each in octaves]
        y += max(Counter(columns).values()) * DOT_SPACING + 22
        heights: Counter[int] = Counter()
        for row, column in zip(ranked, columns, strict=True):
            heights[column] += 1
            x, top = parity + column * DOT_SPACING, y + 2 - heights[column] * DOT_SPACING
            hint = f"<title>{escape(row.name)}: {format_factor(row.ratio)}</title>"
            shapes.append(f'<circle cx="{x:.1f}" cy="{top}" r="3" class="ours">{hint}</circle>')
        shapes += [_draw_line(left, y, WIDTH - 50, y), _draw_text(left - 30, y - 4, name, "end")]
    axis = []
    for power in range(-MAX_OCTAVES, MAX_OCTAVES + 1):
        x = parity + power * octave
        edge = {-MAX_OCTAVES: "≤ ", MAX_OCTAVES: "≥ "}.get(power, "")
        axis.append(_draw_line(x, HEADER_HEIGHT, x, y + 5, "" if power else "parity"))
        axis.append(_draw_text(x, y + 20, f"{edge}{2.0**power:g}×", "note middle"))
    axis.append(_draw_text(parity - 14, y + 40, "← Sentrio needs less", "note end"))
    axis.append(_draw_text(parity + 14, y + 40, "Sentrio needs more →", "note"))
    key = _draw_legend({"ours": legend})
    return _frame(title, y + 56, [*key, *axis, *shapes])


def draw_curves(title: str, panels: Mapping[str, Sequence[Curve]]) -> str:
    """Return panels of latency against load side by side, with the same logarithmic axes."""
    curves = [curve for each in panels.values() for curve in each]
    rates, latencies = zip(*(point for curve in curves for point in curve.points), strict=True)
    min_rate, max_rate = min(rates) / 1.2, max(curve.limit for curve in curves) * 1.2
    low, high = math.floor(math.log10(min(latencies))), math.floor(math.log10(max(latencies))) + 1
    width = (WIDTH - 2 * MARGIN) / len(panels) - AXIS_WIDTH
    top, bottom = HEADER_HEIGHT + 24, HEADER_HEIGHT + 24 + PANEL_HEIGHT

    def find_x(rate: float) -> float:
        return width * math.log(rate / min_rate, max_rate / min_rate)

    def find_y(latency: float) -> float:
        return round(bottom - PANEL_HEIGHT * (math.log10(latency) - low) / (high - low), 1)

    shapes = [f"<style>{_CURVE_STYLE}</style>"]
    shapes += _draw_legend({curve.color: curve.name for curve in curves})
    for at, (heading, panel) in enumerate(panels.items()):
        left = MARGIN / 2 + AXIS_WIDTH + at * (AXIS_WIDTH + width)
        shapes.append(_draw_text(left + width / 2, top - 10, heading, "middle"))
        for latency in (10.0**power for power in range(low, high + 1)):
            y, text = find_y(latency), format_figure(latency, "ms")
            shapes += [
                _draw_line(left, y, left + width, y),
                _draw_text(left - 6, y + 4, text, "note end"),
            ]
        for rate in (digit * 10**power for power in range(7) for digit in (1, 3)):
            if min_rate <= rate <= max_rate:
                x = left + find_x(rate)
                shapes.append(_draw_line(x, top, x, bottom + 5))
                shapes.append(_draw_text(x, bottom + 20, f"{rate:,}", "note middle"))
        for curve in reversed(panel):
            places = [(f"{left + find_x(rate):.1f}", find_y(ms)) for rate, ms in curve.points]
            path, limit = " ".join(f"{x},{y}" for x, y in places), left + find_x(curve.limit)
            shapes.append(f'<g class="{curve.color}"><polyline points="{path}"/>')
            shapes += [f'<circle cx="{x}" cy="{y}" r="3"/>' for x, y in places]
            shapes += [_draw_line(limit, top, limit, bottom), "</g>"]
    note = "Requests offered per second. A dashed line marks the highest rate served."
    shapes.append(_draw_text(WIDTH / 2, bottom + 42, note, "note middle"))
    return _frame(title, bottom + 58, shapes)


def _measure_labels(labels: Iterable[str]) -> float:
    return MARGIN + max(map(len, labels)) * CHARACTER_WIDTH + 10


def _draw_legend(entries: Mapping[str, str]) -> list[str]:
    shapes = []
    x = float(MARGIN)
    for kind, text in entries.items():
        shapes += [_draw_box(x, 38, 10, 10, kind), _draw_text(x + 15, 47, text, "note")]
        x += 30 + len(text) * CHARACTER_WIDTH
    return shapes


def _draw_text(x: float, y: float, text: str, style: str) -> str:
    return f'<text x="{x:.1f}" y="{y:g}" class="{style}">{escape(text)}</text>'


def _draw_box(x: float, y: float, width: float, height: float, style: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:g}" width="{width:.1f}" height="{height}" class="{style}"/>'


def _draw_line(x1: float, y1: float, x2: float, y2: float, style: str = "") -> str:
    return f'<line x1="{x1:.1f}" y1="{y1:g}" x2="{x2:.1f}" y2="{y2:g}" class="{style}"/>'


def _frame(title: str, height: int, shapes: Iterable[str]) -> str:
    size = f'viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        f"<title>{escape(title)}</title><style>{_STYLE}</style>",
        f'<rect x=".5" y=".5" width="{WIDTH - 1}" height="{height - 1}" rx="6" class="paper"/>',
        _draw_text(MARGIN, 26, title, "title"),
        *shapes,
        "</svg>",
    ]
    return "\n".join(lines) + "\n"
